//! The Kubernetes workload on three members with TLS.
use std::collections::HashMap;
use std::ops::RangeInclusive;
use std::time::{Duration, Instant};

use benchmark::kubernetes::{Objects, Observer, Operation, Release, Schedule, Workload};
use benchmark::load::{Failures, histogram, own_cpu};
use benchmark::nodes::{Model, Nodes};
use benchmark::report::Figure;
use benchmark::wire::Target;
use hdrhistogram::Histogram;

use super::{CPU_MICROS, DEFERRED_WORK_TIME, Env, mebibytes, micros, quantile_ms};
use crate::Result;
use crate::member::Member;

const KEYS: usize = 5_000;
const VALUE_BYTES: RangeInclusive<usize> = 1_000..=5_000;
const SECONDS: u64 = 30;
const COMPACTIONS: u32 = 3;

/// Runs the workload at a fixed rate, or with 0 at the highest rate.
pub fn at_rate(env: &mut Env<'_>, writes_per_second: u64) -> Result<Vec<Figure>> {
    let duration = Duration::from_secs(env.options.scaled(SECONDS));
    let list_interval = Duration::from_secs(1);
    let compaction_interval = duration / COMPACTIONS;
    let schedule = Schedule { writes_per_second, duration, list_interval, compaction_interval };
    let targets: Vec<Target> = env.members().map(|member| member.port.into()).collect();

    let mut warm_up = Latencies::new()?;
    let mut latencies = Latencies::new()?;
    let objects = Objects::new("/registry/", KEYS, VALUE_BYTES);
    let mut workload = Workload::start(&targets, objects, Release::Current, &warm_up)?;
    workload.run(Schedule { duration: duration / 10, ..schedule }, &mut warm_up)?;
    std::thread::sleep(DEFERRED_WORK_TIME);

    let switches_before = context_switches(env)?;
    let cost_before = env.cost()?;
    let own_cpu_before = own_cpu()?;
    let start = Instant::now();
    workload.run(schedule, &mut latencies)?;
    let elapsed = start.elapsed();
    std::thread::sleep(DEFERRED_WORK_TIME);

    let cost = env.cost()? - cost_before;
    let own_cpu = own_cpu()? - own_cpu_before;
    let since_start =
        |(thread, count): (u32, u64)| count.saturating_sub(*switches_before.get(&thread).unwrap_or(&0));
    let switches: u64 = context_switches(env)?.into_iter().map(since_start).sum();

    env.failures.merge(warm_up.failures);
    env.failures.merge(latencies.failures);
    let writes = latencies.writes.len() as f64;
    Ok(vec![
        Figure::less(CPU_MICROS, micros(cost.cpu) / writes),
        Figure::more("writes per second", writes / elapsed.as_secs_f64()),
        Figure::less("write, p50, ms", quantile_ms(&latencies.writes, 0.5)),
        Figure::less("write, p99, ms", quantile_ms(&latencies.writes, 0.99)),
        Figure::less("until the event, p50, ms", quantile_ms(&latencies.events, 0.5)),
        Figure::less("until the event, p99, ms", quantile_ms(&latencies.events, 0.99)),
        Figure::less("list, p50, ms", quantile_ms(&latencies.lists, 0.5)),
        Figure::less("context switches per write", switches as f64 / writes),
        Figure::less("resident after, largest member, MiB", largest_mib(env, Member::resident_bytes)?),
        Figure::less("anonymous after, largest member, MiB", largest_mib(env, Member::anonymous_bytes)?),
        Figure::neither("client CPU, µs per operation", micros(own_cpu) / writes),
    ])
}

/// Runs the load of `count` nodes. Failed requests are a figure, because a server may be too slow for the rate.
pub fn nodes(env: &mut Env<'_>, count: usize, size_percent: usize) -> Result<Vec<Figure>> {
    let duration = Duration::from_secs(env.options.scaled(SECONDS));
    let targets: Vec<Target> = env.members().map(|member| member.port.into()).collect();
    let event_ttl = Duration::from_secs(3660);
    let model = Model {
        prefix: "/registry/".into(),
        nodes: count,
        size_percent,
        stock_percent: 5,
        event_ttl,
        release: Release::Current,
    };
    let mut nodes = Nodes::new(model);
    let mut latencies = Latencies::new()?;
    nodes.fill(&targets[0], &latencies)?;
    std::thread::sleep(DEFERRED_WORK_TIME);

    let cost_before = env.cost()?;
    nodes.run(&targets, duration, duration / COMPACTIONS, &mut latencies)?;
    let writes = (latencies.writes.len() + latencies.renewals.len()) as f64;
    Ok(vec![
        Figure::less(CPU_MICROS, micros((env.cost()? - cost_before).cpu) / writes),
        Figure::neither("failed requests", latencies.failures.count as f64),
        Figure::less("renewal, p99, ms", quantile_ms(&latencies.renewals, 0.99)),
        Figure::less("get, p99, ms", quantile_ms(&latencies.lists, 0.99)),
        Figure::less("until the event, p99, ms", quantile_ms(&latencies.events, 0.99)),
        Figure::less("anonymous after, largest member, MiB", largest_mib(env, Member::anonymous_bytes)?),
    ])
}

/// Returns the context switches of all members by thread.
fn context_switches(env: &Env<'_>) -> Result<HashMap<u32, u64>> {
    let members = env.members().map(Member::context_switches).collect::<Result<Vec<_>>>()?;
    Ok(members.into_iter().flatten().collect())
}

pub fn largest_mib(env: &Env<'_>, bytes: fn(&Member) -> Result<u64>) -> Result<f64> {
    env.members().try_fold(0.0, |largest, member| Ok(mebibytes(bytes(member)?).max(largest)))
}

struct Latencies {
    writes: Histogram<u64>,
    events: Histogram<u64>,
    lists: Histogram<u64>,
    renewals: Histogram<u64>,
    failures: Failures,
}

impl Latencies {
    fn new() -> Result<Latencies> {
        Ok(Latencies {
            writes: histogram()?,
            events: histogram()?,
            lists: histogram()?,
            renewals: histogram()?,
            failures: Failures::default(),
        })
    }
}

impl Observer for Latencies {
    fn record(&mut self, operation: Operation, started: Instant, result: std::result::Result<(), String>) {
        let latency = match operation {
            Operation::Write => &mut self.writes,
            Operation::Event => &mut self.events,
            Operation::Renewal => &mut self.renewals,
            Operation::List => &mut self.lists,
        };
        match result {
            Ok(()) => latency.saturating_record(started.elapsed().as_nanos() as u64),
            Err(error) => self.failures.add(error),
        }
    }
}
