//! The replicated state machine: applies committed entries to keys, leases, alarms, users and roles, members and
//! versions, and stores the consistent index together with the changes.
//!
//! - [`Store`] is owned by the apply thread.
//! - [`StoreReader`] gives other threads read access.
//! - [`lease::LeaseClock`] tracks lease expiry on the leader.
//! - [`check`] validates requests before they are proposed.
//! - [`permission`] checks permissions.
//!
//! Applying an entry must be deterministic: all members must reach the same state from the same entries. Therefore this
//! code must not use clocks, random numbers or anything else that differs between members, and it must not block.
//!
//! Most tests are scripts in `testdata/`. `BALSA_LONG=1` runs 20 times as many random cases.

pub mod alarm;
mod apply;
pub mod auth;
pub mod check;
mod digest;
mod divergence;
mod emulation;
mod error;
pub mod lease;
mod member;
mod membership;
mod nested;
mod options;
mod outcome;
pub mod permission;
pub mod quota;
pub mod range;
mod reader;
mod record;
mod request;
mod store;
pub mod txn;
pub mod v2;
mod version;

pub use alarm::Alarms;
pub use auth::{AuthState, Identity, Session};
pub use digest::{Digest, PinnedState};
pub use emulation::Emulation;
pub use error::{ApplyError, Error, FatalKind, describe_damaged_value};
pub use member::{ConfChangeContext, ConfState, Downgrade, Member, Members, members_to_json};
pub use nested::{DecodeTxnError, decode_txn, report_stalls_to};
pub use options::{HashPassword, Options, TokenKind};
pub use outcome::{
    ConfChangeOutcome, Entry, LeaseChange, MemberChange, Outcome, Reads, Response, RevokedKeys, TokenChange,
};
pub use reader::{FinishedCompaction, StoreReader};
pub use request::{DecodedEntry, published_member};
pub use store::{Inspection, Store};
pub use version::Version;
