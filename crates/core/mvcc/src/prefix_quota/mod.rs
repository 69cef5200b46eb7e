//! Limits on the space of prefixes (docs/decisions/0047).
//!
//! [`Rules`] map keys to prefixes. The writer counts their records in a ledger, on which no result depends. [`InFlight`]
//! decides whether a write may be proposed.

mod admission;
mod kubernetes;
mod ledger;
mod policy;
mod rules;

pub use admission::{Decision, InFlight, Reservation};
pub(crate) use ledger::Ledger;
pub use rules::{Rule, Rules};
