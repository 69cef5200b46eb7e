//! A bounded queue for writer threads, and file rotation. Used by the log and the audit log.
#![allow(missing_docs, reason = "internal")]
pub mod backups;
pub mod queue;
pub mod rotate;
