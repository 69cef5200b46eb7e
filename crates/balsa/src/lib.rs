//! Runs members of an etcd cluster within your program, for tests or as a part of a product.
//!
//! ```
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! use balsa::proto::etcdserverpb::PutRequest;
//!
//! // A cluster of one member, in a temporary directory and on free ports of 127.0.0.1.
//! let member = balsa::Builder::new().start().await?;
//! let client = member.client().await?;
//! client.put(PutRequest { key: "greeting".into(), value: "hello".into(), ..Default::default() }).await?;
//! assert_eq!(client.range(balsa::client::range::key("greeting")).await?.kvs[0].value, "hello");
//! member.stop().await;
//! # Ok(()) }
//! ```
//!
//! A member is the one that the program `etcd` runs, so any client of etcd can connect to [`Member::endpoints`]. It
//! has threads of its own and does not depend on your runtime; only the [`Client`] needs tokio.
//!
//! The crate installs no signal handler, allocator or panic hook, and never ends the process. Log lines are events of
//! `tracing` with the target `balsa`, and go to the global subscriber.

mod builder;
mod error;
mod ports;
mod running;

pub use builder::Builder;
pub use client::{self, Client};
pub use error::{Error, ErrorKind};
pub use proto;
pub use running::Member;
pub use supervisor::{End, Fatal};

/// Compiles and runs the examples of the manual.
#[cfg(doctest)]
#[doc = include_str!("../../../docs/embedding.md")]
struct Manual;

/// The settings for [`Builder::configure`]. Most fields have the name of a flag of `etcd`.
///
/// Later releases add fields and variants.
pub mod config {
    pub use golang::{Scheme, Url};
    pub use supervisor::config::{
        Audit, AuditMode, Backup, ClusterState, Config, Discovery, EmulatedVersion, FeatureGates, Metrics,
        Tracing,
    };
    pub use tls::ClientFiles;
}
