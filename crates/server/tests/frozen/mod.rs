//! A program that names what `balsa`, `client`, `proto` and `server` export. The test is that it compiles.
//!
//! If it does not, the change breaks other programs: take the change back, and leave these lists as they are. A new
//! export gets a new line. Items with `#[doc(hidden)]` are internal. The gRPC stubs are in `proto/tests/frozen_stubs.rs`.
//!
//! The error "pattern requires `..`" means that a struct has a new field.
#![allow(dead_code, deprecated, clippy::all)]

#[macro_use]
mod checks;
mod balsa;
mod client;
mod proto;
mod reachable;
mod server;
