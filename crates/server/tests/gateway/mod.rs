//! The JSON gateway. If `ETCD_GO` names a Go etcd 3.7, the tests also run against it; `is_go` marks where Balsa differs
//! on purpose. docs/differences.md lists these differences.
#![allow(clippy::print_stdout, reason = "shown if a test fails")]

mod access;
mod clients;
mod fixture;
mod limits;
mod members;
mod streams;
mod tables;
mod websocket;
