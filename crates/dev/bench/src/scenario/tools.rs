//! Single runs of the `etcdctl` in the directory of the server, with a client certificate.
use std::process::Command;
use std::time::{Duration, Instant};

use benchmark::load::histogram;
use benchmark::report::Figure;

use super::{Env, micros, quantile_ms};
use crate::{Result, certificates};

const RUNS: u64 = 100;
/// The unit of times in `/proc`.
const TICK: Duration = Duration::from_millis(10);

/// Arguments, and the names of their figures.
const COMMANDS: [(&[&str], &str, &str); 2] = [
    (&["put", "a", "b"], "etcdctl put, CPU, ms", "etcdctl put, p50, ms"),
    (&["get", "a"], "etcdctl get, CPU, ms", "etcdctl get, p50, ms"),
];

pub fn tools(env: &mut Env<'_>) -> Result<Vec<Figure>> {
    let etcdctl = env.member.program.binary.with_file_name("etcdctl");
    let runs = env.options.scaled(RUNS);
    let mut figures = Vec::new();
    for (args, cpu_name, time_name) in COMMANDS {
        let mut command = Command::new(&etcdctl);
        command.env_clear().arg(format!("--endpoints=https://127.0.0.1:{}", env.member.port));
        command.args(certificates::tool_flags()).args(args);
        // The first run loads the program into the page cache.
        run(&mut command)?;
        let mut latency = histogram()?;
        let before = children_cpu()?;
        for _ in 0..runs {
            latency.saturating_record(run(&mut command)?.as_nanos() as u64);
        }
        figures.push(Figure::less(cpu_name, micros(children_cpu()? - before) / 1e3 / runs as f64));
        figures.push(Figure::less(time_name, quantile_ms(&latency, 0.5)));
    }
    Ok(figures)
}

fn run(command: &mut Command) -> Result<Duration> {
    let start = Instant::now();
    let output = command.output().map_err(|error| {
        format!("{}: {error}; put etcdctl into the directory of etcd", command.get_program().display())
    })?;
    if !output.status.success() {
        return Err(format!("etcdctl: {}", String::from_utf8_lossy(&output.stderr)).into());
    }
    Ok(start.elapsed())
}

/// Returns the CPU time of all child processes that have ended: the fields `cutime` and `cstime`.
fn children_cpu() -> Result<Duration> {
    let stat = std::fs::read_to_string("/proc/self/stat")?;
    let (_, fields) = stat.rsplit_once(')').ok_or("/proc/self/stat has an unknown format")?;
    fields.split_whitespace().skip(13).take(2).map(|ticks| Ok(TICK * ticks.parse::<u32>()?)).sum()
}
