//! The empty files that preserve a [`DataStatus`]. An empty file appears atomically, and needs no free block. Go etcd
//! ignores these files.

use std::collections::BTreeSet;
use std::io;
use std::path::PathBuf;

use disk::Open;
use raft::{Index, Loss, MemberId, Term};

use super::database::FILE_PERMISSIONS;
use crate::{Bootstrapped, Condition, DataStatus, Database, LogStatus};

/// The only marker beside the database. The others are in the directory above.
pub(super) const DAMAGED: &str = "db.needs-repair";
const UNREADABLE: &str = "data.unreadable";
const BEGAN_ALONE: &str = "data.founder";
const BEGAN_EMPTY: &str = "data.began-empty";
pub(super) const COPY: &str = "data.copied";
const FALSE_MEMBERS: &str = "data.banned.false-members";
/// The marker of [`LogStatus::has_only_copy`].
pub const ONLY_COPY: &str = "data.only-copy";
const FORCED: &str = "data.forced";
// These are followed by hexadecimal numbers.
const REWOUND: &str = "data.rewound.";
const HISTORY: &str = "data.history.";
const GENERATION: &str = "data.generation.";
const DISPUTE: &str = "data.disputed.";
const LOSS: &str = "data.lost-entries.";
/// Version 0.1.1 also stores contradictions under this prefix. They are dropped.
const BANNED: &str = "data.banned.";
/// The loss of entries as version 0.1.1 stores it, without the leader.
const UNNAMED_LOSS: &str = "data.banned.lost-entries";

/// Returns the numbers of each name that has `N` of them after `prefix`.
pub(super) fn numbers<const N: usize>(names: &[String], prefix: &str) -> impl Iterator<Item = [u64; N]> {
    names.iter().filter_map(move |name| {
        let parts = name.strip_prefix(prefix)?.split('.').map(|part| u64::from_str_radix(part, 16).ok());
        parts.collect::<Option<Vec<u64>>>()?.try_into().ok()
    })
}

impl Database {
    /// Reads [`DataStatus::first_request`]. Writes nothing.
    pub fn stored_first_request(&self) -> Option<u64> {
        self.read_markers().ok()?.0.first_request
    }

    /// Returns the stored data status, and the files that store it.
    pub(super) fn read_markers(&self) -> io::Result<(DataStatus, BTreeSet<PathBuf>)> {
        let names = self.disk.list(disk::parent(&self.dir))?;
        let has = |wanted: &str| names.iter().any(|name| name == wanted);
        let highest = |prefix| numbers(&names, prefix).map(|[number]| number).max();

        let bootstrapped = match (has(BEGAN_ALONE), has(BEGAN_EMPTY)) {
            (true, _) => Bootstrapped::Alone,
            (false, true) => Bootstrapped::WithOthers,
            (false, false) => Bootstrapped::No,
        };
        let loss = numbers(&names, LOSS).max().map(|[term, leader, index]| Loss {
            term: Term(term),
            leader: MemberId(leader),
            index: Index(index),
        });
        let loss = loss.or(has(UNNAMED_LOSS).then(Loss::default));
        let data_status = DataStatus {
            condition: Condition::of(self.is_marked(), has(UNREADABLE)),
            log_status: LogStatus {
                bootstrapped,
                loss,
                has_false_members: has(FALSE_MEMBERS),
                has_only_copy: has(ONLY_COPY),
                is_forced: has(FORCED),
                rewound_s: highest(REWOUND),
            },
            disputed_with: numbers(&names, DISPUTE).map(|[id, generation]| (id, generation)).collect(),
            is_copy: has(COPY),
            first_request: highest(HISTORY),
            generation: highest(GENERATION).unwrap_or(0),
            ..DataStatus::default()
        };

        // A crash can leave the old and the new name.
        let is_marker = |name: &&String| {
            [UNREADABLE, BEGAN_ALONE, BEGAN_EMPTY, COPY, ONLY_COPY, FORCED].contains(&name.as_str())
                || [HISTORY, GENERATION, DISPUTE, LOSS, BANNED, REWOUND]
                    .iter()
                    .any(|prefix| name.starts_with(prefix))
        };
        let mut files =
            BTreeSet::from_iter(names.iter().filter(is_marker).map(|name| self.dir.with_file_name(name)));
        if data_status.is_damaged() {
            files.insert(self.dir.join(DAMAGED));
        }
        Ok((data_status, files))
    }

    /// Replaces the files `old`. Creates files before it removes others, so that a crash leaves the member no less suspect.
    pub(super) fn write_markers(&self, old: &BTreeSet<PathBuf>, data_status: &DataStatus) -> io::Result<()> {
        let mut new =
            BTreeSet::from_iter(names_of(data_status).iter().map(|name| self.dir.with_file_name(name)));
        if data_status.is_damaged() {
            new.insert(self.dir.join(DAMAGED));
        }

        for path in new.difference(old) {
            self.disk.open(path, Open::create(FILE_PERMISSIONS))?;
            self.disk.sync_dir(disk::parent(path))?;
        }

        // `DAMAGED` is removed first. If a crash left it without `UNREADABLE`, it would mean that the data is wrong.
        for path in old.iter().rev().filter(|path| !new.contains(*path)) {
            self.disk.remove(path)?;
            self.disk.sync_dir(disk::parent(path))?;
        }
        Ok(())
    }
}

fn names_of(data_status: &DataStatus) -> Vec<String> {
    let LogStatus { bootstrapped, loss, has_false_members, has_only_copy, is_forced, rewound_s } =
        data_status.log_status;
    let plain = [
        (COPY, data_status.is_copy),
        // The next start builds its index without the missing records, so its answers would be wrong.
        (UNREADABLE, data_status.condition == Condition::Unreadable && !data_status.lacks_records),
        (BEGAN_ALONE, bootstrapped == Bootstrapped::Alone),
        (BEGAN_EMPTY, bootstrapped != Bootstrapped::No),
        (FALSE_MEMBERS, has_false_members),
        (ONLY_COPY, has_only_copy),
        (FORCED, is_forced),
    ];
    let mut names =
        Vec::from_iter(plain.iter().filter(|(_, is_set)| *is_set).map(|(name, _)| name.to_string()));

    names.extend(
        data_status.disputed_with.iter().map(|(id, generation)| format!("{DISPUTE}{id:x}.{generation:x}")),
    );
    names.extend((data_status.generation > 0).then(|| format!("{GENERATION}{:x}", data_status.generation)));
    names.extend(data_status.first_request.map(|first_request| format!("{HISTORY}{first_request:x}")));
    names.extend(rewound_s.map(|time_s| format!("{REWOUND}{time_s:x}")));
    names.extend(loss.map(|loss| format!("{LOSS}{:x}.{:x}.{:x}", loss.term.0, loss.leader.0, loss.index.0)));
    names
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use disk::{Disk, MemDisk};

    use super::*;
    use crate::Finding;

    #[test]
    fn missing_records_make_the_data_wrong_at_the_next_start() {
        let disk = Arc::new(MemDisk::new(0));
        let database = || Database::new(disk.clone(), "/member/snap".into(), backend::Options::default());
        let running = database();
        running.create_dir().unwrap();
        running.mark_unreadable().unwrap();
        assert_eq!(database().stored_findings().unwrap(), [Finding::Unreadable]);

        running.mark_incomplete().unwrap();
        running.mark_unreadable().unwrap();
        assert_eq!(running.load_status().unwrap().findings(), [Finding::Unreadable]);
        assert_eq!(database().load_status().unwrap().findings(), [Finding::Wrong]);

        let before = running.data_status();
        running.record_status(&before, DataStatus { condition: Condition::Sound, ..before.clone() }).unwrap();
        running.mark_unreadable().unwrap();
        assert_eq!(database().stored_findings().unwrap(), [Finding::Unreadable]);
    }

    #[test]
    fn bans_of_0_1_1_keep_their_facts_and_lose_their_quarrels() {
        for (name, expected) in [
            ("lost-entries", &[Finding::LostEntries][..]),
            ("false-members", &[Finding::FalseMembers]),
            ("other-history", &[]),
            ("second-cluster", &[]),
        ] {
            let disk = Arc::new(MemDisk::new(0));
            let database = || Database::new(disk.clone(), "/member/snap".into(), backend::Options::default());
            database().create_dir().unwrap();
            disk.open(format!("/member/{BANNED}{name}").as_ref(), Open::create(0o600)).unwrap();
            for _ in 0..2 {
                assert_eq!(database().load_status().unwrap().findings(), expected, "{name}");
            }
        }
    }
}
