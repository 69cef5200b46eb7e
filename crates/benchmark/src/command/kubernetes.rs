//! `benchmark kubernetes` and `benchmark nodes`
//!
//! The cluster may hold real data. The command writes below a new random prefix, deletes its keys also after an error
//! or a signal, and stops before the database reaches its quota.
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use cli::Kind;
use cli::flag::{Flag, default, flag};
use proto::etcdserverpb::{DeleteRangeRequest, DeleteRangeResponse, RangeRequest, RangeResponse};
use signal_hook::consts::{SIGINT, SIGTERM};

use super::job::Job;
use super::recorder::{Recorder, Section};
use super::{Command, KEY_SPACE_SIZE, Run, reject, servers};
use crate::Result;
use crate::kubernetes::{Objects, Observer, Operation, Release, Schedule, Workload};
use crate::nodes::{Model, Nodes};
use crate::periodic::run_with_periodic;
use crate::request;
use crate::wire::Target;

pub static COMMAND: Command = Command {
    usage: "kubernetes",
    about: "Measures the writes, watches and lists of Kubernetes' API servers",
    flags: &[
        COMPACT_INTERVAL,
        DB_SIZE_MAX,
        DURATION,
        default("5000", KEY_SPACE_SIZE),
        flag("list-interval", Kind::Duration, "1s", "interval of lists (0 is never)"),
        PREFIX,
        PREV_KV,
        flag("rate", Kind::Int, "200", "writes per second (0 is the highest sustainable rate)"),
        flag("val-size-max", Kind::Int, "5000", "maximum length of a value in bytes"),
        flag("val-size-min", Kind::Int, "1000", "minimum length of a value in bytes"),
    ],
    run: Some(Run::Load(run)),
    ..Command::DEFAULTS
};

pub static NODES: Command = Command {
    usage: "nodes",
    about: "Measures the load of a Kubernetes cluster with a given number of nodes",
    flags: &[
        COMPACT_INTERVAL,
        DB_SIZE_MAX,
        DURATION,
        flag("event-ttl", Kind::Duration, "1h1m0s", "time for which Kubernetes keeps an event"),
        flag("nodes", Kind::Int, "5000", "number of nodes, from which all rates follow"),
        PREFIX,
        PREV_KV,
        flag("size-percent", Kind::Int, "100", "size of pods (6 kB), nodes (8 kB) and events (700 bytes)"),
        flag("stock-percent", Kind::Int, "5", "share of the cluster's pods, nodes and events to store first"),
    ],
    run: Some(Run::Load(run_nodes)),
    ..Command::DEFAULTS
};

const COMPACT_INTERVAL: Flag = flag(
    "compact-interval",
    Kind::Duration,
    "",
    "interval of compactions, which affect all keys of the cluster (0 is never)",
);
const DB_SIZE_MAX: Flag =
    flag("db-size-max", Kind::Int, "0", "stop if a database exceeds this many bytes (0 is 3/4 of its quota)");
const DURATION: Flag = flag("duration", Kind::Duration, "30s", "duration of the load");
const PREFIX: Flag =
    flag("prefix", Kind::Text, "/benchmark/", "start of all keys; a random name for the run follows it");
const PREV_KV: Flag = flag(
    "prev-kv",
    Kind::Bool,
    "false",
    "watch with previous values and read objects from etcd, as before Kubernetes 1.38",
);

/// The largest request size that etcd recommends.
const VALUE_BYTES_MAX: usize = 10 << 20;
/// Assumed for servers that do not report their quota.
const DEFAULT_QUOTA_BYTES: i64 = 2 << 30;
const SIZE_CHECK_INTERVAL: Duration = Duration::from_secs(1);

fn run(job: &Job<'_>) -> Result<Vec<Section>> {
    reject(job.flags, &["clients", "conns"], "with one connection to each endpoint")?;
    // Taken as 0, a negative rate would be the highest one.
    if job.flags.int("rate") < 0 || job.flags.duration("duration").is_zero() {
        return Err("expected positive --duration, and --rate of 0 or more".into());
    }
    let prefix = random_prefix(job);
    let objects = objects(job, &prefix)?;
    run_guarded(job, &prefix, |must_stop| measure(job, objects, must_stop))
}

fn run_nodes(job: &Job<'_>) -> Result<Vec<Section>> {
    reject(job.flags, &["clients", "conns"], "with one connection to each endpoint for each kind of object")?;
    let within = |name, min: i64, max: i64| match job.flags.int(name) {
        value if (min..=max).contains(&value) => Ok(value as usize),
        value => Err(format!("expected --{name} from {min} to {max}, got ({value})")),
    };
    let [duration, event_ttl, compaction_interval] =
        ["duration", "event-ttl", "compact-interval"].map(|name| job.flags.duration(name));
    if duration.is_zero() || event_ttl < Duration::from_secs(5) {
        return Err("expected positive --duration, and --event-ttl of 5s or more".into());
    }

    let prefix = random_prefix(job);
    let mut nodes = Nodes::new(Model {
        prefix: prefix.clone(),
        nodes: within("nodes", 1, 10_000_000)?,
        size_percent: within("size-percent", 1, 10_000)?,
        stock_percent: within("stock-percent", 1, 1000)?,
        event_ttl,
        release: release(job),
    });

    run_guarded(job, &prefix, |must_stop| {
        let measured = nodes.fill(&job.targets[0], &Recorders::new(must_stop)).and_then(|()| {
            let progress = terminal::progress::spinner("nodes");
            let mut recorders =
                Recorders { lists: Recorder::new("kubernetes-get"), ..Recorders::new(must_stop) };
            let ended = nodes.run(&job.targets, duration, compaction_interval, &mut recorders);
            drop(progress);
            let sections = vec![
                Section::new("\nNode lease renewals summary:\n", recorders.renewals.finish()),
                Section::new("\nOther writes summary:\n", recorders.writes.finish()),
                Section::new("\nGet summary:\n", recorders.lists.finish()),
                Section::new("\nWatch events summary:\n", recorders.events.finish()),
            ];
            // The figures are a result even if the cluster could not keep up with the load.
            if ended.is_err() {
                super::print(job.flags, &sections)?;
            }
            ended.map(|()| sections)
        });
        // Otherwise the events are deleted with the prefix, and their leases expire.
        let _ = nodes.revoke_leases(&job.targets[0]);
        measured
    })
}

fn release(job: &Job<'_>) -> Release {
    if job.flags.is_on("prev-kv") { Release::Earlier } else { Release::Current }
}

fn random_prefix(job: &Job<'_>) -> String {
    format!("{}{:016x}/", job.flags.text("prefix"), fastrand::u64(..))
}

/// Runs a load that must end when its argument is set, and then deletes its keys.
fn run_guarded(
    job: &Job<'_>,
    prefix: &str,
    load: impl FnOnce(&AtomicBool) -> Result<Vec<Section>>,
) -> Result<Vec<Section>> {
    let targets = &job.targets;
    let bytes_max = job.flags.int("db-size-max");
    check_sizes(targets, bytes_max)?;
    let must_stop = Arc::new(AtomicBool::new(false));
    for signal in [SIGINT, SIGTERM] {
        // A second signal ends the process at once.
        signal_hook::flag::register_conditional_default(signal, must_stop.clone())?;
        signal_hook::flag::register(signal, must_stop.clone())?;
    }
    cli::signals::take_over();

    let sections = run_with_periodic(
        SIZE_CHECK_INTERVAL,
        || check_sizes(targets, bytes_max).inspect_err(|_| must_stop.store(true, Ordering::Relaxed)),
        || load(&must_stop),
    );

    match (sections, delete_keys(targets, prefix)) {
        (Err(load), Err(deletion)) => Err(format!("{load}\n{deletion}").into()),
        (sections, deleted) => deleted.and(sections),
    }
}

fn objects(job: &Job<'_>, prefix: &str) -> Result<Objects> {
    let keys = job.flags.int("key-space-size");
    if keys <= 0 {
        return Err(format!("expected positive --key-space-size, got ({keys})").into());
    }
    let min = job.count("val-size-min") as usize;
    let max = job.count("val-size-max") as usize;
    let lowest = Objects::VALUE_BYTES_MIN;
    if ![lowest, min, max, VALUE_BYTES_MAX].is_sorted() {
        return Err(
            format!("expected {lowest} <= --val-size-min <= --val-size-max <= {VALUE_BYTES_MAX}").into()
        );
    }
    Ok(Objects::new(prefix, keys as usize, min..=max))
}

fn measure(job: &Job<'_>, objects: Objects, must_stop: &AtomicBool) -> Result<Vec<Section>> {
    let schedule = Schedule {
        writes_per_second: job.count("rate"),
        duration: job.flags.duration("duration"),
        list_interval: job.flags.duration("list-interval"),
        compaction_interval: job.flags.duration("compact-interval"),
    };
    let _progress = terminal::progress::spinner("kubernetes");
    let mut workload = Workload::start(&job.targets, objects, release(job), &Recorders::new(must_stop))?;
    let mut recorders = Recorders::new(must_stop);
    workload.run(schedule, &mut recorders)?;
    let mut sections = vec![
        Section::new("\nWrite summary:\n", recorders.writes.finish()),
        Section::new("\nWatch events summary:\n", recorders.events.finish()),
    ];
    if !schedule.list_interval.is_zero() {
        sections.push(Section::new("\nList summary:\n", recorders.lists.finish()));
    }
    Ok(sections)
}

/// Fails if a database is larger than `bytes_max`, or with 0 if it is near its quota.
fn check_sizes(targets: &[Target], bytes_max: i64) -> Result<()> {
    for target in targets {
        let status = servers::status(target)?;
        let quota = if status.db_size_quota > 0 { status.db_size_quota } else { DEFAULT_QUOTA_BYTES };
        let limit = if bytes_max > 0 { bytes_max } else { quota / 4 * 3 };
        if status.db_size > limit {
            let address = &target.address;
            let limit = golang::size(limit as u64);
            return Err(format!(
                "the database of {address} is larger than {limit} (--db-size-max); compact and \
                 defragment it, and then add --compact-interval or raise its --quota-backend-bytes"
            )
            .into());
        }
    }
    Ok(())
}

/// Deletes the keys through the first server that is able to.
fn delete_keys(targets: &[Target], prefix: &str) -> Result<()> {
    let mut failure = "no endpoints".into();
    for target in targets {
        match delete_pages(target, prefix) {
            Ok(()) => return Ok(()),
            Err(error) => failure = error,
        }
    }
    Err(format!("cannot delete the keys with the prefix {prefix}: {failure}").into())
}

/// Deletes the keys page by page. One deletion of millions of keys would stall the other clients of the cluster.
fn delete_pages(target: &Target, prefix: &str) -> Result<()> {
    const PAGE_KEYS: i64 = 10_000;
    let (key, range_end) = client::range::prefix(prefix.as_bytes());
    let mut rest =
        RangeRequest { key, range_end, limit: PAGE_KEYS, keys_only: true, ..RangeRequest::default() };
    loop {
        let mut page: RangeResponse = servers::call(target, request::RANGE, &rest)?;
        let range_end = page.kvs.pop().filter(|_| page.more).map_or(rest.range_end.clone(), |last| last.key);
        let key = std::mem::replace(&mut rest.key, range_end.clone());
        let range = DeleteRangeRequest { key, range_end, prev_kv: false };
        servers::call::<DeleteRangeResponse>(target, request::DELETE_RANGE, &range)?;
        if !page.more {
            return Ok(());
        }
    }
}

struct Recorders<'a> {
    writes: Recorder,
    events: Recorder,
    lists: Recorder,
    renewals: Recorder,
    must_stop: &'a AtomicBool,
}

impl Recorders<'_> {
    fn new(must_stop: &AtomicBool) -> Recorders<'_> {
        let [writes, events, lists] =
            ["kubernetes-write", "kubernetes-watch", "kubernetes-list"].map(Recorder::new);
        Recorders { writes, events, lists, renewals: Recorder::new("kubernetes-renewal"), must_stop }
    }
}

impl Observer for Recorders<'_> {
    fn record(&mut self, operation: Operation, started: Instant, result: std::result::Result<(), String>) {
        match operation {
            Operation::Write => self.writes.record(started, result),
            Operation::Event => self.events.record(started, result),
            Operation::Renewal => self.renewals.record(started, result),
            Operation::List => self.lists.record(started, result),
        }
    }

    fn check(&self) -> Result<()> {
        if self.must_stop.load(Ordering::Relaxed) { Err("the load was stopped early".into()) } else { Ok(()) }
    }
}
