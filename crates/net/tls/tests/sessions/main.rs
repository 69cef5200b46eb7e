//! Tests for TLS connections with real certificates.
#![allow(clippy::unwrap_used, reason = "a failed step fails the test")]

mod chains;
mod clients;
mod damaged;
mod files;
mod harness;
mod peers;
#[cfg(feature = "pkcs11")]
mod pkcs11;
mod protocols;
mod resumption;
mod revocation;
