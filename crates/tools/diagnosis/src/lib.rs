//! Samples the members of a cluster and finds its problems, for `etcdctl status`, `diagnostic`, `clients`, `debug`, `top`
//! and `console`.
//!
//! This crate is internal to Balsa. Its API may change in any release.
//!
//! [`collect`] queries all members once, and [`findings`] judges the result. [`sample`] queries them repeatedly, and
//! [`mod@crate::load`] computes rates from two samples. [`top`] tells who causes them.
//! All of it also works with members of Go etcd.
#![allow(missing_docs, reason = "internal crate")]

mod balancer;
pub mod changes;
pub mod clients;
pub mod collect;
pub mod deadline;
pub mod error;
pub mod findings;
pub mod load;
pub mod members;
pub mod metrics;
pub mod password;
mod query;
pub mod sample;
mod secrets;
pub mod survey;
pub mod switch;
pub mod text;
pub mod top;
