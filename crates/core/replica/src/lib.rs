//! The stages in which a member processes its work, from consensus to the files. Stages are plain structs without
//! threads, clocks or sockets.
//!
//! Each stage returns its results as values, which the caller passes on to other stages, members and clients. A stage
//! that uses the disk reports before each job or step whether it may block. Stages do not call each other, so the
//! caller decides on which thread a stage runs. The crate `engine` runs the stages on threads and passes the results
//! from one to the next. The crate `sim` runs the same stages in random orders that are also possible with threads, and
//! simulates power losses and disk faults.
//!
//! | stage | does |
//! |---|---|
//! | [`Consensus`] | steps the node and orders the resulting work |
//! | [`Inbox`] | queue of a thread that sleeps while it has no work |
//! | [`LogWriter`] | appends the writes of the node to the WAL, syncs them in groups, and records snapshots |
//! | [`SnapshotFiles`] | writes `.snap` files; purges old ones and old WAL segments; reads old entries for followers |
//! | [`EntryBatch`] | decodes committed entries, without the store |
//! | [`Applier`] | applies committed entries, seals write buffers, takes and restores snapshots |
//! | [`EventQueue`] | passes events to the watch thread, or drops them if watchers can read them from the store |
//! | [`ReadQueue`] | decides when linearizable reads may be served |
//! | [`Lessor`] | decides which leases to renew and to revoke |
//! | [`AutoCompaction`] | decides when to compact old revisions |
//! | [`CompactionPace`] | decides when the steps of a compaction run between entries |
//! | [`SpaceKeeper`] | decides when to defragment, and when to clear the NOSPACE alarm |
//! | [`Pace`] | decides how fast a database is sent to another member |
//! | [`ReceivedDatabase`] | saves the database that a leader sends with a snapshot |
//! | [`Installation`] | passes a received snapshot to the node, and keeps its database if the node accepts it |
//! | [`Comparison`] | decides whether the data of a member differs from that of a quorum |
//! | [`Schedule`] | decides when to compare, and when to stop for a repair |
//! | [`Repair`] | replaces a damaged database with a copy from a quorum |
//!
//! [`DataDir`] creates or reads the files when a member starts. [`Stage::STOP_ORDER`] is the order in which it stops.

mod access;
mod apply;
mod backup_wait;
mod batch;
pub mod bootstrap;
mod catch_up;
mod consensus;
mod data;
mod event_queue;
mod expiry;
mod files;
mod inbox;
mod leases;
mod log;
mod mutation;
mod pace;
mod reads;
mod results;
mod stage;
mod synced;
mod upkeep;

pub use apply::{
    Applier, ApplyOutput, BufferLimits, Compaction, OPS_FACTOR_MAX, SealedBuffer, apply_conf_change,
    conf_state,
};
pub use batch::{BatchEntry, EntryBatch};
pub use catch_up::DeferredJobs;
pub use consensus::{Consensus, Work};
pub use data::advice::{Explanation, replace_command, shell_word};
pub use data::classify::Classify;
pub use data::database::{BUS_ERROR_MARKER, Database};
pub use data::markers::ONLY_COPY as ONLY_COPY_MARKER;
pub use data::reading::{Findings, Problem, Reading};
pub use data::received::{
    InstallOutput, Installation, ReceivedDatabase, SnapshotError, UNUSABLE_DATABASE, check_snapshot,
};
pub use data::replay;
pub use data::start::{
    CheckedCopy, DataDir, DataDirError, FirstStart, Ids, Judged, Repair, RestartOptions, StartEnv,
    StartEvent, StartedMember,
};
pub use data::status::{Bootstrapped, Condition, DataStatus, LogStatus};
pub use data::verdict::{Finding, OtherCluster, Purpose, Reaction};
pub use event_queue::EventQueue;
pub use expiry::LeasedKeys;
pub use files::{FileJob, FileOutput, FileStep, ReadEntries, Retention, SnapshotFiles};
pub use inbox::{Inbox, Sleep};
pub use leases::{Confirmation, DueLeases, LeaseUpdate, Lessor, clear_checkpoint_request};
pub use log::{LogJob, LogOutput, LogStep, LogWriter};
#[doc(hidden)]
pub use mutation::{InjectedMutation, Mutation};
pub use pace::{Pace, PaceSample};
pub use reads::{ReadQueue, ReadRound};
pub use results::{
    AppliedEntry, ApplyJob, ApplyResponse, ApplyResult, ApplyResults, ControlJob, EntryOutcome, Fatal,
};
pub use stage::Stage;
pub use synced::SyncedIndex;
pub use upkeep::compaction::{AutoCompaction, RetainedRevisions};
pub use upkeep::compaction_pace::CompactionPace;
pub use upkeep::comparison::{Agreement, Comparison, PinRequest, Pinned, Rendezvous, Roster, Verdict};
pub use upkeep::history::{HistoryKeeper, HistoryState};
pub use upkeep::own_alarm::{OwnAlarm, OwnAlarmFile};
pub use upkeep::schedule::{Duty, Schedule};
pub use upkeep::space::{SpaceAction, SpaceKeeper, SpaceLimits, SpaceState, Turn};
pub use upkeep::volumes::{VolumeLimits, Volumes};
