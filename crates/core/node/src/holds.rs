//! Decides for which followers a leader holds its log, and for how long (docs/decisions/0045).

use std::collections::BTreeMap;

use raft::{Index, LogRead, MemberId, Message, Raft};

use crate::Config;

/// A follower gets [`Config::held_ticks`] once more for each such part of the database. It makes no progress while it
/// loads a snapshot.
const LOAD_BYTES: u64 = 1 << 30;
/// The held WAL may have this multiple of the database's size. A follower can only catch up if it receives faster than
/// clients write, and then less than one database is written during its snapshot. Under Kubernetes, a database has at least
/// the writes of five minutes, so this also lasts for an absence of a quarter of an hour.
const WAL_DATABASES: u64 = 3;
/// The held WAL may have at least this size for a follower that no further snapshot would help.
const WAL_BYTES_MIN: u64 = 4 << 30;

/// The part of the WAL that followers need.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct LogHold {
    /// The first entry to keep, or `None` if no entry is needed.
    pub first: Option<Index>,
    /// Disk space that the entries are worth.
    pub bytes_max: u64,
}

#[derive(Clone, Hash, Debug)]
struct Hold {
    /// The follower needs the entries after this one.
    after: Index,
    /// Tick at which the hold ends.
    until: u64,
    /// The last entry of the unanswered read of the WAL for this follower.
    read: Option<Index>,
    /// Set while the follower waits for a read at each tick, so that the leader's disk limits it.
    chase: Option<Chase>,
    /// Whether the follower has not begun to catch up, so that a snapshot can still replace the log.
    is_absent: bool,
}

/// A period in which a follower must get closer to the end of the log.
#[derive(Clone, Copy, Hash, Debug)]
struct Chase {
    /// The number of entries that it lacked at the start.
    lag: u64,
    until: u64,
}

impl Hold {
    fn new(after: Index, until: u64) -> Hold {
        Hold { after, until, read: None, chase: None, is_absent: true }
    }

    /// Returns whether the log has grown at least as fast as it was read, for a whole [`Chase`].
    fn is_outrun(&mut self, next: Chase, now: u64) -> bool {
        if self.read.is_none() {
            self.chase = None;
            return false;
        }
        let ended = self.chase.take_if(|chase| chase.until <= now);
        self.chase.get_or_insert(next);
        ended.is_some_and(|chase| next.lag >= chase.lag)
    }
}

/// The followers that are far behind, receive a snapshot, or catch up.
#[derive(Clone, Hash, Default, Debug)]
pub(crate) struct Holds {
    held_ticks: u64,
    absent_ticks: u64,
    report_ticks: u64,
    catch_up_entries: u64,
    keeps_missing_entries: bool,
    pub(crate) database_bytes: u64,
    /// Whether this member sends no snapshots, because its data is in doubt.
    pub(crate) withholds_snapshots: bool,
    peers: BTreeMap<MemberId, Hold>,
    /// Whether the next output must have a [`LogHold`].
    pub(crate) is_report_due: bool,
}

impl Holds {
    pub(crate) fn new(config: &Config) -> Holds {
        let Config { held_ticks, absent_ticks, catch_up_entries, keeps_missing_entries, .. } = *config;
        Holds {
            held_ticks,
            absent_ticks,
            catch_up_entries,
            keeps_missing_entries,
            report_ticks: config.election_ticks.into(),
            ..Holds::default()
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.peers.is_empty()
    }

    fn deadline(&self, now: u64) -> u64 {
        now.saturating_add(self.held_ticks.saturating_mul(1 + self.database_bytes / LOAD_BYTES))
    }

    /// Begins the holds that an output needs.
    pub(crate) fn observe(&mut self, raft: &Raft, snapshots: &[Message], reads: &[LogRead], now: u64) {
        for message in snapshots {
            let index = message.snapshot.as_ref().map_or(Index(0), |snapshot| snapshot.index);
            // The follower may refuse the snapshot, so an intact log stays.
            let after = resume_point(raft, message.to).unwrap_or(index);
            // The transport ends a transfer that stalls.
            let hold = self.peers.entry(message.to).or_insert(Hold::new(after, u64::MAX));
            hold.after = after;
            hold.until = u64::MAX;
            hold.chase = None;
            hold.is_absent = false;
            self.is_report_due = true;
        }

        // The entries of one follower may have left memory during the hold of another.
        for read in reads {
            let until = self.deadline(now);
            let hold = self.peers.entry(read.peer).or_insert(Hold::new(read.first.prev(), until));
            hold.read = Some(read.last);
            hold.is_absent = false;
        }
    }

    /// Begins a hold for a follower that needs the entries after `after`, before they leave memory.
    pub(crate) fn wait_for(&mut self, peer: MemberId, after: Index, now: u64) {
        let until = self.deadline(now).saturating_add(self.absent_ticks);
        self.is_report_due |= !self.peers.contains_key(&peer);
        let hold = self.peers.entry(peer).or_insert(Hold::new(after, until));
        hold.until = hold.until.max(until);
    }

    pub(crate) fn on_snapshot_sent(&mut self, raft: &Raft, peer: MemberId, ok: bool, now: u64) {
        let until = if ok || resume_point(raft, peer).is_some() { self.deadline(now) } else { now };
        self.peers.entry(peer).and_modify(|hold| hold.until = until);
    }

    pub(crate) fn on_log_read(&mut self, peer: MemberId) {
        self.peers.entry(peer).and_modify(|hold| hold.read = None);
    }

    /// Extends the holds of followers that are behind and make progress, and ends the expired ones.
    pub(crate) fn tick(&mut self, raft: &mut Raft, now: u64) {
        if self.is_empty() {
            return;
        }

        let deadline = self.deadline(now);
        let by_count = Index(raft.applied_index().0.saturating_sub(self.catch_up_entries));
        let caught_up = by_count.max(raft.first_index().prev());
        let mut given_up = None;
        self.peers.retain(|id, hold| {
            let Some(peer) = raft.progress().find(|peer| peer.id == *id) else { return false };
            if hold.after < peer.matched && peer.matched < caught_up {
                hold.until = hold.until.max(deadline);
            } else if hold.after <= peer.matched && caught_up <= peer.matched {
                hold.until = hold.until.min(deadline);
            }
            hold.after = hold.after.max(peer.matched);
            let lag = raft.last_index().0.saturating_sub(hold.after.0);
            if hold.is_outrun(Chase { lag, until: deadline }, now) {
                given_up = given_up.max(hold.read);
            }
            hold.until > now
        });

        if let Some(last) = given_up {
            // Only a snapshot lets a follower catch up.
            raft.release_spilled(last);
        }
        // An unchanged hold is repeated too, so that the free disk space is checked.
        self.is_report_due |= self.is_empty() || now.is_multiple_of(self.report_ticks);
    }

    /// Returns the entries that the WAL must keep. Followers without a hold need those after `keep_after`.
    pub(crate) fn report(&mut self, raft: &mut Raft, keep_after: Index) -> LogHold {
        self.is_report_due = false;
        let after = self.peers.values().map(|hold| hold.after.min(keep_after)).min();
        if !self.keeps_missing_entries {
            raft.release_spilled(after.unwrap_or(Index::MAX));
        }
        let needs_log = self.withholds_snapshots || self.peers.values().any(|hold| !hold.is_absent);
        let bytes_min = if needs_log { WAL_BYTES_MIN } else { 0 };
        LogHold {
            first: after.map(|after| after.next().max(raft.first_available_index())),
            bytes_max: self.database_bytes.saturating_mul(WAL_DATABASES).max(bytes_min),
        }
    }
}

/// Returns the last entry of a follower, if the leader still has all later ones.
fn resume_point(raft: &Raft, peer: MemberId) -> Option<Index> {
    raft.matched(peer).filter(|matched| matched.next() >= raft.first_available_index())
}
