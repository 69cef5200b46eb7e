//! `balsa-bench` runs Balsa and another etcd alternately under the same loads and compares their performance.
//!
//! It starts the servers itself, and generates the loads with the crate `benchmark`. It also counts the instructions of
//! hot paths, for which it calls the crates below the server directly, and the system calls, lookups and allocations of a
//! write. `cargo xtask bench` starts it, and docs/performance.md explains the results.
//!
//! # Method
//!
//! The two servers run alternately, each time with a new data directory and the same flags. `--results` runs one round.
//! Otherwise figures are medians of two rounds, and slow scenarios (a million keys, 2 GB of data) run half as many.
//! `--json FILE` saves all results, and `--from FILE --markdown` prints them. Except with `--short`, a server starts
//! only when the disk has stopped stalling from the writes and the deletion of the previous data.
//!
//! - **Throughput** is measured in a closed loop: each client sends its next request after a response.
//! - **Server CPU** is that of all members until 300 ms after the last response, which includes deferred work.
//! - **Resident memory** includes mapped pages of the database; anonymous memory does not.
//! - **Written to disk** is the kernel's `write_bytes`, which counts whole page cache folios.
//! - **Events, and puts during maintenance,** are timed from the scheduled start of the put. Such puts run for at least
//!   four seconds, after four seconds of rest.
//! - **The plain writer** appends and syncs 512 bytes on the same disk every 10 ms.
//! - **`watch-history`** reads a million old events for at most 20 s. Go etcd reads the whole history again for every
//!   thousand revisions.
//! - **Instructions** need a hardware counter, which most virtual machines lack.
//!
//! Memory depends on the scenarios before, because those of one stage share a server, in the order of `--list`.
//!
//! The client (`crates/benchmark/src/wire`) uses one thread with epoll and batched writes. Like common gRPC clients it
//! uses indexed header fields and receive windows of 16 MiB.
//!
//! # Scenarios
//!
//! - **The column *floor*** is the cost of messages and syncs alone, without TLS, HTTP/2, Raft or a database. For
//!   `kubernetes-200`, three threads replicate 3 KB over loopback, sync it, and send an event each. Their latency
//!   begins when a write is sent, not when it is due. For `quiet`, a put is one synced block.
//!   For `large-values`, three threads replicate the values, and each writes them twice: to a log that is synced after
//!   every four, and to a file that is synced at the end. For adding a member, as many bytes as Balsa's file has are
//!   sent from memory, written once and synced at the end, without puts. The floor of `kube138-pods-*` is that of
//!   `large-values` with a thread for each member and a sync after every 32 pods. It sends no events.
//! - **`kube138-*`** need Go, with which they build their client in `kubeclient/`. Its first build takes minutes. A
//!   conflict is timed from the transaction that fails until the retry has succeeded. Rows for threads exist only for
//!   Balsa, because goroutines move between threads. Of threads such as `client-0` and `client-1`, the busiest counts.
//! - **`quiet`** reads the counters of the block device, so nothing else may write to that disk. Without counters, as
//!   on tmpfs, overlayfs or Btrfs, it says so and has no rows.
//! - **`apiserver-1` and `apiserver-3`** need `kube-apiserver` on the `PATH`.
//!
//! `pods-2g` and `pods-30g` run one member with synthetic values of 10 to 20 KB, which LZ4 shrinks to about a third.
//! `--gigabytes` sets another size. With less free space than 2.6 times the size, the learner is added after the fill
//! instead of at the end. With less than 1.7 times, the scenario is skipped. `join-2g` has only the fill and the learner.
// The macros of `cli` replace std's `println!` and related macros.
#[macro_use]
extern crate cli;

mod baseline;
mod calls;
mod calm;
mod certificates;
mod device;
mod files;
mod floor;
mod instructions;
mod kubeclient;
mod member;
mod options;
mod plot;
mod pod_values;
mod profile;
mod reference;
mod results;
mod runner;
mod scenario;
mod update;

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

fn main() -> std::process::ExitCode {
    runner::main()
}
