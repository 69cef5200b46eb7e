//! The command line client of etcd. Flags, output, error messages and exit codes are those of etcdctl 3.7.5.
//!
//! Each command has a file in `cmd/`, each output format one in `print/`. `tests/compare.rs` compares the output with a
//! recording of etcdctl 3.7.5.
// The macros of `cli` replace std's `print!`, `println!`, `eprint!` and `eprintln!`.
#[macro_use]
extern crate cli;

mod call;
mod cmd;
mod command;
mod connections;
mod global;
mod help;
mod hints;
mod log;
mod members;
mod new_file;
mod past;
mod print;
mod process_tree;
mod screen;
mod signals;
mod watchdog;
mod words;

use std::process::exit;

use cli::{failure, flag};

fn main() {
    cli::init();
    if watchdog::is_this_process() {
        return watchdog::run();
    }

    let args = std::env::args_os().skip(1).map(|arg| arg.into_encoded_bytes().into()).collect();
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => {
            eprintln!("Error: {error}");
            exit(failure::code::GENERAL);
        }
    };
    if let Err(failure) = runtime.block_on(command::run(args)).and_then(|()| cli::output::check()) {
        failure.exit();
    }
}
