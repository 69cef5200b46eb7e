//! What the crate `start` has opened, and [`crate::Life`] runs.

use std::sync::Arc;
use std::time::{Duration, Instant};

use disk::PinnedDisk;
use grpc::connections::Limits;
use raft::RestoredState;
use settings::Config;
use store::Store;
use wal::Wal;

use crate::Standby;
use crate::listeners::Listeners;
use crate::peer::client::Dialer;

/// The listeners and files of a member whose threads have not started.
pub struct Opened {
    pub config: Arc<Config>,
    pub listeners: Listeners,
    pub client_limits: Limits,
    pub peer_limits: Limits,
    pub standby: Standby,
    pub disk: Arc<PinnedDisk>,
    pub database: replica::Database,
    pub dialer: Dialer,
    pub member: OpenedMember,
    pub started: StartTimes,
}

/// The reason why the threads of a member do not start.
pub enum LaunchError {
    /// Raft refuses the restored state.
    Data(replica::DataDirError),
    System(std::io::Error),
}

impl From<std::io::Error> for LaunchError {
    fn from(error: std::io::Error) -> LaunchError {
        LaunchError::System(error)
    }
}

/// The state of a member whose files were opened or created.
pub struct OpenedMember {
    /// Id of this member.
    pub member_id: u64,
    /// Id of the cluster.
    pub cluster_id: u64,
    /// The log, open for appending.
    pub wal: Wal,
    /// The applied state.
    pub store: Store,
    /// The Raft state.
    pub restored: RestoredState,
    /// Whether the log existed before this start.
    pub was_initialized: bool,
    /// See [`replica::StartedMember::is_removed`].
    pub is_removed: bool,
    /// See [`replica::StartedMember::needs_snapshot`].
    pub needs_snapshot: bool,
    /// See [`replica::StartedMember::initial_ticks`].
    pub initial_ticks: u32,
    /// Members of a cluster that this member joins. Messages can be sent to them before the log with the membership has
    /// arrived.
    pub remotes: Vec<store::Member>,
    /// How long the parts of the start took.
    pub took: StartDurations,
}

impl OpenedMember {
    pub fn new(started: replica::StartedMember, config: &Config, took: StartDurations) -> OpenedMember {
        OpenedMember {
            member_id: started.ids.member,
            cluster_id: started.ids.cluster,
            is_removed: started.is_removed(),
            needs_snapshot: started.needs_snapshot(),
            initial_ticks: started.initial_ticks(config.election_ticks()),
            wal: started.wal,
            store: started.store,
            restored: started.restored,
            was_initialized: true,
            remotes: Vec::new(),
            took,
        }
    }
}

/// How long the parts of a start took.
#[derive(Clone, Copy, Debug, Default)]
pub struct StartDurations {
    /// Opening the database, including the defragmentation if one is due.
    pub backend: Duration,
    /// Reading the log.
    pub log: Duration,
    /// Restoring the store from the database: key index, leases, users, members. Runs while the log is read.
    pub store: Duration,
}

/// Times of a start.
pub struct StartTimes {
    /// When the first file was opened.
    pub begun: Instant,
    /// Time from `begun` until all files were open.
    pub opened: Duration,
    /// The parts of `opened` that grow with the size of the data.
    pub took: StartDurations,
}
