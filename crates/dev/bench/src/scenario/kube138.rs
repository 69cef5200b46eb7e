//! Loads from the storage code of Kubernetes 1.38, which `kubeclient/loads.go` describes.
use std::collections::{BTreeMap, HashMap};
use std::process::Command;
use std::time::Duration;

use benchmark::load::Failures;
use benchmark::report::Figure;

use super::cluster::find_leader;
use super::kubernetes::largest_mib;
use super::{CPU_MICROS, DEFERRED_WORK_TIME, Env, micros, settle};
use crate::kubeclient::{self, KubeClient, Report};
use crate::member::{Member, Thread};
use crate::{Result, reference};

pub const POD_BYTES: usize = 30_000;
pub const POD_WRITERS: usize = 32;
pub const WRITE_RATE: &str = "writes per second";

pub fn reads(env: &mut Env<'_>) -> Result<Vec<Figure>> {
    let load = Load { name: "reads", warm_up_ms: 500, duration_ms: 10_000, flags: Vec::new() };
    load.run(env)?.latencies(&["get", "list", "get at a newer revision"])
}

pub fn conflicts(env: &mut Env<'_>) -> Result<Vec<Figure>> {
    let load = Load { name: "conflicts", warm_up_ms: 500, duration_ms: 12_000, flags: Vec::new() };
    load.run(env)?.latencies(&[
        "update in conflict",
        "update in conflict after another kind's write",
        "delete in conflict",
        "delete in conflict after another kind's write",
    ])
}

pub fn kinds(env: &mut Env<'_>) -> Result<Vec<Figure>> {
    let load = Load { name: "kinds", warm_up_ms: 1_000, duration_ms: 8_000, flags: Vec::new() };
    let outcome = load.run(env)?;

    let gets = outcome.report.number("get", "count")?;
    let mut figures = vec![
        Figure::less(CPU_MICROS, micros(outcome.cpu) / gets),
        Figure::neither("gets per second", outcome.report.number("get", "per_second")?),
    ];
    figures.extend(outcome.latencies(&["get", "lease update"])?);
    Ok(figures)
}

pub fn pods(env: &mut Env<'_>) -> Result<Vec<Figure>> {
    let flags = vec![
        format!("--writers={POD_WRITERS}"),
        format!("--pod-bytes={POD_BYTES}"),
        "--compaction-interval=2s".to_owned(),
    ];
    // The database stops growing with the first compaction, which comes after two intervals.
    let outcome = Load { name: "pods", warm_up_ms: 4_000, duration_ms: 8_000, flags }.run(env)?;

    let writes = outcome.report.number("pod update", "count")?;
    let mut figures = vec![
        Figure::less(CPU_MICROS, micros(outcome.cpu) / writes),
        Figure::more(WRITE_RATE, outcome.report.number("pod update", "per_second")?),
    ];
    figures.extend(outcome.latencies(&["pod update"])?);
    figures.push(Figure::less(
        "anonymous after, largest member, MiB",
        largest_mib(env, Member::anonymous_bytes)?,
    ));

    if reference::is_balsa(&env.member.program.binary)? {
        for (thread, cpu) in outcome.leader_threads {
            let name = format!("leader's thread {thread}, µs per write");
            figures.push(Figure::less(name.leak(), micros(cpu) / writes));
        }
    }
    Ok(figures)
}

struct Load {
    name: &'static str,
    warm_up_ms: u64,
    duration_ms: u64,
    flags: Vec<String>,
}

struct Outcome {
    report: Report,
    /// The CPU time of all members.
    cpu: Duration,
    leader_threads: BTreeMap<String, Duration>,
}

impl Load {
    fn run(self, env: &mut Env<'_>) -> Result<Outcome> {
        let mut command = Command::new(kubeclient::build()?);
        command.args(self.flags).args([
            format!("--load={}", self.name),
            format!("--warm-up={}ms", env.options.scaled(self.warm_up_ms)),
            format!("--duration={}ms", env.options.scaled(self.duration_ms)),
        ]);
        // The build may have written its cache.
        settle(&env.options.dir, Duration::ZERO)?;
        find_leader(env)?;
        let term = env.member.status()?.raft_term;

        let client = KubeClient::start(command, env.members().map(|member| member.port))?;
        let cost_before = env.cost()?;
        let threads_before = env.member.threads()?;
        let report = client.finish()?;
        std::thread::sleep(DEFERRED_WORK_TIME);
        let cpu = (env.cost()? - cost_before).cpu;
        let leader_threads = busiest_by_family(&threads_before, &env.member.threads()?);

        if let Some((count, first)) = report.failures() {
            env.failures.merge(Failures { count, first: Some(first.to_owned()) });
        }
        if env.member.status()?.raft_term != term {
            return Err("the cluster held an election during the load; run it on a quieter machine".into());
        }
        Ok(Outcome { report, cpu, leader_threads })
    }
}

impl Outcome {
    fn latencies(&self, operations: &[&str]) -> Result<Vec<Figure>> {
        let mut figures = Vec::new();
        for operation in operations {
            for quantile in ["p50", "p99"] {
                let milliseconds = self.report.number(operation, &format!("{quantile}_ms"))?;
                figures.push(Figure::less(format!("{operation}, {quantile}, ms").leak(), milliseconds));
            }
        }
        Ok(figures)
    }
}

/// Returns the CPU time between two samples for each name of a thread that has run. Threads with equal names, or with
/// names such as `client-0` and `client-1`, are a family, for which its busiest thread stands.
fn busiest_by_family(before: &[Thread], after: &[Thread]) -> BTreeMap<String, Duration> {
    let cpu_before: HashMap<u32, Duration> = before.iter().map(|thread| (thread.id, thread.cpu)).collect();
    let mut families = BTreeMap::<String, Duration>::new();
    for thread in after {
        let cpu = thread.cpu.saturating_sub(cpu_before.get(&thread.id).copied().unwrap_or_default());
        let family = match thread.name.rsplit_once('-') {
            Some((stem, number)) if number.parse::<u32>().is_ok() => format!("{stem}-N"),
            _ => thread.name.clone(),
        };
        let busiest = families.entry(family).or_default();
        *busiest = cpu.max(*busiest);
    }
    families.retain(|_, cpu| !cpu.is_zero());
    families
}

#[cfg(test)]
mod tests {
    use super::*;

    fn thread(id: u32, name: &str, seconds: u64) -> Thread {
        Thread { id, name: name.into(), cpu: Duration::from_secs(seconds) }
    }

    #[test]
    fn family_has_the_time_of_its_busiest_thread_since_the_first_sample() {
        let before = [thread(1, "client-0", 50), thread(2, "client-1", 1), thread(3, "idle", 7)];
        let after = [
            thread(1, "client-0", 52),
            thread(2, "client-1", 6),
            thread(3, "idle", 7),
            thread(4, "log-writer", 3),
        ];

        let expected = [("client-N", 5), ("log-writer", 3)];
        let expected = expected.map(|(name, seconds)| (name.to_owned(), Duration::from_secs(seconds)));
        assert_eq!(busiest_by_family(&before, &after), BTreeMap::from(expected));
    }
}
