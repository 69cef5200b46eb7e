//! The log outputs of the program, in the format of Go's zap, which tools and operators of etcd expect.
//!
//! Call [`start`] once, then use the macros of the crate `logging`.
//!
//! Field names are etcd's; they are quoted because they contain dashes. A disabled level costs one atomic load. Before
//! `start`, lines are written to standard error as JSON. Timestamps are local. Never log passwords, tokens or values
//! of keys. Passwords in URLs and PINs in `pkcs11:` URIs are removed from every line.
//!
//! Each output has a bounded queue and a writer thread, so logging never blocks. Call [`flush`] before the process
//! exits.
mod queue;
mod sample;
mod sink;

use std::borrow::Cow;
use std::sync::atomic::{AtomicU8, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Instant, SystemTime};

pub use logging::{
    Format, Level, Line, Options, REMOVED, Value, error, info, line, warning, without_passwords,
};
use parking_lot::Mutex;

use queue::Queue;
use sample::Sampler;
use sink::Sink;

/// The open outputs.
struct Outputs {
    format: Format,
    queues: Vec<Queue>,
}

static LEVEL: AtomicU8 = AtomicU8::new(Level::Info as u8);
static OUTPUTS: OnceLock<Outputs> = OnceLock::new();
static SAMPLER: Sampler = Sampler::new();
/// Functions that flush other logs until a deadline.
static FLUSH_HOOKS: Mutex<Vec<FlushHook>> = Mutex::new(Vec::new());

type FlushHook = Arc<dyn Fn(Instant) + Send + Sync>;

/// The outputs as the destination of the lines of all crates.
struct ProgramLog;

impl logging::Destination for ProgramLog {
    fn enabled(&self, level: Level) -> bool {
        enabled(level)
    }

    fn write(&self, line: &Line) {
        write(line);
    }

    fn dropped_lines(&self) -> u64 {
        OUTPUTS.get().into_iter().flat_map(|outputs| &outputs.queues).map(Queue::dropped_lines).sum()
    }
}

/// Takes the lines of all crates, which would otherwise go to `tracing`.
pub(crate) fn take_over() {
    logging::set_destination(&ProgramLog);
}

/// Opens the outputs and sets level and format. Must be called only once.
///
/// # Errors
/// An output cannot be opened. The text is etcd's.
pub fn start(options: &Options) -> Result<(), supervisor::StartError> {
    take_over();

    let start =
        |sink| Queue::start(sink, options.format).map_err(|error| format!("cannot start a thread: {error}"));
    let queues = sink::open(options)?.into_iter().map(start).collect::<Result<_, _>>()?;
    let _ = OUTPUTS.set(Outputs { format: options.format, queues });
    LEVEL.store(options.level as u8, Ordering::Relaxed);
    options.warnings().iter().for_each(write);

    // The default hook writes to standard error directly, which may block.
    std::panic::set_hook(Box::new(|panic| {
        let thread = std::thread::current().name().unwrap_or_default().to_owned();
        let trace = std::backtrace::Backtrace::capture().to_string();
        write(&line!(Panic, logger: "", panic.to_string(), "thread" = thread, "backtrace" = trace));
        flush();
    }));
    Ok(())
}

/// Whether lines of this level are written.
pub fn enabled(level: Level) -> bool {
    level as u8 >= LEVEL.load(Ordering::Relaxed)
}

/// Writes a line, unless its level is disabled or too many equal lines were written within a second.
pub fn write(line: &Line) {
    let now = SystemTime::now();
    if !enabled(line.level) || !SAMPLER.admits(line.level, &line.message, now) {
        return;
    }

    let line = with_seccomp_hint(line);
    match OUTPUTS.get() {
        Some(outputs) => {
            let text: Arc<str> = line.render(outputs.format, now).into();
            for queue in &outputs.queues {
                queue.push(line.level, text.clone());
            }
        }
        None => {
            let _ = Sink::stderr().write(line.level, &line.render(Format::Json, now));
        }
    }
}

/// Adds a field to a warning or an error that seccomp may have caused.
fn with_seccomp_hint(line: &Line) -> Cow<'_, Line> {
    let errors = line.fields.iter().filter_map(|(name, value)| match value {
        Value::Text(text) if name == "error" => Some(text.as_str()),
        _ => None,
    });
    let mut explained = Cow::Borrowed(line);
    if line.level >= Level::Warn && errors.chain([&*line.message]).any(cli::seccomp::may_have_caused) {
        explained.to_mut().fields.push(("seccomp".into(), cli::seccomp::HINT.into()));
    }
    explained
}

/// Registers a function with which [`flush`] also flushes another log. Its argument is the deadline.
pub fn add_flush_hook(flush_other: FlushHook) {
    FLUSH_HOOKS.lock().push(flush_other);
}

/// Waits until all lines and audit records are written, but at most for a short time, because an output may be blocked.
pub fn flush() {
    let deadline = Instant::now() + queue::FLUSH_MAX;
    let hooks = FLUSH_HOOKS.lock().clone();
    for flush_other in &hooks {
        flush_other(deadline);
    }
    for queue in OUTPUTS.get().into_iter().flat_map(|outputs| &outputs.queues) {
        queue.flush(deadline);
    }
}
