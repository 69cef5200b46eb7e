//! Keeps a member from diverging beside an older Go etcd, which checks fewer permissions in a txn.
//!
//! The log does not say which checks apply, so the result of a *contested* txn depends on the release that applies it.
//! The member stops before it commits its refusal, and Go etcd can continue with the same files. If it learns only
//! afterwards that a peer executes the txn, it marks its data as wrong.

use std::collections::BTreeMap;
use std::io;

use raft::Index;
use store::permission::{Contested, TxnChecks};
use store::{Members, Store, Version};

use super::markers::numbers;
use super::standing::lock;
use crate::{Cause, Database, Fatal};

/// The marker of a stop, followed by the index. A start replays that entry before it has heard from any peer.
const STOPPED: &str = "data.contested.";
/// The marker of a refusal, followed by the id of a peer whose release was unknown, and the checks that the txn passes.
const REFUSED: &str = "data.refused.";
/// The marker of a switch from Go etcd, followed by the index of the last entry that it may have applied.
const SWITCHED: &str = "data.switched.";
const STOP_MESSAGE: &str = "stopped before a transaction that an older Go etcd permits, but Balsa refuses";

/// What is known about the releases of the peers.
#[derive(Default)]
pub(super) struct Releases {
    /// The version of Go etcd, or `None` for Balsa.
    go_versions: BTreeMap<u64, Option<String>>,
    /// Whether [`Database::settle_refusals`] may have work.
    is_unsettled: bool,
}

fn checks_of(go_version: Option<&str>) -> TxnChecks {
    go_version.map_or(TxnChecks::All, TxnChecks::of_go_etcd)
}

impl Database {
    /// Records which release a peer runs. Call it before the peer's messages are processed. Does not block.
    pub fn note_release(&self, peer: u64, go_version: Option<&str>) {
        let mut releases = lock(&self.releases);
        releases.is_unsettled |= releases.go_versions.insert(peer, go_version.map(String::from)).is_none();
    }

    /// Returns whether [`Database::settle_refusals`] is due. Does not block.
    pub fn has_unsettled_refusals(&self) -> bool {
        lock(&self.releases).is_unsettled
    }

    /// Marks the data as wrong, and returns true, if a peer has turned out to execute a txn that this member has refused.
    pub fn settle_refusals(&self) -> io::Result<bool> {
        lock(&self.releases).is_unsettled = false;
        self.judge_refusals().inspect_err(|_| lock(&self.releases).is_unsettled = true)
    }

    fn judge_refusals(&self) -> io::Result<bool> {
        let (dir, mut has_diverged) = (disk::parent(&self.dir), false);
        let known = lock(&self.releases).go_versions.clone();
        for [peer, passed] in numbers(&self.disk.list(dir)?, REFUSED) {
            let Some(version) = known.get(&peer) else { continue };
            if checks_of(version.as_deref()) as u64 <= passed {
                self.mark_damaged()?;
                has_diverged = true;
            }
            self.disk.remove(&dir.join(format!("{REFUSED}{peer:x}.{passed:x}")))?;
            self.disk.sync_dir(dir)?;
        }
        Ok(has_diverged)
    }

    /// Returns the last entry at which the member has stopped. No replay by Balsa gives the right state beyond it.
    pub fn last_contested(&self) -> io::Result<Option<u64>> {
        let names = self.disk.list(disk::parent(&self.dir))?;
        Ok(numbers(&names, STOPPED).map(|[index]| index).max())
    }

    /// Records a switch from Go etcd. Call it before the first commit, which hides who has written the database.
    pub(super) fn note_switch(&self, store: &Store, last: Index) -> io::Result<()> {
        let has_used_auth = store.reader().auth().revision > 1;
        if has_used_auth && !store.backend().had_fingerprints() {
            self.create_marker(&format!("{SWITCHED}{:x}", last.0))?;
        }
        Ok(())
    }

    /// Returns the index up to which Go etcd may have executed contested txns on these files, or 0.
    pub fn last_switch(&self) -> io::Result<u64> {
        let names = self.disk.list(disk::parent(&self.dir))?;
        Ok(numbers(&names, SWITCHED).map(|[index]| index).max().unwrap_or(0))
    }

    /// Fails if a peer of the member `own_id` executes the refused txn at `index`, or Go etcd may have acknowledged it.
    #[cold]
    pub(crate) fn admit_refusal(
        &self,
        index: Index,
        txn: &Contested,
        members: &Members,
        own_id: u64,
    ) -> Result<(), Fatal> {
        if members.cluster_version >= Some(Version::V3_7) {
            return Ok(());
        }
        let known = lock(&self.releases).go_versions.clone();
        let current = known.iter().filter(|(id, _)| !members.removed.contains(id));
        let older = current
            .filter_map(|(_, version)| version.as_deref())
            .find(|version| TxnChecks::of_go_etcd(version) <= txn.passes);
        let failed = |error: io::Error| Fatal {
            what: "failed to read or create a marker",
            error: format!("{}: {error}; check the disk", disk::parent(&self.dir).display()),
            cause: Cause::Disk,
        };
        // No peer can tell which release has left this entry in the log.
        if members.list.len() == 1 && index.0 <= self.last_switch().map_err(failed)? {
            return Err(stop_alone(index, &txn.user));
        }
        let stopped = format!("{STOPPED}{:x}", index.0);
        if older.is_some() || self.disk.exists(&self.dir.with_file_name(&stopped)) {
            self.create_marker(&stopped).map_err(failed)?;
            return Err(stop(index, &txn.user, older));
        }
        for peer in members.list.keys().filter(|id| **id != own_id && !known.contains_key(id)) {
            self.create_marker(&format!("{REFUSED}{peer:x}.{:x}", txn.passes as u64)).map_err(failed)?;
            lock(&self.releases).is_unsettled = true;
        }
        Ok(())
    }

    fn create_marker(&self, name: &str) -> io::Result<()> {
        let path = self.dir.with_file_name(name);
        if self.disk.exists(&path) {
            return Ok(());
        }
        self.disk.open(&path, disk::Open::create(0o600))?;
        self.disk.sync_dir(disk::parent(&path))
    }
}

fn stop(index: Index, user: &str, go_version: Option<&str>) -> Fatal {
    let release = go_version.unwrap_or("of the oldest member");
    Fatal {
        what: STOP_MESSAGE,
        error: format!(
            "entry {index} from the user {user:?} would make the members diverge; nothing is lost. Start the Go etcd \
             {release}, and no newer patch release, on this data directory, or remove this member if it is a learner. \
             Then read docs/switching.md#stricter-permissions"
        ),
        cause: Cause::Other,
    }
}

fn stop_alone(index: Index, user: &str) -> Fatal {
    Fatal {
        what: STOP_MESSAGE,
        error: format!(
            "Go etcd was killed, and may have acknowledged entry {index} from the user {user:?}; nothing is lost. Start \
             the same release of Go etcd on this data directory, stop it with SIGTERM once it is healthy, and switch again"
        ),
        cause: Cause::Other,
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use disk::MemDisk;
    use store::permission::TxnChecks::{Nested, TopLevel};

    use super::*;

    fn start(disk: &Arc<MemDisk>) -> Database {
        disk::create_dir_synced(&**disk, "/member/snap".as_ref(), 0o700).expect("a directory");
        Database::new(disk.clone(), "/member/snap".into(), backend::Options::default())
    }

    /// Member 1 refuses a txn. Member 2 is its peer, and member 3 was removed.
    fn goes_on(database: &Database, index: u64, passes: TxnChecks) -> bool {
        let mut members = Members::default();
        members.list.extend([1, 2].map(|id| (id, store::Member::default())));
        members.removed.insert(3);
        database.admit_refusal(Index(index), &Contested { passes, user: "app".into() }, &members, 1).is_ok()
    }

    #[test]
    fn member_stops_only_if_a_peer_executes_the_txn_and_again_after_a_restart() {
        let disk = Arc::new(MemDisk::new(0));
        let database = start(&disk);
        database.note_release(2, Some("3.6.10"));
        database.note_release(3, Some("3.6.8"));
        assert!(goes_on(&database, 25, TopLevel));
        assert!(!goes_on(&database, 26, Nested));

        let database = start(&disk);
        assert_eq!(database.last_contested().unwrap(), Some(26));
        assert!(!goes_on(&database, 26, Nested));
    }

    #[test]
    fn refusal_before_the_first_contact_is_judged_at_that_contact_even_after_a_restart() {
        for (version, is_wrong) in
            [(Some("3.6.8"), true), (Some("3.6.10"), true), (Some("3.6.11"), false), (None, false)]
        {
            let disk = Arc::new(MemDisk::new(0));
            assert!(goes_on(&start(&disk), 5, Nested));
            let database = start(&disk);
            database.note_release(2, version);
            assert!(database.has_unsettled_refusals());
            assert_eq!(database.settle_refusals().unwrap(), is_wrong);

            // A later rollback of the peer changes no old result.
            database.note_release(2, Some("3.6.8"));
            assert!(!database.settle_refusals().unwrap());
            assert_eq!(database.is_wrong(), is_wrong);
        }
    }
}
