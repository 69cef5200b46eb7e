//! The floor of a scenario: the cost of its messages and syncs alone, without TLS, HTTP/2, Raft or a database.
mod bulk;
mod log;
mod replica;

use std::time::{Duration, Instant};

use benchmark::load::histogram;
use benchmark::open_loop::until;
use benchmark::report::Figure;
use log::Log;
use replica::{Link, Message, Replica};

use crate::calm::await_calm_disk;
use crate::options::Options;
use crate::scenario::cluster::{LARGE_CLIENTS, LARGE_PUTS, LARGE_VALUE_BYTES, MEMBERS};
use crate::scenario::kube138::{POD_BYTES, POD_WRITERS, WRITE_RATE};
use crate::scenario::pods::{JOIN_GIGABYTES, JOIN_SECONDS};
use crate::scenario::{CPU_MICROS, micros, quantile_ms, settle};
use crate::{Result, device};

/// Measures the floor of a scenario, if it has one. The figures have the names of those of the scenario.
/// `of_balsa` has the figures of Balsa in the same round.
pub fn measure(scenario: &str, options: &Options, of_balsa: &[Figure]) -> Option<Result<Vec<Figure>>> {
    match scenario {
        "kubernetes-200" => Some(replicated_writes(options)),
        "quiet" => Some(quiet_puts(options)),
        "large-values" => Some(large_values(options)),
        "kube138-pods-3" => Some(large_pods(options, 3)),
        "kube138-pods-5" => Some(large_pods(options, 5)),
        "join-2g" | "pods-2g" | "pods-30g" => {
            let file = of_balsa.iter().find(|figure| figure.name == JOIN_GIGABYTES)?;
            Some(add_member(options, file.value))
        }
        _ => None,
    }
}

/// At best, one sync of the log covers a put of each client.
fn large_values(options: &Options) -> Result<Vec<Figure>> {
    let batches = options.scaled(LARGE_PUTS).div_ceil(LARGE_CLIENTS as u64);
    await_calm_disk(options)?;
    let took = bulk::replicate(&options.dir, MEMBERS, batches, LARGE_CLIENTS * LARGE_VALUE_BYTES)?;
    Ok(vec![Figure::less("duration, s", took.time.as_secs_f64())])
}

/// At best, one sync of the log covers a pod of each writer.
fn large_pods(options: &Options, members: usize) -> Result<Vec<Figure>> {
    let batches = options.scaled(100);
    await_calm_disk(options)?;
    let took = bulk::replicate(&options.dir, members, batches, POD_WRITERS * POD_BYTES)?;

    let writes = batches as f64 * POD_WRITERS as f64;
    Ok(vec![
        Figure::less(CPU_MICROS, micros(took.cpu) / writes),
        Figure::more(WRITE_RATE, writes / took.time.as_secs_f64()),
    ])
}

fn add_member(options: &Options, gigabytes: f64) -> Result<Vec<Figure>> {
    await_calm_disk(options)?;
    let took = bulk::send_snapshot(&options.dir, (gigabytes * 1e9) as u64)?;
    Ok(vec![Figure::less(JOIN_SECONDS, took.as_secs_f64())])
}

/// Yields `count` times at a fixed rate, each when it has come.
fn schedule(count: u64, per_second: u32) -> impl Iterator<Item = Instant> {
    let start = Instant::now();
    let times = (0..count as u32).map(move |nth| start + Duration::from_secs(1) * nth / per_second);
    times.inspect(|due| std::thread::sleep(until(*due)))
}

fn quiet_puts(options: &Options) -> Result<Vec<Figure>> {
    let puts = options.scaled(50);
    let mut log = Log::create(&options.dir, puts)?;
    settle(&options.dir, Duration::from_millis(500))?;
    device::per_put(&options.dir, || {
        schedule(puts, 10).try_for_each(|_| log.append())?;
        Ok(puts)
    })
}

/// Sends writes to three replicas in turn. The event of a write also serves as its response.
fn replicated_writes(options: &Options) -> Result<Vec<Figure>> {
    let writes = options.scaled(3_000);
    let (to_first, from_first) = Link::pair()?;
    let (to_second, from_second) = Link::pair()?;

    let mut clients = Vec::new();
    let mut threads = Vec::new();
    for peers in [vec![to_first, to_second], vec![from_first], vec![from_second]] {
        let (near, far) = Link::pair()?;
        let replica = Replica::new(far, peers, Log::create(&options.dir, writes)?);
        clients.push(near);
        threads.push(std::thread::spawn(move || replica.run()));
    }
    settle(&options.dir, Duration::ZERO)?;

    let mut latency = histogram()?;
    // Only one write is in progress, so it is timed from its real start. A stall would otherwise count many times.
    let sent = schedule(writes, 200).try_for_each(|_| {
        clients.rotate_left(1);
        let start = Instant::now();
        clients[0].send(Message::Propose)?;
        clients[0].receive()?;
        latency.saturating_record(start.elapsed().as_nanos() as u64);
        clients[1..].iter_mut().try_for_each(|client| client.receive().map(drop))
    });

    drop(clients);
    let mut cpu = Duration::ZERO;
    for thread in threads {
        cpu += thread.join().map_err(|_| "the thread of a replica failed")??;
    }
    sent?;

    Ok(vec![
        Figure::less(CPU_MICROS, micros(cpu) / writes as f64),
        Figure::less("write, p50, ms", quantile_ms(&latency, 0.5)),
    ])
}
