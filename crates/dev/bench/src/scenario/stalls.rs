//! Latency of puts during maintenance, large reads and large deletes, and of another program that writes to the same
//! disk.
use std::fs::File;
use std::io::Write;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use benchmark::load::{LoadResult, histogram};
use benchmark::open_loop::OpenLoop;
use benchmark::report::Figure;
use benchmark::request;
use benchmark::wire::Client;
use fastrand::Rng;
use hdrhistogram::Histogram;
use prost::Message;
use proto::etcdserverpb::{CompactionRequest, DefragmentRequest, HashKvRequest, SnapshotRequest};

use super::{Env, big, large};
use crate::Result;

const PUTS_PER_SECOND: u32 = 500;
const VALUE_BYTES: usize = 256;
/// Pause between writes of the plain writer: short enough to notice stalls of the disk, long enough to cause none.
const WRITER_PAUSE: Duration = Duration::from_millis(10);
const WRITER_BYTES: usize = 512;
const WRITER_FILE_BYTES: usize = 16 << 20;

/// The fixed times of a measurement.
#[derive(Clone, Copy)]
pub struct Timing {
    /// Time for the server, and then for the disk, to finish earlier work.
    pub settle: Duration,
    pub duration_min: Duration,
}

impl Timing {
    /// Long enough for two thousand puts.
    pub const FULL: Timing = Timing { settle: Duration::from_secs(2), duration_min: Duration::from_secs(4) };
    pub const SHORT: Timing =
        Timing { settle: Duration::from_millis(200), duration_min: Duration::from_millis(400) };
}

/// The server to work on.
struct Target {
    port: u16,
    /// Current revision.
    revision: i64,
}

/// An operation that runs concurrently with the puts, and the names of its figures.
pub struct BackgroundOp {
    longest: &'static str,
    p999: &'static str,
    increase: &'static str,
    writer: &'static str,
    duration: &'static str,
    run: fn(&Target) -> Result<()>,
}

const IDLE: BackgroundOp = BackgroundOp {
    longest: "longest put without other work, ms",
    p999: "p99.9 without other work, ms",
    increase: "",
    writer: "p99.9 of a plain writer without other work, ms",
    duration: "",
    run: |_| {
        std::thread::sleep(Duration::from_secs(6));
        Ok(())
    },
};

const BACKGROUND_OPS: [BackgroundOp; 4] = [HASH, SNAPSHOT, COMPACTION, DEFRAGMENTATION];

pub const HASH: BackgroundOp = BackgroundOp {
    longest: "longest put during HashKV, ms",
    p999: "p99.9 during HashKV, ms",
    increase: "increase of p99.9 during HashKV, ms",
    writer: "p99.9 of a plain writer during HashKV, ms",
    duration: "HashKV duration, ms",
    run: |target| call(target, "/etcdserverpb.Maintenance/HashKV", &HashKvRequest::default()),
};

const SNAPSHOT: BackgroundOp = BackgroundOp {
    longest: "longest put during a snapshot, ms",
    p999: "p99.9 during a snapshot, ms",
    increase: "increase of p99.9 during a snapshot, ms",
    writer: "p99.9 of a plain writer during a snapshot, ms",
    duration: "snapshot duration, ms",
    run: |target| call(target, "/etcdserverpb.Maintenance/Snapshot", &SnapshotRequest {}),
};

pub const COMPACTION: BackgroundOp = BackgroundOp {
    longest: "longest put during a compaction, ms",
    p999: "p99.9 during a compaction, ms",
    increase: "increase of p99.9 during a compaction, ms",
    writer: "p99.9 of a plain writer during a compaction, ms",
    duration: "compaction duration, ms",
    // Wait until the records are deleted from the file.
    run: |target| {
        let compaction = CompactionRequest { revision: target.revision, physical: true };
        call(target, request::COMPACT, &compaction)
    },
};

pub const DEFRAGMENTATION: BackgroundOp = BackgroundOp {
    longest: "longest put during a defragmentation, ms",
    p999: "p99.9 during a defragmentation, ms",
    increase: "increase of p99.9 during a defragmentation, ms",
    writer: "p99.9 of a plain writer during a defragmentation, ms",
    duration: "defragmentation duration, ms",
    run: |target| call(target, "/etcdserverpb.Maintenance/Defragment", &DefragmentRequest {}),
};

fn call<M: Message>(target: &Target, method: &'static str, request: &M) -> Result<()> {
    Client::connect(target.port, 1, true)?.unary(method, request).map(drop)
}

pub fn stalls(env: &mut Env<'_>) -> Result<Vec<Figure>> {
    big::ensure_keys(env)?;
    let mut figures = Vec::new();
    let baseline = measure_during(env, &IDLE, Timing::FULL)?;
    for work in &BACKGROUND_OPS {
        let during = measure_during(env, work, Timing::FULL)?;
        let p999 = |latencies: &Latencies| millis(latencies.puts.latency.value_at_quantile(0.999));
        figures.extend(during.figures(work));
        figures.push(Figure::neither(work.increase, p999(&during) - p999(&baseline)));
        env.failures.merge(during.puts.failures);
    }
    figures.splice(0..0, baseline.figures(&IDLE));
    env.failures.merge(baseline.puts.failures);
    Ok(figures)
}

fn millis(nanoseconds: u64) -> f64 {
    nanoseconds as f64 / 1e6
}

/// Latencies of puts and of the plain writer during an operation.
pub struct Latencies {
    pub puts: LoadResult,
    pub writer: Histogram<u64>,
    pub took: Duration,
}

impl Latencies {
    pub fn figures(&self, work: &BackgroundOp) -> Vec<Figure> {
        let p999 = |latency: &Histogram<u64>| millis(latency.value_at_quantile(0.999));
        let mut figures = vec![
            Figure::less(work.longest, millis(self.puts.latency.max())),
            Figure::less(work.p999, p999(&self.puts.latency)),
            Figure::neither(work.writer, p999(&self.writer)),
        ];
        if !work.duration.is_empty() {
            figures.push(Figure::less(work.duration, self.took.as_secs_f64() * 1e3));
        }
        figures
    }
}

/// Waits until earlier work is finished, so that it does not affect the next measurement.
pub fn settle(dir: &Path, pause: Duration) -> Result<()> {
    std::thread::sleep(pause);
    let dir = File::open(dir)?;
    #[cfg(target_os = "linux")]
    nix::unistd::syncfs(&dir)?;
    #[cfg(not(target_os = "linux"))]
    dir.sync_all()?;
    std::thread::sleep(pause);
    Ok(())
}

pub fn measure_during(env: &Env<'_>, work: &BackgroundOp, timing: Timing) -> Result<Latencies> {
    let port = env.member.port;
    let keys = env.options.scale.keys;
    let mut random = Rng::with_seed(7);
    let value = request::value(VALUE_BYTES);
    let target = Target { port, revision: large::revision(env)? };
    let next = &mut |_, out: &mut Vec<u8>| request::put(big::KEYS.key(random.u64(..keys)), &value, out);
    put_during(env, timing, PUTS_PER_SECOND, next, || (work.run)(&target))
}

/// Sends puts at a fixed rate and runs the plain writer, while `work` runs on another thread.
pub fn put_during(
    env: &Env<'_>,
    timing: Timing,
    per_second: u32,
    next: &mut dyn FnMut(u64, &mut Vec<u8>),
    work: impl FnOnce() -> Result<()> + Send,
) -> Result<Latencies> {
    // Created first, because it is a large write.
    let file = writer_file(&env.options.dir)?;
    settle(&env.options.dir, timing.settle)?;

    let stop = AtomicBool::new(false);
    let start = Instant::now();
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| write(&file, &stop).map_err(|e| e.to_string()));
        let working = scope.spawn(move || work().map(|()| start.elapsed()).map_err(|e| e.to_string()));

        let open_loop = OpenLoop { method: request::PUT, per_second };
        let puts = open_loop.run(env.member.port, next, &mut |_| {
            !working.is_finished() || start.elapsed() < timing.duration_min
        });

        stop.store(true, Ordering::Release);
        let took = working.join().map_err(|_| "the maintaining thread failed")??;
        let writer = writer.join().map_err(|_| "the writing thread failed")??;
        Ok(Latencies { puts: puts?, writer, took })
    })
}

/// Creates a file with allocated space.
fn writer_file(dir: &Path) -> Result<File> {
    let mut file: File = tempfile::tempfile_in(dir)?;
    file.write_all(&vec![0; WRITER_FILE_BYTES])?;
    file.sync_all()?;
    Ok(file)
}

/// Repeatedly writes and syncs a few bytes, like a write-ahead log, and returns the latencies.
fn write(file: &File, stop: &AtomicBool) -> Result<Histogram<u64>> {
    let mut latency = histogram()?;
    let bytes = [7; WRITER_BYTES];
    while !stop.load(Ordering::Acquire) {
        let start = Instant::now();
        file.write_all_at(&bytes, latency.len() * WRITER_BYTES as u64 % WRITER_FILE_BYTES as u64)?;
        file.sync_data()?;
        latency.saturating_record(start.elapsed().as_nanos() as u64);
        std::thread::sleep(WRITER_PAUSE);
    }
    Ok(latency)
}
