//! Bounded exhaustive search of clusters of real [`node::Node`]s, for Balsa's departures from Raft (docs/testing.md).
//!
//! A [`Scenario`] is a script with a default schedule. A [`Search`] runs every execution that deviates from this
//! schedule at most a given number of times, and checks each step.
//!
//! `member` wraps a node with a disk and a store, `world` connects the members, `history` and `recovery` have the
//! checks, and `model` lists the deviations for `stateright`.

mod context;
mod history;
mod member;
mod model;
mod recovery;
mod scenario;
mod scenarios;
mod storage;
mod trace;
mod world;

pub use history::{Coverage, Property, Violation};
pub use model::{Report, Search};
pub use scenario::Scenario;
pub use scenarios::SCENARIOS;
