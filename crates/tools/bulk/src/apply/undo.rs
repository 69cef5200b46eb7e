//! The command that undoes a revert, and spares what others have written.
use std::collections::BTreeSet;

use kubernetes::registry::Place;

use crate::{Action, Keys, Outcome, Plan, Result, Scan, State};

/// A command with more revisions would be too long to copy.
const KEPT_REVISIONS_MAX: usize = 50;

impl Plan {
    /// Returns the command that undoes what was written. `flags` are those for the connection.
    pub fn undo_command(&self, outcome: &Outcome, flags: &[String]) -> Option<String> {
        let (first, last) = outcome.revisions.first().zip(outcome.revisions.last())?;
        let has = |action: Action| self.writes().any(|step| step.action == action);
        let kept = Vec::from_iter(outcome.foreign.iter().flatten().map(i64::to_string)).join(",");

        let mut all_flags = vec![format!("--rev={}", first - 1)];
        if !self.creates_namespace() {
            all_flags.push(format!("--max-mod-rev={last}"));
        }
        if !kept.is_empty() {
            all_flags.push(format!("--keep-rev={kept}"));
        }
        if has(Action::Change) {
            all_flags.push("--overwrite".into());
        }
        if has(Action::Create) {
            all_flags.push("--delete".into());
        }
        all_flags.extend_from_slice(flags);
        Some(self.selection.command(&all_flags))
    }

    /// Returns the command with a line that says what it does.
    pub(crate) fn describe_undo(&self, outcome: &Outcome, flags: &[String]) -> Option<[String; 2]> {
        let what = match outcome.foreign {
            _ if self.creates_namespace() => {
                "delete the namespace again with all that is in it, and so undo this run"
            }
            Some(_) => "undo this run",
            None => "undo this run and what others have written to these keys during it",
        };
        Some([
            format!("To {what}, until the next compaction:"),
            format!("  {}", self.undo_command(outcome, flags)?),
        ])
    }

    /// Returns the revisions among `own` in which others have written selected keys, unless they are too many.
    pub(super) async fn find_foreign(
        &self,
        present: &State,
        own: &BTreeSet<i64>,
    ) -> Result<Option<BTreeSet<i64>>> {
        let span = own.first().map_or(0, |first| *first)..own.last().map_or(0, |last| *last);
        let has_gaps = span.clone().count() >= own.len().max(1);

        let mut foreign = BTreeSet::new();
        if has_gaps && !self.creates_namespace() {
            for mut scan in self.selection.ranges(&[present]).await?.into_iter().map(Scan::keys) {
                while let Some(page) = scan.next(present).await? {
                    let revisions = page.iter().flat_map(|kv| [kv.create_revision, kv.mod_revision]);
                    foreign.extend(
                        revisions.filter(|revision| span.contains(revision) && !own.contains(revision)),
                    );
                }
            }
        }
        Ok(Some(foreign).filter(|foreign| foreign.len() <= KEPT_REVISIONS_MAX))
    }

    /// Returns whether the plan creates the selected namespace. Its undo must also delete what controllers have added,
    /// because no object may stay without its namespace.
    fn creates_namespace(&self) -> bool {
        let Keys::Namespace(name) = &self.selection.keys else { return false };
        let key = self.selection.registry.key(Place::of_namespace(name));
        self.writes().any(|step| step.action == Action::Create && step.key == key)
    }
}
