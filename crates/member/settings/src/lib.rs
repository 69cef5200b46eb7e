//! The configuration of a member. The program `etcd` fills it from flags, variables or a file.

pub mod auth_token;
mod backup;
pub mod check;
mod config;
mod effective;
pub mod features;
mod sides;
mod version;

pub use backup::Backup;
pub use config::{
    Audit, AuditMode, AutoCompaction, ClusterState, Config, Discovery, EmulatedVersion, Metrics, Tracing,
};
pub use effective::{BCRYPT_COST, BCRYPT_COSTS, EVENT_LOOPS_MAX};
pub use features::FeatureGates;
pub use sides::Side;
pub use version::{BALSA_VERSION, ETCD_VERSION, GIT_SHA, GO_VERSION, go_arch};
