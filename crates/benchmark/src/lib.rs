//! The program `benchmark`, and its load generator, which `cargo xtask bench` uses too.
//!
//! [`command`] measures running servers, with the commands of etcd's tool of the same name (docs/tools.md). Its loads use
//! the loops in [`load`] and the gRPC client in [`wire`], which is cheap enough not to be the bottleneck.
#![allow(missing_docs, reason = "internal crate")]

// The macros of `cli` replace std's `println!` and related macros.
#[macro_use]
extern crate cli;

pub mod chart;
pub mod command;
pub mod counter;
pub mod encryption;
pub mod kubernetes;
pub mod load;
pub mod nodes;
pub mod open_loop;
pub mod paired;
pub mod periodic;
pub mod report;
pub mod request;
pub mod run_info;
pub mod storage;
pub mod watch_client;
pub mod wire;

pub type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;
