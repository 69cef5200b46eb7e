//! Deterministic simulation of clusters in one thread. A seed determines each run.
//!
//! # Fault model
//! Members run the stages of the server (`replica`) with the real node, WAL, store, watch hub and lease clock, each on
//! a simulated disk ([`disk::MemDisk`], which decides what survives a power loss). The driver in [`process`] runs the
//! stages in small steps, in an order drawn from the seed. Saving a snapshot, for example, takes separate steps for the
//! file, its record in the WAL and the purge of old files. As in the server, a thread may do the work of another one
//! that sleeps.
//! - *Disk:* power loss after any write, fsync, create, rename or remove, also during startup; failed fsyncs, on which
//!   the process must exit; disks that fill, also by overwriting; syncs and writes that are slow or hang, for each file
//!   by itself.
//! - *Process:* killed between two steps, stopped gracefully, paused for seconds.
//! - *Connections:* each message but a snapshot passes the server's [`link::Link`]. Its streams stall, break and are
//!   opened twice, and their two ends learn of that at different times. Requests that have failed may arrive late.
//!   A proxy before a member restarts. The server's [`link::Detector`] judges what the links show of the leader.
//! - *Network:* partitions in one or both directions; links that lose only large messages; lost snapshots. Messages that
//!   leave a connection are also lost, delayed, reordered and duplicated (except proposals), which Raft must tolerate.
//! - *Time:* ticks of uneven length, different on every member, and clocks that jump ahead or stand still.
//! - *Membership:* learners are added and promoted; voters are removed, or replaced after losing their disk.
//! - *Overload:* in some processes, the limits of write buffers, of messages in flight and of unapplied entries are so
//!   small that a few clients reach them.
//! - *Loss of the cluster:* when the faults of a run end, a copy of one member starts with `--force-new-cluster`.
//! - *Damage*, with [`Cluster::with_damage`]: flipped bits in the database of one member at a time, a missing database,
//!   changed copies, and power losses during the repair; changed values that snapshots spread while members are replaced.
//! - *Betrayal*, with [`Cluster::with_betrayal`]: lost writes of pages, holes in the log, and directories that come back
//!   empty or older; flipped bits and zeroed sectors, which the checksums must reveal.
//! - *Members file*, with [`Cluster::with_members_file`]: changing lists; stale, empty and malformed files; late and lost
//!   answers, and those of another host; lost volumes; power losses during each change. Rescues are not simulated.
//! - *Unusable files*, with both damage and a members file: flipped bits in the log that a start notices, databases whose
//!   repair is refused, and after the other faults an older copy of a follower's volume.
//!
//! Members have the server's defaults at a smaller scale, and other flags in a minority of starts (`process/settings.rs`).
//!
//! # Not simulated
//! | code | reason | tests |
//! |---|---|---|
//! | flipped bits at the end of a WAL, and malformed entries or messages | simulated members are correct | the crates that read these formats; `node/tests/hostile.rs`, `server/tests/compat` |
//! | starts after an operator has moved, deleted or restored single files | the checkers assume that only members change files | `replica/src/data/start`, `start/src` |
//! | `--force-new-cluster` with a peer URL that is taken | simulated members have no default URLs | `replica/src/data/start/force.rs` |
//! | logs with v2 requests | only etcd 3.5 writes them | `replica/src/data/start/etcd_3_5.rs`, `server/tests/compat/data_dir.rs` |
//! | a snapshot that cancels a compaction; `--force-new-cluster` with an uncommitted snapshot, or on a sole member with uncommitted entries | the fault model permits these, but a coverage run of ten minutes did not reach them | `replica/src/apply.rs`, `replica/src/data/start/force.rs` |
//! | fatal errors of apply, such as an unsupported cluster version | all simulated members have the same version | `store/testdata` |
//! | fixed limits of queued proposals, reads and snapshots | a run has too few requests to reach them | `node/tests/limits.rs`, `replica/src/apply.rs` |
//! | two clusters with the same ids | the checkers know one log | `server/tests/cluster/repair.rs` |
//! | users and tokens | they belong to client connections | `store/tests`, `server/tests` |
//! | the threads and tasks of `engine` that pass jobs and results between the stages, and their timers | they use threads, clocks and sockets; [`process`] passes the same values | `server/tests/cluster`, `server/tests/member` |
//! | data races within a step | steps are atomic here | `loom` for the mailbox and the queues of watch events, in `search/tests/threads`; tests with threads for other locks and atomics |
//!
//! # Structure
//! [`Cluster`] simulates members, network and clients. [`Simulation`] simulates a single member with more crashes. Both
//! use the driver in [`process`]. The checkers are a ledger of all committed entries and acknowledged requests, a
//! simple model of the store, a reference store that never crashes, a model of each member's log, watchers that resume,
//! lease expiry, and the checks of [`history`] on what clients observed: linearizability and one holder of a lock. With
//! [`Cluster::with_sick_minority`], a healthy majority must also serve requests and end leases, in bounded memory.
//! [`FullVolumes`] has a driver of its own, with the sizes of production.
//!
//! The crate must not use real files, clocks or sockets, nor randomness that does not come from the seed.
//!
//! # Testing
//! `cargo test -p balsa-sim -- --include-ignored` runs fixed seeds, and with `BALSA_LONG=1` new ones for some minutes.
//! `cargo xtask sim --seed N` replays one run; `cargo xtask soak --minutes N` runs new seeds. With the feature
//! `mutations`, injected bugs ([`Mutation`]) prove that the checkers work.

mod alarm_checker;
mod boot;
mod cluster;
mod failure;
mod faults;
mod lease_checker;
mod ledger;
mod log_model;
mod model;
mod process;
mod rng;
mod simulation;
mod steady;
mod volumes;
mod watchers;
mod workload;

pub use cluster::{Cluster, Summary};
pub use failure::Failure;
pub use replica::Mutation;
pub use simulation::{Report, Simulation};
pub use steady::Steady;
pub use volumes::{FullVolumes, IgnoredLimit};

/// Id of the first initial member.
pub(crate) const MEMBER: u64 = 1;
