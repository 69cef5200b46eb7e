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
use cli::flag::Invalid;
use offline::{Command, file, hints, log, print};
use terminal::progress;

/// Returns the next step after an error in the command line.
fn usage_hint(invalid: &Invalid) -> Option<&'static str> {
    match invalid {
        Invalid::UnknownFlag(name) if ["endpoints", "cacert"].contains(&name.as_str()) => {
            Some("etcdutl works on files, and changes no running cluster; omit the flag")
        }
        Invalid::UnknownCommand { word, .. }
            if ["get", "put", "member", "endpoint"].contains(&word.as_str()) =>
        {
            Some("etcdutl works on files, and never on a running cluster; for that, use etcdctl")
        }
        _ => None,
    }
}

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
            eprintln!("Error: {}\n{}", error.invalid, error.hint);
            // Go's etcdutl prints such errors twice.
            Err(Failure { hint: usage_hint(&error.invalid), ..Failure::new(code::GENERAL, error.invalid) })
        }
    };

    if let Err(failure) = result.and_then(|()| cli::output::check()) {
        let hint = hints::find(&failure).map(hints::line);
        hints::add(failure, hint.as_slice()).exit();
    }
}
