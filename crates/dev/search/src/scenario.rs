//! The language of scenarios.

use crate::history::Coverage;

/// Id of a member, from 1 to [`MEMBERS_MAX`].
pub(crate) type Id = u64;
pub(crate) const MEMBERS_MAX: Id = 5;

/// A cluster, a script, and the bounds to which it is searched.
#[derive(Debug)]
pub struct Scenario {
    /// Name on the command line.
    pub name: &'static str,
    /// Number of deviations in tests.
    pub deviations: u8,
    /// Number of deviations in a long search.
    pub long_deviations: u8,
    pub(crate) voters: Id,
    pub(crate) learners: Id,
    /// The members that act like Go etcd. The search runs once for each of these sets.
    pub(crate) go_members: &'static [&'static [Id]],
    /// Whether an append has only one entry, and only one append is in flight to each follower.
    pub(crate) has_small_window: bool,
    /// Whether the queues and the script advance in any order, without counting as a deviation.
    pub(crate) is_unordered: bool,
    /// Events that run without deviations, each until the cluster is idle. Member 1 leads before the first.
    pub(crate) prefix: &'static [Event],
    /// Groups of events. By default, the next group begins when the cluster is idle.
    pub(crate) script: &'static [&'static [Event]],
    /// What some execution of the script must reach.
    pub(crate) covers: &'static [Coverage],
}

/// Work that is done in order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub(crate) enum Queue {
    /// Messages from the first member to the second.
    Link(Id, Id),
    Wal(Id),
    Store(Id),
}

impl Queue {
    /// Returns the member that does the work.
    pub(crate) fn member(self) -> Id {
        let (Queue::Link(_, id) | Queue::Wal(id) | Queue::Store(id)) = self;
        id
    }
}

/// What a crash leaves on the disk. Synced writes always survive.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(crate) enum Crash {
    /// The last written commit index survives, and the database is as recent as the log permits.
    Kill,
    /// Only the synced commit index survives, and the database is that of the last start or snapshot.
    PowerCut,
    /// Like a power cut, but the entries of the running write survive without the hard state that follows them.
    TornWrite,
}

/// Something that happens to the cluster. The first id is that of the member to which it happens.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Event {
    /// A client sends the write with this name.
    Write(Id, char),
    Read(Id),
    Promote(Id, Id),
    Remove(Id, Id),
    Transfer(Id, Id),
    Heartbeat(Id),
    /// The leader leases of all followers expire. Then the member campaigns, or steps down if it leads.
    Timeout(Id),
    /// Waiting reads are repeated, and overdue proposals fail.
    AgeRequests(Id),
    /// The member gets true or false evidence that a peer is down.
    PeerDown(Id, Id),
    /// The turns of the early election pass until the member campaigns.
    TakeTurn(Id, Id),
    Unreachable(Id, Id),
    /// The member takes a snapshot and discards its log.
    Compact(Id),
    /// The member crashes and starts again.
    Restart(Id, Crash),
    RestartAsGo(Id),
    /// The member is killed and stays down.
    Stop(Id),
    /// Messages between these members and the others are lost, until the next partition.
    Partition(&'static [Id]),
    Stall(Queue),
    Resume(Queue),
}
