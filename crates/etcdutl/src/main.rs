//! The tool `etcdutl`: it works on the files of a stopped member and on snapshots, without a server.
//!
//! One file per command in `cmd/`; those that `etcdctl` has too are in the crate `offline`. Flags, output formats,
//! error texts and exit codes are those of etcd 3.7. `audit`, `backup`, `dump` and `check` are additions.

// The macros of `cli` replace std's `print!`, `println!`, `eprint!` and `eprintln!`.
#[macro_use]
extern crate cli;

mod cmd;

use std::os::unix::ffi::OsStringExt;

use bytes::Bytes;
use cli::Parsed;
use cli::failure::{Failure, code};
use offline::hints::{self, Hints};
use offline::{Command, file, log, print};
use terminal::progress;

const USE_ETCDCTL: &str = "etcdutl works on files, and never on a running cluster; for that, use etcdctl";
const OMIT_FLAG: &str = "etcdutl works on files, and changes no running cluster; omit the flag";
/// For errors in the command line.
const USAGE_HINTS: &Hints = &[
    ("unknown flag: --endpoints", OMIT_FLAG),
    ("unknown flag: --cacert", OMIT_FLAG),
    ("unknown command \"get\"", USE_ETCDCTL),
    ("unknown command \"put\"", USE_ETCDCTL),
    ("unknown command \"member\"", USE_ETCDCTL),
    ("unknown command \"endpoint\"", USE_ETCDCTL),
];

fn main() {
    cli::init();
    let args: Vec<Bytes> = std::env::args_os().skip(1).map(|arg| arg.into_vec().into()).collect();
    let result = match cli::parse(&cmd::ROOT, &args) {
        Ok(Parsed::Run(run, flags, rest)) => run(&flags, &rest),
        Ok(Parsed::Words(list)) => {
            print!("{list}");
            Ok(())
        }
        Ok(Parsed::Help(path)) => {
            print!("{}", cmd::help::page(&path));
            Ok(())
        }
        Err(error) => {
            eprintln!("Error: {}\n{}", error.text, error.hint);
            // Go's etcdutl prints such errors twice.
            Err(Failure::new(code::GENERAL, error.text))
        }
    };
    if let Err(failure) = result.and_then(|()| cli::output::check()) {
        let error = failure.text.as_deref().unwrap_or_default();
        let hint = [USAGE_HINTS, hints::FAILURES].into_iter().find_map(|table| hints::find(table, error));
        hints::add(failure, hint.as_slice()).exit();
    }
}
