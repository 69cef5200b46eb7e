//! Format, verification and policy of the audit log, which records the requests of clients. This crate does no I/O.
//!
//! A [`Record`] describes one request. It contains keys, ranges, users and roles, and has no field for values,
//! passwords or tokens. [`Writer`] formats records as JSON lines, linked by a hash chain ([`chain`]). [`verify`] finds
//! lines that were changed, added, moved or removed. [`Policy`] decides which requests are recorded.
//!
//! `docs/formats/audit.md` describes the format.
pub mod chain;
mod line;
pub mod policy;
mod record;
mod verify;

pub use chain::{Chain, Hash};
pub use line::{Event, Writer};
pub use policy::{Level, Policy};
pub use record::{Action, Certificate, Keys, Operation, Operations, Record, Stage, Subject};
pub use verify::{Problem, Report, VerifyError, verify};
