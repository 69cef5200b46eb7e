//! Load generation for etcd servers, and two programs that use it.
//!
//! - `balsa-bench` runs Balsa and another etcd alternately under the same loads and compares their performance. It
//!   starts the servers itself. It also counts the instructions of hot paths, for which it calls the crates below the
//!   server directly. Started by `cargo xtask bench`; docs/performance.md explains the results.
//! - `benchmark` measures servers that are running already, with the commands of etcd's tool of the same name;
//!   docs/benchmark.md describes it.
//!
//! Both use the gRPC client in `wire`, which is cheap enough not to be the bottleneck, and the loops in `load`.
// The macros of `cli` replace std's `println!` and related macros.
#[macro_use]
extern crate cli;

mod certificates;
mod chart;
mod command;
mod counter;
mod device;
mod distance;
mod encryption;
mod files;
mod floor;
mod instructions;
mod kubernetes;
mod load;
mod member;
mod open_loop;
mod options;
mod paired;
mod periodic;
mod plot;
mod pod_values;
mod profile;
mod reference;
mod report;
mod request;
mod results;
mod run_info;
mod runner;
mod scenario;
mod watch_client;
mod wire;

pub use certificates::create as create_certificates;
pub use command::main as benchmark;
pub use runner::main as compare_builds;

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;
