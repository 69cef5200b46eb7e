//! Runs a `replica` with real threads, clocks and peers. [`Life`] starts and stops it on the files that the crate `start`
//! has opened, and [`Engine`] is the handle with which the crates above propose, read, watch and pin copies. This crate
//! knows no request handler and no [`Feature`].
//!
//! Files in the data directory are opened only through `disk`. No lock is held across an `await`. ARCHITECTURE.md,
//! "Threads", says when an event loop waits for the disk.
//!
//! Start reading at `start_and_stop.rs`, then `handle.rs` and `thread/`.
//!
//! # The path of a large value
//!
//! These are the copies, passes and syncs of a put at the leader, with TLS. Between the rows, `Bytes` are shared.
//!
//! | member | step | work for each byte | reason |
//! |---|---|---|---|
//! | leader | read the socket | a copy by the kernel, two in `tls::LongReads` | rustls reads 4 KiB at a time |
//! | leader | decrypt | a pass, two copies | rustls owns its buffers |
//! | leader | join HTTP/2 frames | a copy, and more as frames queue and the buffer grows | read buffers must not stay alive |
//! | leader | encode the proposal | a copy | the entry has a header, and only known fields |
//! | leader | send to each follower | a copy, encryption, a copy by the kernel | each session has its own key |
//! | follower | read and decrypt | as on the leader | |
//! | follower | join the entry | a copy | an entry is contiguous |
//! | all | frame the WAL record | CRC-32C, a copy | records are written in groups |
//! | all | write the WAL | a copy, **a disk write**, a sync for each group | direct I/O needs an aligned buffer |
//! | all | apply | a copy, which the write buffer and watchers share | the record contains its revisions |
//! | all | build the leaf | a copy, CRC-32C | this checksum covers other bytes than the WAL's |
//! | all | commit | a copy to the page cache, **a disk write** | reads use the mapped file |
//!
//! A slow disk limits this path. With a fast disk the CPU does, and each copy and pass counts.
//!
//! A commit rewrites the last leaf, and so the value before its own. It syncs its pages, and then the meta page.
//! Before that, it syncs the outline if there is one, and the length of the file if that grows.
//! WAL segments are preallocated, but not filled with zeros for long writes.
//!
//! The leader sends while it writes its WAL. The client waits for the WAL of a quorum and for apply, while commits
//! overlap with later requests.
//!
//! Two copies outlive the commit and therefore take fresh memory: the page cache, and the entry, which each member keeps
//! for slow followers. The allocator reuses the other buffers.
#![allow(missing_docs, rustdoc::private_intra_doc_links, reason = "internal crate")]

pub mod admission;
pub mod copy;
pub mod copy_slots;
mod emulated_version;
pub mod end_reason;
pub mod feature;
pub mod grpc_status;
mod handle;
mod host;
pub mod lifecycle_log;
pub mod listeners;
pub mod metrics;
pub mod opened_member;
pub mod peer;
pub mod published_state;
pub mod request_limits;
pub mod resources;
pub mod standby;
mod start_and_stop;
pub mod stats;
pub mod task;
pub mod thread;
mod waiters;

pub use emulated_version::{announced_version, own_version};
pub use feature::Feature;
pub use handle::{AuthInfo, Engine, Field, Hooks, Span, movable};
pub use host::{Host, unix_seconds};
pub use standby::Standby;
pub use start_and_stop::{Life, Services};
pub use thread::apply::warn_of_v2_keys;
pub use waiters::current_event_loop;
