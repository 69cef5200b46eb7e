//! The lines of a trace. An entry is written as `index@term`, with a `*` if it is a conf change.

use raft::{Entry, Index, Message, SoftState};

use crate::member::{Member, Step};

/// Describes a step, and the state of the member after it.
pub(crate) fn describe(step: &Step, member: &Member) -> String {
    let raft = member.raft();
    let SoftState { role, term, .. } = raft.soft_state();
    let log = (raft.first_index().0..=raft.last_index().0).filter_map(|index| raft.entry(Index(index)));
    format!(
        "    {}: {:<52} {role:?} term {term}, log [{}], synced {}, commit {}, applied {}, voters {}",
        raft.id(),
        describe_step(step),
        describe_entries(log),
        raft.persisted_index(),
        raft.committed(),
        member.store.index,
        raft.conf_state().voters.iter().map(ToString::to_string).collect::<String>(),
    )
}

pub(crate) fn describe_step(step: &Step) -> String {
    let Step::Receive(message) = step else { return format!("{step:?}") };
    let Message { kind, from, to, term, index, log_term, commit, reject, entries, .. } = &**message;
    let parts = [
        Some(format!("{kind:?} {from}>{to} term {term}")),
        reject.then(|| "rejected".to_owned()),
        (index.0 > 0)
            .then(|| if log_term.0 > 0 { format!("at {index}@{log_term}") } else { format!("at {index}") }),
        entries
            .iter()
            .any(|entry| entry.index.0 > 0)
            .then(|| format!("[{}]", describe_entries(entries.iter()))),
        (commit.0 > 0).then(|| format!("commit {commit}")),
    ];
    parts.into_iter().flatten().collect::<Vec<_>>().join(" ")
}

fn describe_entries<'a>(entries: impl Iterator<Item = &'a Entry>) -> String {
    let describe = |entry: &Entry| {
        format!("{}@{}{}", entry.index, entry.term, if entry.changes_members() { "*" } else { "" })
    };
    entries.map(describe).collect::<Vec<_>>().join(" ")
}
