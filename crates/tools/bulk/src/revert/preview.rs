//! A plan and its outcome as printable lines. Values that may hold a Secret are left out.
use std::collections::{BTreeMap, HashSet};
use std::time::Duration;

use kubernetes::{Decoded, printable_line, secrets};
use similar::TextDiff;

use crate::{Action, Outcome, Plan, Result, Skip, Step, count_keys};

/// Longer lines of a value are wrapped, so that the first difference is visible.
const LINE_CHARS_MAX: usize = 120;
const DIFFERENCE_LINES_MAX: usize = 40;
/// A floating-point number keeps this many digits.
const EXACT_DIGITS_MAX: usize = 15;
const EXCERPT_BYTES_MAX: usize = 60;
/// After this time, a difference may be longer than necessary.
const DIFFERENCE_TIMEOUT: Duration = Duration::from_millis(200);
/// Stands in the place of a difference.
pub const SECRET_NOTE: &str = "The value may be a Secret, and is not shown.";

impl Plan {
    /// Describes what would be done, with at most `limit` keys in each list.
    pub fn preview(&self, limit: usize) -> Result<Vec<String>> {
        let mut lines = Vec::new();
        let mut sums = Vec::new();
        for (action, verb) in
            [(Action::Create, "Create"), (Action::Change, "Change"), (Action::Delete, "Delete")]
        {
            let steps = Vec::from_iter(self.writes().filter(|step| step.action == action));
            sums.push(format!("{} to {}", steps.len(), verb.to_lowercase()));
            if steps.is_empty() {
                continue;
            }
            lines.push(format!("{verb} {}:", count_keys(steps.len())));
            for step in steps.iter().take(limit) {
                lines.push(format!("  {}  ({})", printable_line(&step.key), self.summary(step)?));
                lines.extend(indented(&self.difference(step)?, limit.max(DIFFERENCE_LINES_MAX)));
            }
            if steps.len() > limit {
                lines.push(format!("  and {} more{}", steps.len() - limit, self.resources(&steps[limit..])));
            }
        }

        lines.extend(skipped("Skip", self.steps.iter(), limit));
        lines.extend(self.warnings.iter().take(limit).map(|warning| format!("Warning: {warning}")));
        if self.warnings.len() > limit {
            lines.push(format!("  and {} more warnings", self.warnings.len() - limit));
        }

        let skipped = self.steps.len() - self.writes().count();
        lines.push(format!("{}, {skipped} skipped, {} unchanged.", sums.join(", "), self.unchanged));
        Ok(lines)
    }

    /// Describes what was done, and how to undo it. `flags` are those for the connection.
    pub fn report(&self, outcome: &Outcome, flags: &[String], limit: usize) -> Vec<String> {
        let mut lines = vec![format!("Reverted {}.", count_keys(outcome.written))];
        lines.extend(skipped("Skipped", outcome.skipped.iter().map(|at| &self.steps[*at]), limit));
        if !outcome.removed.is_empty() {
            let count = count_keys(outcome.removed.len());
            lines.push(format!("Warning: Kubernetes has deleted or replaced {count}. If something is missing, check its owner and revert again:"));
            lines.extend(keys(&Vec::from_iter(outcome.removed.iter().map(|at| &self.steps[*at])), limit));
        }
        lines.extend(self.describe_undo(outcome, flags).into_iter().flatten());
        lines
    }

    /// Returns the lines of a unified diff from the present value of a changed key to its earlier one.
    pub fn difference(&self, step: &Step) -> Result<Vec<String>> {
        if step.action != Action::Change || step.skip.is_some() {
            return Ok(Vec::new());
        }
        let present = self.spool.get(step.present)?;
        let past = self.spool.get(step.past)?;
        if present == past {
            return Ok(vec!["The key had no lease.".into()]);
        }
        if is_secret(step, &present) || is_secret(step, &past) {
            return Ok(vec![SECRET_NOTE.into()]);
        }
        let is_object = step.object.as_ref().is_some_and(|object| !object.is_too_complex());
        Ok(value_difference(&present, &past, is_object))
    }

    /// Returns the kind or the start of a value, its size and its lease.
    fn summary(&self, step: &Step) -> Result<String> {
        let value = self.spool.get(if step.action == Action::Delete { step.present } else { step.past })?;
        let what = match &step.object {
            Some(object) => Some(printable_line(object.kind.as_bytes()).into_owned()),
            None if step.action == Action::Change || is_secret(step, &value) => None,
            None if value.len() > EXCERPT_BYTES_MAX => {
                Some(golang::quote(&value[..EXCERPT_BYTES_MAX]) + "...")
            }
            None => Some(golang::quote(&value)),
        };
        let lease = (step.lease != 0).then(|| format!("lease {:016x}", step.lease));
        let parts = [what, Some(golang::size(value.len() as u64)), lease].into_iter().flatten();
        Ok(Vec::from_iter(parts.filter(|part| !part.is_empty())).join(", "))
    }

    /// Counts objects by their resource.
    fn resources(&self, steps: &[&Step]) -> String {
        let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
        for place in steps.iter().filter_map(|step| self.selection.registry.place(&step.key)) {
            *counts.entry(place.resource).or_default() += 1;
        }
        let parts = Vec::from_iter(
            counts.iter().map(|(name, count)| format!("{count} {}", printable_line(name.as_bytes()))),
        );
        if parts.is_empty() { String::new() } else { format!(": {}", parts.join(", ")) }
    }
}

/// Returns the start of a unified diff, indented for a list of keys. The caller must withhold Secrets.
pub fn short_difference(present: &[u8], new: &[u8]) -> Vec<String> {
    indented(&value_difference(present, new, false), DIFFERENCE_LINES_MAX)
}

fn value_difference(present: &[u8], written: &[u8], is_object: bool) -> Vec<String> {
    let mut old = readable(present);
    let mut new = readable(written);
    if old == new && is_object {
        return vec!["The values are encrypted, or differ only in managed fields or encoding.".into()];
    }

    // Parsing JSON drops white space and rounds long numbers.
    if old == new || rounded_numbers(present) != rounded_numbers(written) {
        old = wrap(&golang::quote(present));
        new = wrap(&golang::quote(written));
    }
    let diff = TextDiff::configure().timeout(DIFFERENCE_TIMEOUT).diff_lines(old.as_str(), new.as_str());
    let text = diff.unified_diff().context_radius(2).to_string();
    text.lines().skip(1).map(|line| if line.starts_with('@') { "...".into() } else { line.into() }).collect()
}

/// Returns the runs of digits in a JSON value that do not survive its parsing.
fn rounded_numbers(value: &[u8]) -> Vec<&str> {
    let Ok(text) = str::from_utf8(value) else { return Vec::new() };
    let Ok(content) = serde_json::from_str::<serde_json::Value>(text) else { return Vec::new() };

    let parsed = content.to_string();
    let kept: HashSet<&str> = long_numbers(&parsed).collect();
    long_numbers(text).filter(|number| !kept.contains(number)).collect()
}

fn long_numbers(text: &str) -> impl Iterator<Item = &str> {
    text.split(|c: char| !c.is_ascii_digit() && c != '.').filter(|number| number.len() > EXACT_DIGITS_MAX)
}

fn indented(difference: &[String], limit: usize) -> Vec<String> {
    let rest = (difference.len() > limit).then(|| format!("    and {} more lines", difference.len() - limit));
    difference.iter().take(limit).map(|line| format!("    {line}")).chain(rest).collect()
}

/// Lists the skipped ones of some steps by reason.
pub(crate) fn skipped<'a>(verb: &str, steps: impl Iterator<Item = &'a Step>, limit: usize) -> Vec<String> {
    let mut by_reason = BTreeMap::<Skip, Vec<&Step>>::new();
    for (reason, step) in steps.filter_map(|step| Some((step.skip?, step))) {
        by_reason.entry(reason).or_default().push(step);
    }

    let mut lines = Vec::new();
    for (reason, steps) in by_reason {
        lines.push(format!("{verb} {} ({}):", count_keys(steps.len()), reason.explanation()));
        lines.extend(keys(&steps, limit));
    }
    lines
}

pub(crate) fn keys(steps: &[&Step], limit: usize) -> Vec<String> {
    let rest = (steps.len() > limit).then(|| format!("  and {} more", steps.len() - limit));
    steps.iter().take(limit).map(|step| format!("  {}", printable_line(&step.key))).chain(rest).collect()
}

fn is_secret(step: &Step, value: &[u8]) -> bool {
    secrets::is_below_secrets(&step.key) || secrets::names_secret_kind(value)
}

fn readable(value: &[u8]) -> String {
    let mut decoded = kubernetes::decode(value);
    if let Decoded::Object(object) = &mut decoded {
        crate::objects::remove(&mut object.content, "/metadata", "managedFields");
    }
    wrap(&decoded.to_string())
}

fn wrap(text: &str) -> String {
    let mut wrapped = String::new();
    let mut column = 0;
    for c in text.strip_suffix('\n').unwrap_or(text).chars() {
        column = if c == '\n' { 0 } else { column + 1 };
        if column > LINE_CHARS_MAX {
            wrapped.push_str("\\\n");
            column = 1;
        }
        wrapped.push(c);
    }
    wrapped + "\n"
}
