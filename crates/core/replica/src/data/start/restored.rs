//! Detects a restored database beside the log from before the restore.

use raft::{Index, Term};
use wal::Wal;

use super::log::{Locking, LogFiles, ReadLog};
use super::{DataDir, DataDirError, Result};
use crate::Explanation;
use crate::mutation::InjectedMutation;

impl DataDir {
    /// Fails if the database, which is at `applied`, belongs to a log that a restore has left in `member/wal`, while
    /// `--wal-dir` has another `log`. The entries of that one would be executed on the restored data.
    pub(super) fn check_restored_log(&self, applied: Index, log: &ReadLog) -> Result<()> {
        let default = LogFiles {
            disk: self.log.disk.clone(),
            dir: disk::parent(&self.database.dir).join("wal"),
            options: self.log.options,
            mutation: InjectedMutation::default(),
        };
        let has_two_logs = default.dir != self.log.dir && Wal::exists(default.disk.as_ref(), &default.dir);
        if !has_two_logs || log.last_index() <= applied {
            return Ok(());
        }

        // A log that continues a restored one has its metadata, and its snapshot or a later one.
        let metadata = |files: &LogFiles| wal::metadata(files.disk.as_ref(), &files.dir).ok();
        if log.snapshot().0 > Index(0) && metadata(&default) == metadata(&self.log) {
            return Ok(());
        }

        // The member does not use these files, so their damage must not stop it.
        let Ok(other) = default.read(Locking::Unlocked) else { return Ok(()) };
        let (start, term) = other.snapshot();
        // Only a restore takes a snapshot before the first election.
        let is_restored = term == Term(1);
        if !is_restored || !(start..=other.last_index()).contains(&applied) {
            return Ok(());
        }

        let restored = default.dir.display();
        let configured = self.log.dir.display();
        let cause = format!(
            "the database was restored with the log in {restored}, but --wal-dir has another log in {configured}"
        );
        let advice = format!(
            ". If that log is from before the restore, move its files away, and move those of {restored} there. If the \
             member has created it since the restore, move {restored} away instead"
        );
        Err(DataDirError::Damaged(Explanation::new(cause).with_advice(advice)))
    }
}

#[cfg(test)]
mod tests {
    use disk::MemDisk;
    use raft::{ConfState, MemberId};
    use store::Member;
    use wal::SnapshotRecord;

    use super::*;
    use crate::Ids;
    use crate::data::start::tests::data_dir;

    fn write_log(files: &LogFiles, cluster: u64, entries: u64, is_restored: bool) {
        let mut log = files.create(Ids { member: 1, cluster }).unwrap();
        log.seed(&Vec::from_iter((1..=entries).map(|id| Member { id, ..Member::default() }))).unwrap();
        if is_restored {
            let conf_state = Some(ConfState { voters: vec![MemberId(1)], ..ConfState::default() });
            log.wal.save_snapshot(&SnapshotRecord { index: Index(1), term: Term(1), conf_state }).unwrap();
        }
    }

    #[test]
    fn restored_database_is_refused_only_beside_another_log() {
        let check = |cluster: u64, is_restored: bool, applied: u64| {
            let mut dir = data_dir(&MemDisk::new(0));
            write_log(&dir.log, 1, 1, true);
            dir.log.dir = "/separate".into();
            write_log(&dir.log, cluster, 3, is_restored);
            dir.check_restored_log(Index(applied), &dir.log.read(Locking::Unlocked).unwrap())
        };
        let error = check(1, false, 1).unwrap_err().to_string();
        assert!(error.contains("/wal") && error.contains("/separate"), "{error}");
        assert!(check(2, true, 1).is_err(), "the log is from an earlier restore");
        assert!(check(1, true, 1).is_ok(), "the default directory has a stale copy");
        assert!(check(1, false, 2).is_ok(), "the member has run on this log");
    }
}
