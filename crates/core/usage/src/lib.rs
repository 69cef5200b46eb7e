//! Finds who causes load, and who is served next under overload (docs/decisions/0046). No I/O, clock or randomness.
//!
//! [`Table`] counts the heaviest clients, prefixes or methods for a [`Report`]. A [`Gate`] limits the work in progress,
//! and shares it fairly between [`Flow`]s. [`Window`] finds that limit for writes. [`health`] has the other report
//! that members and tools share, and [`kubestore`] what both know about the keys of Kubernetes.
#![allow(missing_docs, reason = "internal crate")]

pub mod connections;
mod gate;
pub mod health;
pub mod kubestore;
mod prefix;
mod queue;
mod report;
pub mod settings;
mod space;
mod table;
mod window;

pub use gate::{Demand, Gate, Limits};
pub use kubestore::namespace_of_key;
pub use prefix::{PREFIX_BYTES_MAX, prefix_of, prefix_text};
pub use queue::Flow;
pub use report::{Counts, Name, QuotaUse, Report, Row, merge};
pub use space::{
    EARLY_COMPACTION_ADVICE, EARLY_COMPACTION_PERCENT, Filler, NEAR_QUOTA_PERCENT, SpaceUse, VOLUMES_SETTING,
    safe_compaction, snapshot_command,
};
pub use table::{PERIODS, Table};
pub use window::Window;
