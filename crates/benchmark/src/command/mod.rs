//! The program `benchmark`. Commands, flags, reports and exit codes are those of etcd's tool of the same name.
//!
//! Each command has a file, which defines its flags and its load. [`job`] connects to the servers, [`recorder`] times
//! the operations, and [`summary`] formats the report. `--compare` and `--report` are additions.
mod compare;
mod help;
mod job;
mod keys;
mod kubernetes;
mod lease_keepalive;
mod mvcc;
mod page;
mod perfdash;
mod put;
mod range;
mod recorder;
mod series;
mod servers;
mod stm;
mod summary;
mod txn_mixed;
mod txn_put;
mod watch;
mod watch_get;
mod watch_latency;

use std::fs::File;
use std::path::Path;
use std::process::ExitCode;

use bytes::Bytes;
use cli::flag::{Flag, flag};
use cli::{Flags, Kind, Parsed};

use crate::Result;
use crate::run_info::RunInfo;
use job::Job;
use recorder::Section;

/// Exit code for an invalid command line.
const EXIT_USAGE: u8 = 255;

/// What a command does.
#[derive(Clone, Copy)]
enum Run {
    /// Runs a load and returns what was measured.
    Load(fn(&Job<'_>) -> Result<Vec<Section>>),
    /// Runs a command that needs no server, such as `help` or `mvcc put`.
    Other(fn(&Flags, &[Bytes]) -> Result<()>),
}

type Command = cli::Command<Run>;

/// Flags that several commands share. Some commands change the default.
const KEY_SIZE: Flag = flag("key-size", Kind::Int, "8", "length of a key in bytes");
const VAL_SIZE: Flag = flag("val-size", Kind::Int, "8", "length of a value in bytes");
const KEY_SPACE_SIZE: Flag = flag("key-space-size", Kind::Int, "1", "number of different keys");
const RATE: Flag = flag("rate", Kind::Int, "0", "maximum number of operations per second (0 is no limit)");
const TOTAL: Flag = flag("total", Kind::Int, "10000", "total number of operations");
const TXN_OPS: Flag = flag("txn-ops", Kind::Int, "1", "number of puts per transaction");
const PUT_RATE: Flag = flag("put-rate", Kind::Int, "0", "maximum number of puts per second (0 is no limit)");
const PUT_TOTAL: Flag = flag("put-total", Kind::Int, "1000", "number of puts");
const STREAMS: Flag = flag("streams", Kind::Int, "10", "number of watch streams");
const SEQUENTIAL_KEYS: Flag =
    flag("sequential-keys", Kind::Bool, "false", "use the keys in order instead of random ones");
const CONSISTENCY: Flag = cli::flag::values(
    &["l", "s"],
    flag("consistency", Kind::Text, "l", "linearizable (l) or serializable (s)"),
);

static ROOT: Command = Command {
    usage: "benchmark",
    about: "Measures the performance of etcd servers",
    shared: &[
        flag(
            "auto-sync-interval",
            Kind::Duration,
            "",
            "if not 0, connect to all voting members of the cluster instead of --endpoints",
        ),
        flag("cacert", Kind::Text, "", "CA bundle to check server certificates with"),
        flag("cert", Kind::Text, "", "client certificate file for TLS"),
        flag("clients", Kind::Uint, "1", "number of clients, each with one request at a time"),
        flag(
            "compare",
            Kind::List,
            "",
            "run the load on several servers in turn, each given as NAME=ENDPOINT[,ENDPOINT...]",
        ),
        flag("conns", Kind::Uint, "1", "number of connections to each endpoint, shared by the clients"),
        flag("dial-timeout", Kind::Duration, "", "maximum time to connect (0 is no limit)"),
        flag("endpoints", Kind::List, "127.0.0.1:2379", "gRPC endpoints"),
        flag(
            "insecure-skip-tls-verify",
            Kind::Bool,
            "false",
            "do not check server certificates (for tests only)",
        ),
        flag("key", Kind::Text, "", "client key file for TLS"),
        flag("precise", Kind::Bool, "false", "print all digits of the numbers"),
        flag("report", Kind::Text, "", "write the results with plots to this HTML file"),
        flag("report-perfdash", Kind::Bool, "false", "also write a report in the format of perfdash"),
        flag("rounds", Kind::Uint, "3", "with --compare: how many times the load runs on each server"),
        flag("sample", Kind::Bool, "false", "also print latency and throughput of each second"),
        flag("target-leader", Kind::Bool, "false", "only connect to the leader"),
        flag("user", Kind::Text, "", "name[:password] of a user (prompts for a missing password)"),
    ],
    subcommands: &[
        &help::COMPLETION,
        &help::COMMAND,
        &kubernetes::COMMAND,
        &kubernetes::NODES,
        &lease_keepalive::COMMAND,
        &mvcc::COMMAND,
        &put::COMMAND,
        &range::COMMAND,
        &stm::COMMAND,
        &txn_mixed::COMMAND,
        &txn_put::COMMAND,
        &watch::COMMAND,
        &watch_get::COMMAND,
        &watch_latency::COMMAND,
    ],
    ..Command::DEFAULTS
};

/// Runs the program with its command line.
pub fn main() -> ExitCode {
    cli::init();
    let args: Vec<Bytes> = std::env::args_os().skip(1).map(|arg| arg.into_encoded_bytes().into()).collect();
    let result = match cli::parse(&ROOT, &args) {
        Ok(Parsed::Run(Run::Load(load), flags, rest)) => measure(load, &flags, &rest, &args),
        Ok(Parsed::Run(Run::Other(run), flags, rest)) => run(&flags, &rest),
        Ok(Parsed::Words(list)) => {
            print!("{list}");
            Ok(())
        }
        Ok(Parsed::Help(path)) => {
            print!("{}", help::page(&path));
            Ok(())
        }
        Err(misuse) => {
            // etcd's tool prints such errors twice.
            eprintln!("Error: {}\n{}\n{}", misuse.invalid, misuse.hint, misuse.invalid);
            return EXIT_USAGE.into();
        }
    };
    match result {
        Ok(()) => cli::output::exit_status(0).into(),
        Err(error) => {
            eprintln!("{error}");
            ExitCode::FAILURE
        }
    }
}

/// Runs a load on the servers and reports what was measured.
fn measure(
    load: fn(&Job<'_>) -> Result<Vec<Section>>,
    flags: &Flags,
    args: &[Bytes],
    line: &[Bytes],
) -> Result<()> {
    let page = Some(flags.text("report")).filter(|path| !path.is_empty());
    let page = page.map(|path| (path, RunInfo::now(Path::new("."))));
    if let Some((path, _)) = &page {
        // A wrong path is reported before the load runs.
        File::options().create(true).append(true).open(path).map_err(|error| format!("{path}: {error}"))?;
    }

    let is_comparison = flags.changed("compare");
    let runs = if is_comparison {
        reject(flags, &["endpoints", "precise", "report-perfdash", "sample"], "with --compare")?;
        compare::run(load, flags, args)?
    } else {
        let targets = servers::targets(flags, &flags.list("endpoints"))?;
        let sections = load(&Job { flags, args, targets })?;
        vec![compare::Run { server: flags.text("endpoints").to_owned(), sections }]
    };

    // The page comes first, because printing ends the process if stdout is a closed pipe.
    let written = page.map_or(Ok(()), |(path, info)| page::write(path.as_ref(), &info, line, &runs));
    if is_comparison {
        print!("{}", compare::report(&runs).table());
    } else {
        for run in &runs {
            print(flags, &run.sections)?;
        }
    }
    written
}

/// Rejects flags that would have no effect in this `case`.
fn reject(flags: &Flags, names: &[&str], case: &str) -> Result<()> {
    match names.iter().find(|name| flags.changed(name)) {
        Some(name) => Err(format!("--{name} has no effect {case}; remove it").into()),
        None => Ok(()),
    }
}

fn print(flags: &Flags, sections: &[Section]) -> Result<()> {
    for Section { before, measurement, after } in sections {
        if flags.is_on("report-perfdash") {
            perfdash::write(measurement)?;
        }
        let report = summary::report(measurement, flags.is_on("precise"), flags.is_on("sample"));
        print!("{before}{report}{after}");
    }
    Ok(())
}
