//! `/debug/pprof/`: CPU profiles in the format that `go tool pprof` reads (docs/monitoring.md).
//!
//! The crate `pprof` takes samples in the handler of SIGPROF. Its unwinder `framehop` checks each address before it
//! reads it, so that wrong unwind tables of assembly code only shorten a stack.
//!
//! The profiler keeps about 20 MB after the first profile. On aarch64, `pprof` begins each stack at the return address,
//! so the innermost function may be missing.

use std::collections::HashMap;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, UNIX_EPOCH};

use crate::gzip;
use crate::http1::InputEnd;
use crate::page::{text_response, typed_response, unescape};
use crate::response_body::Body;
use http::{HeaderValue, Response, StatusCode, header};
use pprof::{ProfilerGuard, Report};
use prost::Message;
use tokio::sync::{Mutex, oneshot};

/// Beginning of all paths.
pub const PREFIX: &str = "/debug/pprof/";
/// Samples per second of CPU time, as in Go.
const FREQUENCY: i32 = 100;
const SECONDS_DEFAULT: i64 = 30;
/// Maximum duration of a profile. It limits the number of samples.
const SECONDS_MAX: i64 = 300;
/// Stack size of the profiler's thread. `pprof` reads its samples with a recursion that is 4,096 levels deep.
const STACK_BYTES: usize = 16 << 20;
const IN_USE: &str = "cpu profiling already in use";

const INDEX: &str = r#"<html>
<head><title>/debug/pprof/</title></head>
<body>
<p>/debug/pprof/</p>
<ul>
<li><a href="cmdline">cmdline</a>: the command line of this process, without secrets</li>
<li><a href="profile">profile</a>: a CPU profile for <code>go tool pprof</code>; the parameter <code>seconds</code> sets its duration</li>
</ul>
</body>
</html>
"#;

/// Locked while a profile is recorded.
static RECORDING: Mutex<()> = Mutex::const_new(());

/// Handles a request for the page `name` below [`PREFIX`]. `command_line` must not contain secrets.
pub async fn page(name: &str, query: &str, command_line: &[String], input_end: InputEnd) -> Response<Body> {
    let mut response = match name {
        "" => typed_response(StatusCode::OK, "text/html; charset=utf-8", INDEX),
        "cmdline" => text_response(StatusCode::OK, command_line.join("\0")),
        "profile" => profile(query, input_end).await,
        _ => error(StatusCode::NOT_FOUND, "Unknown profile"),
    };
    response.headers_mut().insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    response
}

/// Returns an error whose text `go tool pprof` shows.
fn error(status: StatusCode, text: &str) -> Response<Body> {
    let mut response = text_response(status, format!("{text}\n"));
    response.headers_mut().insert("x-go-pprof", HeaderValue::from_static("1"));
    response
}

async fn profile(query: &str, input_end: InputEnd) -> Response<Body> {
    let seconds = seconds(query);
    if seconds > SECONDS_MAX {
        return error(StatusCode::BAD_REQUEST, &format!("seconds must be at most {SECONDS_MAX}"));
    }

    match record_on_thread(Duration::from_secs(seconds.unsigned_abs()), input_end).await {
        Ok(profile) => {
            let mut response = typed_response(StatusCode::OK, "application/octet-stream", profile);
            let file = HeaderValue::from_static("attachment; filename=\"profile\"");
            response.headers_mut().insert(header::CONTENT_DISPOSITION, file);
            response
        }
        Err(reason) => failure(&reason),
    }
}

/// Returns the response for a profile that was not recorded.
pub fn failure(reason: &str) -> Response<Body> {
    error(StatusCode::INTERNAL_SERVER_ERROR, &format!("Could not enable CPU profiling: {reason}"))
}

/// Returns the parameter `seconds`. As in Go, anything but a positive integer means the default.
fn seconds(query: &str) -> i64 {
    let value = query.split('&').find_map(|pair| unescape(pair.strip_prefix("seconds=")?));
    value.and_then(|value| value.parse().ok()).filter(|seconds| *seconds > 0).unwrap_or(SECONDS_DEFAULT)
}

/// Returns a compressed profile. Sampling ends early if the future is dropped.
async fn record_on_thread(duration: Duration, input_end: InputEnd) -> Result<Vec<u8>, String> {
    let only_profile = RECORDING.try_lock().map_err(|_| IN_USE)?;
    let (_waiting, abandoned) = mpsc::channel();
    let (sender, result) = oneshot::channel();

    let run = move || {
        let report = record(duration, &abandoned).transpose();
        let profile = report.map(|report| report.map(|report| gzip::compress(&encode(&report))));
        // The parsed debug information is larger than all other memory of a small member.
        backtrace::clear_symbol_cache();
        drop(only_profile);
        if let Some(profile) = profile {
            // The client may have left.
            let _ = sender.send(profile);
        }
    };

    let thread = std::thread::Builder::new().name("profiler".into()).stack_size(STACK_BYTES);
    thread.spawn(run).map_err(|error| error.to_string())?;
    tokio::select! {
        result = result => result.map_err(|error| error.to_string())?.map_err(describe),
        () = input_end.wait() => Err("keep both sides of the connection open until the profile ends".into()),
    }
}

/// Takes samples, and looks up their functions. Returns `None` when the sender of `abandoned` is dropped.
fn record(duration: Duration, abandoned: &mpsc::Receiver<()>) -> pprof::Result<Option<Report>> {
    prepare_unwinder()?;
    let profiler = ProfilerGuard::new(FREQUENCY)?;
    match abandoned.recv_timeout(duration) {
        Err(RecvTimeoutError::Timeout) => profiler.report().build().map(Some),
        _ => Ok(None),
    }
}

/// Takes one sample on this thread. `pprof` loads the unwind tables during its first sample, inside the signal handler.
/// That allocates, which would corrupt the heap if the signal had interrupted the allocator.
fn prepare_unwinder() -> pprof::Result<()> {
    // `pprof` never recovers if it cannot create its temporary file at the first attempt.
    drop(pprof::Collector::<u8>::new()?);
    // At this frequency the interval is rounded to zero, so that the handler is installed without a timer.
    let profiler = ProfilerGuard::new(i32::MAX)?;
    signal_hook::low_level::raise(signal_hook::consts::SIGPROF)?;
    // The handler skips the sample if another user of `pprof` in this process holds its lock.
    match profiler.report().build_unresolved()?.data.is_empty() {
        true => Err(pprof::Error::Running),
        false => Ok(()),
    }
}

fn describe(error: pprof::Error) -> String {
    match error {
        pprof::Error::Running => {
            format!(
                "{IN_USE}; if no profile runs, an earlier one could not create its temporary file, and only a restart helps"
            )
        }
        pprof::Error::IoError(error) => {
            format!(
                "{error}; the profiler needs a writable directory for temporary files, which TMPDIR selects"
            )
        }
        other => other.to_string(),
    }
}

/// Encodes a report as a `Profile`. It has one location for each function, because `pprof` merges all samples with the
/// same functions, regardless of their lines.
fn encode(report: &Report) -> Vec<u8> {
    let mut strings = Strings::default();
    // The format requires the empty string at index 0.
    strings.index("");
    let period = 1_000_000_000 / i64::from(FREQUENCY);
    let mut value_type = |kind, unit| ValueType { kind: strings.index(kind), unit: strings.index(unit) };
    let count = value_type("samples", "count");
    let cpu = value_type("cpu", "nanoseconds");
    let nanos = |duration: Duration| i64::try_from(duration.as_nanos()).unwrap_or(0);

    let mut profile = Profile {
        sample_type: vec![count, cpu],
        mapping: vec![Mapping { id: 1, filename: strings.index("etcd"), has_functions: true }],
        time_nanos: report.timing.start_time.duration_since(UNIX_EPOCH).map_or(0, nanos),
        duration_nanos: nanos(report.timing.duration),
        period_type: Some(cpu),
        period,
        ..Profile::default()
    };

    let mut ids = HashMap::new();
    for (stack, &count) in &report.data {
        let locations = stack.frames.iter().flatten().map(|symbol| {
            let file = symbol.filename.as_ref().map(|file| file.to_string_lossy()).unwrap_or_default();
            let name = strings.index(&qualified(symbol.name(), &file));
            let filename = strings.index(&file);
            *ids.entry((name, filename)).or_insert_with(|| {
                let id = profile.function.len() as u64 + 1;
                profile.function.push(Function { id, name, filename });
                profile.location.push(Location { id, mapping_id: 1, line: vec![Line { function_id: id }] });
                id
            })
        });

        let location_id = locations.collect();
        let label = vec![Label { key: strings.index("thread"), text: strings.index(&stack.thread_name) }];
        profile.sample.push(Sample { location_id, value: vec![count as i64, count as i64 * period], label });
    }

    profile.string_table = strings.table;
    profile.encode_to_vec()
}

/// Returns a name that identifies a function. The line tables of a release build only have names like `poll<T>` or
/// `{closure#0}`, and `go tool pprof` adds up all functions with one name. Such a name gets the end of its file's path.
fn qualified(name: String, file: &str) -> String {
    let bare = name.split('<').next().unwrap_or_default();
    if bare.is_empty() || bare.contains("::") || !file.ends_with(".rs") {
        return name;
    }
    let module = file.rmatch_indices('/').nth(2).map_or(file, |(at, _)| &file[at + 1..]);
    format!("{module}:{bare}")
}

/// The table of strings, to which the other messages refer by index.
#[derive(Default)]
struct Strings {
    table: Vec<String>,
    indexes: HashMap<String, i64>,
}

impl Strings {
    fn index(&mut self, text: &str) -> i64 {
        *self.indexes.entry(text.to_owned()).or_insert_with(|| {
            self.table.push(text.to_owned());
            self.table.len() as i64 - 1
        })
    }
}

/// The parts of `profile.proto` (github.com/google/pprof) that a CPU profile needs.
#[derive(Message)]
struct Profile {
    #[prost(message, repeated, tag = "1")]
    sample_type: Vec<ValueType>,
    #[prost(message, repeated, tag = "2")]
    sample: Vec<Sample>,
    #[prost(message, repeated, tag = "3")]
    mapping: Vec<Mapping>,
    #[prost(message, repeated, tag = "4")]
    location: Vec<Location>,
    #[prost(message, repeated, tag = "5")]
    function: Vec<Function>,
    #[prost(string, repeated, tag = "6")]
    string_table: Vec<String>,
    #[prost(int64, tag = "9")]
    time_nanos: i64,
    #[prost(int64, tag = "10")]
    duration_nanos: i64,
    #[prost(message, optional, tag = "11")]
    period_type: Option<ValueType>,
    #[prost(int64, tag = "12")]
    period: i64,
}

#[derive(Clone, Copy, Message)]
struct ValueType {
    #[prost(int64, tag = "1")]
    kind: i64,
    #[prost(int64, tag = "2")]
    unit: i64,
}

#[derive(Message)]
struct Sample {
    /// The innermost function comes first.
    #[prost(uint64, repeated, tag = "1")]
    location_id: Vec<u64>,
    #[prost(int64, repeated, tag = "2")]
    value: Vec<i64>,
    #[prost(message, repeated, tag = "3")]
    label: Vec<Label>,
}

#[derive(Message)]
struct Label {
    #[prost(int64, tag = "1")]
    key: i64,
    #[prost(int64, tag = "2")]
    text: i64,
}

#[derive(Message)]
struct Mapping {
    #[prost(uint64, tag = "1")]
    id: u64,
    #[prost(int64, tag = "5")]
    filename: i64,
    #[prost(bool, tag = "7")]
    has_functions: bool,
}

#[derive(Message)]
struct Location {
    #[prost(uint64, tag = "1")]
    id: u64,
    #[prost(uint64, tag = "2")]
    mapping_id: u64,
    #[prost(message, repeated, tag = "4")]
    line: Vec<Line>,
}

#[derive(Message)]
struct Line {
    #[prost(uint64, tag = "1")]
    function_id: u64,
}

#[derive(Message)]
struct Function {
    #[prost(uint64, tag = "1")]
    id: u64,
    #[prost(int64, tag = "2")]
    name: i64,
    #[prost(int64, tag = "4")]
    filename: i64,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seconds_that_are_no_positive_integer_mean_the_default() {
        let queries =
            ["seconds=5", "debug=1&seconds=%35&seconds=6", "", "seconds=0", "seconds=-1", "seconds=1.5"];
        assert_eq!(queries.map(seconds), [5, 5, 30, 30, 30, 30]);
    }

    #[test]
    fn names_without_a_module_get_their_file() {
        let name = |name: &str| qualified(name.into(), "/balsa/crates/server/src/rpc/kv.rs");
        assert_eq!(name("{async_fn#0}"), "src/rpc/kv.rs:{async_fn#0}");
        assert_eq!(name("poll<server::rpc::Call>"), "src/rpc/kv.rs:poll");
        assert_eq!(name("server::rpc::kv::put"), "server::rpc::kv::put");
        assert_eq!(name("<T as Future>::poll"), "<T as Future>::poll");
        assert_eq!(qualified("mi_free".into(), "src/free.c"), "mi_free");
    }
}
