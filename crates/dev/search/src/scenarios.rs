//! The scenarios. Each script leads to the situation in which a departure from Raft matters.

use crate::history::Coverage::*;
use crate::scenario::Crash::*;
use crate::scenario::Event::*;
use crate::scenario::Queue::*;
use crate::scenario::{Event, Scenario};

const HEAL: Event = Partition(&[]);

const DEFAULT: Scenario = Scenario {
    name: "",
    deviations: 2,
    long_deviations: 3,
    voters: 3,
    learners: 0,
    go_members: &[&[], &[1], &[2], &[3]],
    has_small_window: false,
    is_unordered: false,
    prefix: &[],
    script: &[],
    covers: &[],
};

/// All scenarios.
pub static SCENARIOS: &[Scenario] = &[
    // A follower and then the leader apply entries that they have not synced, and the leader forgets them.
    Scenario {
        name: "ahead",
        script: &[
            &[Stall(Wal(2)), Write(2, 'a')],
            &[Heartbeat(1)],
            &[Resume(Wal(2)), Stall(Wal(1)), Write(1, 'b'), Write(1, 'c')],
            &[Restart(1, PowerCut), Resume(Wal(1)), Timeout(1)],
        ],
        covers: &[LeaderAhead, FollowerAhead, AppliedEntryForgotten],
        ..DEFAULT
    },
    // A follower that runs ahead comes to a conf change, after which the quorum needs its disk.
    Scenario {
        name: "ahead-change",
        script: &[&[Stall(Wal(2)), Write(1, 'a'), Remove(1, 3)], &[Write(2, 'b')], &[Resume(Wal(2))]],
        covers: &[FollowerAhead, AppliedEntryForgotten, ChangeForgotten],
        ..DEFAULT
    },
    // A follower sends receipts for entries that a crash then loses.
    Scenario {
        name: "receipts",
        has_small_window: true,
        script: &[
            &[Stall(Wal(2)), Write(1, 'a'), Write(1, 'b')],
            &[Heartbeat(1)],
            &[Heartbeat(1), Unreachable(1, 2)],
            &[Restart(2, PowerCut), Resume(Wal(2)), Heartbeat(1)],
        ],
        covers: &[ReceiptOpenedWindow, AppliedEntryForgotten],
        ..DEFAULT
    },
    // A former leader sends a receipt for entries that its successor replaces.
    Scenario {
        name: "receipts-truncation",
        has_small_window: true,
        prefix: &[Partition(&[1]), Stall(Wal(1)), Write(1, 'a'), Timeout(2), Write(2, 'b')],
        script: &[&[HEAL, Heartbeat(2)], &[Heartbeat(2)], &[Resume(Wal(1))]],
        covers: &[ReceiptOfOtherEntries, ReceiptOpenedWindow, Truncation],
        ..DEFAULT
    },
    // The leader loses entries of which it has receipts, and is elected again.
    Scenario {
        name: "receipts-new-term",
        has_small_window: true,
        prefix: &[Partition(&[3]), Stall(Wal(1)), Stall(Wal(2)), Write(1, 'a'), Write(1, 'b')],
        script: &[
            &[Heartbeat(1)],
            &[HEAL, Restart(1, PowerCut), Resume(Wal(1)), Timeout(1)],
            &[Heartbeat(1), Resume(Wal(2))],
        ],
        covers: &[ReceiptOpenedWindow, ReceiptOfOldTerm, Truncation],
        ..DEFAULT
    },
    // Writes are on their way while the leader changes. One reaches the former leader late.
    Scenario {
        name: "repeat",
        script: &[
            &[Stall(Link(3, 1)), Write(3, 'a'), Transfer(1, 2), Write(2, 'b')],
            &[Resume(Link(3, 1)), AgeRequests(3)],
        ],
        covers: &[RepetitionApplied, LateBoundProposal, OutcomeLeftOpen],
        ..DEFAULT
    },
    // The leader comes back as Go etcd, is elected again, and gets a proposal that was bound to its earlier term.
    Scenario {
        name: "repeat-restart",
        go_members: &[&[], &[2]],
        script: &[
            &[Stall(Link(3, 1)), Write(3, 'a'), Write(1, 'b')],
            &[RestartAsGo(1), Timeout(1)],
            &[Resume(Link(3, 1))],
            &[Heartbeat(1)],
        ],
        covers: &[RepetitionApplied, LateBoundProposal],
        ..DEFAULT
    },
    // A member misses the commit of its write, and catches up by a snapshot of the next leader.
    Scenario {
        name: "repeat-snapshot",
        go_members: &[&[], &[1], &[2]],
        script: &[
            &[Write(3, 'a'), Partition(&[3])],
            &[Transfer(1, 2)],
            &[Compact(2), HEAL, Heartbeat(2)],
            &[AgeRequests(3)],
        ],
        covers: &[SnapshotOverProposal, OutcomeLeftOpen],
        ..DEFAULT
    },
    // The example in consensus.md: the member with the longest log does not know that the leader is removed.
    Scenario {
        name: "votes",
        voters: 4,
        go_members: &[&[], &[2], &[3]],
        prefix: &[Stop(4), Stall(Link(3, 1)), Remove(1, 1), Partition(&[3]), Write(1, 'a')],
        script: &[
            &[Partition(&[1]), Resume(Link(3, 1))],
            &[Partition(&[2]), Heartbeat(1), Stop(1)],
            &[HEAL, Timeout(3)],
            &[Timeout(2)],
        ],
        covers: &[ChangeFromVote, ChangeForgotten],
        ..DEFAULT
    },
    // Four voters become two. One misses both changes, and a crash makes another forget that the second is committed.
    Scenario {
        name: "votes-shrink",
        voters: 4,
        go_members: &[&[], &[2], &[3]],
        script: &[
            &[Partition(&[4]), Remove(1, 4)],
            &[Remove(1, 1)],
            &[Partition(&[1, 2]), Write(1, 'a')],
            &[Restart(2, PowerCut), Partition(&[1]), Timeout(3), Timeout(4)],
            &[Timeout(2)],
        ],
        covers: &[TwoChanges, ChangeFromVote, ChangeForgotten],
        ..DEFAULT
    },
    // A learner replaces one of four voters, and members with three different memberships campaign.
    Scenario {
        name: "votes-replace",
        long_deviations: 2,
        voters: 4,
        learners: 1,
        go_members: &[&[], &[3]],
        script: &[
            &[Partition(&[4]), Promote(1, 5)],
            &[Remove(1, 1)],
            &[Partition(&[1, 2]), Write(1, 'a')],
            &[Restart(2, PowerCut), Partition(&[1]), Timeout(5), Timeout(4), Timeout(2)],
        ],
        covers: &[TwoChanges, ChangeFromVote, ChangeForgotten],
        ..DEFAULT
    },
    // Three voters become five, so that the first and the last membership have disjoint quorums.
    Scenario {
        name: "votes-grow",
        learners: 2,
        go_members: &[&[], &[1]],
        prefix: &[Promote(1, 4)],
        script: &[
            &[Stall(Wal(2)), Promote(1, 5)],
            &[Partition(&[2, 3]), Resume(Wal(2)), Write(1, 'a')],
            &[Timeout(2)],
        ],
        covers: &[TwoChanges, ChangeForgotten],
        ..DEFAULT
    },
    // A former leader has another entry at the commit index in a vote.
    Scenario {
        name: "votes-conflict",
        prefix: &[Partition(&[1]), Write(1, 'a'), Timeout(1)],
        script: &[&[Timeout(2)], &[Partition(&[2]), Timeout(1)], &[Timeout(3)]],
        covers: &[Truncation],
        ..DEFAULT
    },
    // A former leader learns from the pre-vote of a lagging member that a later term has committed its entry.
    Scenario {
        name: "votes-term",
        has_small_window: true,
        voters: 5,
        go_members: &[&[]],
        prefix: &[
            Partition(&[1, 2]),
            Write(1, 'a'),
            Write(1, 'b'),
            Timeout(1),
            Partition(&[1, 3]),
            Timeout(2),
        ],
        script: &[
            &[Partition(&[2, 3]), Stall(Wal(3)), Heartbeat(2)],
            &[Stall(Link(3, 2)), Resume(Wal(3))],
            &[Resume(Link(3, 2)), Stall(Wal(3))],
            &[Partition(&[1, 3]), Resume(Wal(3)), Timeout(3)],
        ],
        covers: &[CommitFromVote],
        ..DEFAULT
    },
    // The leader dies during a write, and both followers notice it.
    Scenario {
        name: "early",
        script: &[
            &[Write(1, 'a'), Write(3, 'b'), Stop(1)],
            &[PeerDown(2, 1), PeerDown(3, 1), TakeTurn(3, 1)],
            &[TakeTurn(2, 1), Read(3)],
        ],
        go_members: &[&[], &[1], &[3]],
        covers: &[EarlyCampaign, RepetitionApplied, OutcomeLeftOpen, FollowerRead],
        ..DEFAULT
    },
    // The evidence is false: the leader lives, and takes writes and reads.
    Scenario {
        name: "early-false",
        script: &[
            &[Partition(&[1]), PeerDown(2, 1), PeerDown(3, 1), Write(1, 'a')],
            &[Read(1), HEAL, Heartbeat(1)],
        ],
        covers: &[EarlyCampaign, TwoLeaders, RepetitionApplied],
        ..DEFAULT
    },
    // Reads overlap with a write, and with an election of which the leader knows nothing.
    Scenario {
        name: "reads",
        script: &[
            &[Read(3)],
            &[Write(1, 'a')],
            &[Read(3), Partition(&[1]), Timeout(2), Read(2)],
            &[Read(1), AgeRequests(3)],
        ],
        covers: &[LeaderRead, FollowerRead, TwoLeaders],
        ..DEFAULT
    },
    // A read index can arrive after a later read has begun, or after a restart.
    Scenario {
        name: "reads-late",
        go_members: &[&[], &[1]],
        script: &[&[Read(3)], &[Write(1, 'a')], &[Read(3)]],
        covers: &[FollowerRead],
        ..DEFAULT
    },
    // A leader that removes itself takes reads, while the others elect its successor.
    Scenario {
        name: "reads-change",
        go_members: &[&[], &[2]],
        script: &[&[Remove(1, 1), Read(1)], &[Read(3), Timeout(2)], &[Read(1)]],
        covers: &[LeaderRead, FollowerRead, TwoLeaders],
        ..DEFAULT
    },
    // A former leader forwards the read request of an earlier term.
    Scenario {
        name: "reads-forwarded",
        script: &[
            &[Stall(Link(3, 1)), Read(3), Transfer(1, 2)],
            &[Write(2, 'a')],
            &[Read(3), Resume(Link(3, 1))],
        ],
        covers: &[FollowerRead],
        ..DEFAULT
    },
    // A learner asks a deposed leader.
    Scenario {
        name: "reads-learner",
        learners: 1,
        go_members: &[&[], &[2]],
        prefix: &[Partition(&[1, 4]), Timeout(2)],
        script: &[&[Write(2, 'a')], &[Read(4), Read(3)]],
        covers: &[FollowerRead, TwoLeaders],
        ..DEFAULT
    },
    // Three voters become five, while the first leader and a follower still take themselves for a quorum.
    Scenario {
        name: "reads-grow",
        long_deviations: 2,
        learners: 2,
        go_members: &[&[], &[3]],
        prefix: &[Stall(Store(1)), Promote(1, 4)],
        script: &[
            &[Read(2), Transfer(1, 3)],
            &[Promote(3, 5)],
            &[Partition(&[1, 2]), Write(3, 'a')],
            &[Read(2), Resume(Store(1))],
        ],
        covers: &[FollowerRead, TwoChanges],
        ..DEFAULT
    },
    // A follower that does not know of its removal asks the leader.
    Scenario {
        name: "reads-shrink",
        voters: 4,
        go_members: &[&[], &[2]],
        prefix: &[Stall(Store(4))],
        script: &[&[Remove(1, 4), Read(3)], &[Partition(&[1, 4]), Timeout(2)], &[Read(4)]],
        covers: &[FollowerRead, TwoLeaders],
        ..DEFAULT
    },
    // All interleavings of a write and a read.
    Scenario {
        name: "any-order-write",
        deviations: 0,
        long_deviations: 0,
        is_unordered: true,
        go_members: &[&[]],
        script: &[&[Write(1, 'a')], &[Read(2)]],
        covers: &[LeaderAhead, FollowerAhead, FollowerRead],
        ..DEFAULT
    },
    // All interleavings of two writes and a heartbeat, whose responses can be receipts.
    Scenario {
        name: "any-order-receipts",
        deviations: 0,
        long_deviations: 0,
        is_unordered: true,
        has_small_window: true,
        go_members: &[&[]],
        script: &[&[Write(1, 'a'), Write(1, 'b'), Heartbeat(1)]],
        covers: &[ReceiptOpenedWindow, FollowerAhead],
        ..DEFAULT
    },
    // All interleavings of the elections in the example of consensus.md, "Votes carry the commit index".
    Scenario {
        name: "any-order-votes",
        long_deviations: 2,
        is_unordered: true,
        voters: 4,
        go_members: &[&[]],
        prefix: &[
            Stop(4),
            Stall(Link(3, 1)),
            Remove(1, 1),
            Partition(&[3]),
            Write(1, 'a'),
            Partition(&[1]),
            Resume(Link(3, 1)),
        ],
        script: &[&[Partition(&[2]), Heartbeat(1), Stop(1), HEAL], &[Timeout(3)], &[Timeout(2)]],
        covers: &[ChangeFromVote, ChangeForgotten],
        ..DEFAULT
    },
    // All interleavings of an early election with two candidates and a lost write.
    Scenario {
        name: "any-order-election",
        deviations: 1,
        long_deviations: 1,
        is_unordered: true,
        go_members: &[&[]],
        script: &[&[Write(3, 'a'), Stop(1), PeerDown(2, 1)], &[PeerDown(3, 1)], &[TakeTurn(3, 1)]],
        covers: &[EarlyCampaign, RepetitionApplied],
        ..DEFAULT
    },
];
