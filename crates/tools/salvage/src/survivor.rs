//! The intact files of a member whose cluster has lost its quorum.
use std::path::Path;

use replica::Purpose;
use store::{Member, Members};

use crate::{Evidence, Result, replay};

const DAMAGED: &str = "compare 'etcdutl salvage --dry-run' on this directory with the other members";

/// What `etcdutl recover` shows and keeps.
pub struct Survivor {
    /// The member itself.
    pub member: Member,
    /// The id of its cluster.
    pub cluster_id: u64,
    /// All members at the end of its log.
    pub members: Members,
    /// The last entry.
    pub index: u64,
    /// The term of that entry.
    pub term: u64,
    /// The highest revision in the database. The log may add some.
    pub revision: i64,
    /// Number of entries that the member does not know to be committed.
    pub tail: u64,
}

impl Evidence {
    /// Fails if the member has found its own database to be damaged. Returns the findings that call for a warning.
    pub fn check_intact(&self) -> Result<Vec<String>> {
        // A power cut leaves a damaged end too. `apply_tail` refuses a log that provably lacks committed entries.
        match self.findings.admit(Purpose::Recover) {
            Ok(warnings) => Ok(warnings.into_iter().map(|problem| problem.text).collect()),
            Err(problem) => {
                Err(format!("the files of this member are known to be damaged ({}); {DAMAGED}", problem.text)
                    .into())
            }
        }
    }

    /// Describes the member. Fails if the files do not show it as a part of its cluster.
    pub fn survivor(&self) -> Result<Survivor> {
        let (id, cluster_id) =
            self.log.ids.ok_or(format!("there is no readable log; give --wal-dir, {DAMAGED}"))?;
        let members = self.members();
        let member = members
            .list
            .get(&id.0)
            .cloned()
            .ok_or(format!("this member was removed, or has never joined; {DAMAGED}"))?;

        let index = self.last_index();
        let applied = self.trees.first().map_or(0, |tree| tree.index);
        Ok(Survivor {
            member,
            cluster_id,
            members,
            index,
            term: self.last_term(),
            revision: self.revision,
            tail: index - self.log.commit.max(applied),
        })
    }

    /// Writes the database with all entries applied to `out`, and returns its revision.
    pub fn apply_tail(&self, out: &Path) -> Result<i64> {
        let mut starts = self.starts();
        // The member would start with the newest tree that a meta page names.
        starts.sort_by_key(|tree| std::cmp::Reverse(tree.map(|tree| (tree.root.is_stored, tree.index))));
        for tree in starts {
            // A power cut can leave single entries after a gap. They were never acknowledged.
            if let Some(replayed) = replay::run(self, tree, out)?
                .filter(|replayed| replayed.index >= self.log.commit && replayed.revision >= self.revision)
            {
                if let Some(key) = replayed.lost_keys.first() {
                    let key = kubernetes::printable_line(key);
                    return Err(format!("the value of the key {key} is damaged; {DAMAGED}").into());
                }
                return Ok(replayed.revision);
            }
        }
        Err(format!("the files are damaged; {DAMAGED}").into())
    }
}
