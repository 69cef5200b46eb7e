//! The audit log (`--audit-log`): one record for each call.
//!
//! [`AuditLog::method`] returns how calls of a method are recorded. [`Method::begin`] creates the [`AuditedCall`],
//! which accompanies a call until its response is known. The request path only fills a small struct and pushes it into
//! a queue. A separate thread encodes, hashes and writes the records (`writer.rs`). `subject.rs` selects the parts of a
//! request that are recorded, and omits all values, passwords and tokens. Until a call is described, the policy assumes
//! that it accesses all keys.
mod subject;
mod watches;
mod writer;

use std::collections::HashMap;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant, SystemTime};

use ::audit::policy::MethodPolicy;
use ::audit::{Action, Certificate, Level, Policy, Record, Stage, Subject};
use bytes::Bytes;
use engine::end_reason::StartError;
use engine::grpc_status::{self, Code, Status};
use engine::stats::Stats;
use golang::OpError;
use grpc::listener::Client;
use grpc::response_body::Body;
use logging as log;
use logging::output::queue::{Queue, WhenFull};
use parking_lot::Mutex;
use settings::{Audit, AuditMode, Config};
use tokio::sync::Notify;

pub use subject::Describe;
pub use watches::Watches;

/// Limit on the total size of the records that wait for the writer.
const WAITING_BYTES_MAX: usize = 16 << 20;
/// Time for which the writer collects records before it writes them. If the process is killed, the records of this time
/// are lost.
const WRITE_DELAY: Duration = Duration::from_millis(10);
/// Time within which the records must be written when the member stops.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);

/// The audit log of a member.
pub struct AuditLog {
    /// The recorded methods by their path, such as `/etcdserverpb.KV/Put`. Methods that are never recorded are missing.
    methods: HashMap<&'static str, Method>,
    output: Arc<Output>,
    writer: Mutex<Option<JoinHandle<()>>>,
}

/// State that calls share with the writer.
struct Output {
    records: Queue<Record>,
    mode: AuditMode,
    /// Wakes calls that wait because the queue is full.
    has_space: Notify,
    stats: Arc<Stats>,
}

/// An audit log that is open but not started, because the member id is not known yet.
pub struct OpenLog {
    /// Paths of all methods.
    paths: &'static [&'static str],
    policy: Policy,
    mode: AuditMode,
    file: writer::LogFile,
}

impl AuditLog {
    /// Reads the policy and opens the file. `paths` contains the paths of all methods. Returns `None` if no audit log
    /// is configured.
    ///
    /// # Errors
    /// The policy is invalid or the file cannot be used. The text is for the operator.
    pub fn open(config: &Audit, paths: &'static [&'static str]) -> Result<Option<OpenLog>, StartError> {
        if config.path.is_empty() {
            if *config != Config::default().audit {
                log::warning!("the --audit-log-* flags have no effect without --audit-log");
            }
            return Ok(None);
        }

        let policy = policy_of(config, paths)?;
        let file = writer::LogFile::open(config).map_err(OpError::file("audit log", &config.path))?;
        Ok(Some(OpenLog { paths, policy, mode: config.mode, file }))
    }

    /// Reads the policy, but does not open the log.
    ///
    /// # Errors
    /// The policy is invalid.
    pub fn check(config: &Audit, paths: &[&'static str]) -> Result<(), StartError> {
        policy_of(config, paths).map(drop)
    }

    /// Returns how calls of a path are recorded, or `None` if they are never recorded. Each connection has its own
    /// value, so that event loops do not contend for the reference count on each call.
    pub fn method(&self, path: &str) -> Option<Arc<Method>> {
        self.methods.get(path).cloned().map(Arc::new)
    }

    /// Returns a function that waits until all records are written, or until the deadline that it is given. The
    /// function does not keep the log alive.
    pub fn flusher(&self) -> impl Fn(Instant) + Send + Sync + use<> {
        let output = Arc::downgrade(&self.output);
        move |deadline| {
            if let Some(output) = output.upgrade() {
                output.records.flush(deadline);
            }
        }
    }

    /// Writes all records and stops the writer. Must be called after the last call has ended.
    pub fn close(&self) {
        self.output.records.close();
        let Some(writer) = self.writer.lock().take() else { return };

        let deadline = Instant::now() + CLOSE_TIMEOUT;
        while !writer.is_finished() {
            if Instant::now() > deadline {
                log::error!("stopped before all records were written to the audit log");
                return;
            }
            std::thread::sleep(Duration::from_millis(1));
        }
        let _ = writer.join();
    }
}

impl OpenLog {
    /// Starts the writer thread.
    ///
    /// # Errors
    /// The thread cannot be started.
    pub fn start(self, member: u64, stats: Arc<Stats>) -> std::io::Result<AuditLog> {
        let OpenLog { paths, policy, mode, file } = self;
        let records = Queue::new(WAITING_BYTES_MAX, WRITE_DELAY);
        let output = Arc::new(Output { records, mode, has_space: Notify::new(), stats });

        let method = |path: &&'static str| {
            let name = short_name(path);
            let policy = Arc::new(policy.for_method(name)?);
            Some((*path, Method { name, policy, mode, output: output.clone() }))
        };
        let methods = paths.iter().filter_map(method).collect();

        let writer_output = output.clone();
        let run = move || writer::Writer::new(file, member).run(&writer_output);
        let writer = std::thread::Builder::new().name("audit-writer".into()).spawn(run)?;
        Ok(AuditLog { methods, output, writer: Mutex::new(Some(writer)) })
    }
}

fn policy_of(config: &Audit, paths: &[&'static str]) -> Result<Policy, StartError> {
    let file = config.policy.as_str();
    if file.is_empty() {
        return Ok(Policy::default());
    }
    let bytes = std::fs::read(file).map_err(OpError::file("audit log policy", file))?;
    Ok(parse_policy(bytes, file, paths).map_err(|reason| format!("audit log policy {file}: {reason}"))?)
}

/// Parses a policy for the methods with these paths, and warns about doubtful rules.
fn parse_policy(bytes: Vec<u8>, file: &str, paths: &[&'static str]) -> Result<Policy, String> {
    let text = golang::yaml::decode(bytes).ok().filter(|text| !text.contains('\0'));
    let text = text.ok_or("the file is not encoded in UTF-8; save it as UTF-8")?;

    let methods: Vec<&str> = paths.iter().map(|path| short_name(path)).collect();
    let policy = Policy::parse(&text, &methods)?;

    for (number, warning) in policy.warnings(&methods) {
        log::warning!(
            format!("a rule of the audit log policy {warning}"),
            "path" = file,
            "rule" = number as u64
        );
    }
    Ok(policy)
}

/// Returns the short name of a path, such as `KV/Put` for `/etcdserverpb.KV/Put`.
fn short_name(path: &'static str) -> &'static str {
    path.rsplit_once('.').map_or(path, |(_, name)| name)
}

impl Output {
    /// Queues a record for the writer. In blocking mode, the record of an admitted call is never dropped.
    fn push(&self, record: Record) {
        let bytes = record.len_bytes();
        let when_full = match self.mode {
            AuditMode::Blocking => WhenFull::Enqueue,
            AuditMode::BestEffort => WhenFull::Drop,
        };
        if !self.records.push(record, bytes, when_full) {
            self.stats.metrics.balsa_audit_dropped_records_total.inc();
        }
    }
}

/// How the calls of one method are recorded.
#[derive(Clone)]
pub struct Method {
    name: &'static str,
    policy: Arc<MethodPolicy>,
    /// A copy of `output.mode`, which may share a cache line with the queue that all event loops write to.
    mode: AuditMode,
    output: Arc<Output>,
}

impl Method {
    /// Whether a call must wait because the queue of records is full.
    pub fn is_blocked(&self) -> bool {
        self.mode == AuditMode::Blocking && self.output.records.is_full()
    }

    /// Waits until the queue of records is no longer full.
    ///
    /// # Errors
    /// The queue is still full at `deadline`. The status is for the client.
    pub async fn wait_unblocked(&self, deadline: tokio::time::Instant) -> Result<(), Status> {
        // The guard also counts the call as refused if the client cancels it during the wait.
        let refused = Refused(&self.output);

        let unblocked = async {
            loop {
                let woken = self.output.has_space.notified();
                if !self.is_blocked() {
                    return;
                }
                woken.await;
            }
        };

        if tokio::time::timeout_at(deadline, unblocked).await.is_err() {
            return Err(grpc_status::AUDIT_BLOCKED);
        }

        std::mem::forget(refused);
        Ok(())
    }

    /// Begins the record of a call by `client`.
    pub fn begin(self: &Arc<Self>, client: &Client, start: Instant) -> AuditedCall {
        let certificate = client.certificate.as_ref().map(|certificate| Certificate {
            common_name: certificate.common_name.as_str().into(),
            serial: certificate.serial.as_str().into(),
        });
        let record = Record {
            time: SystemTime::now(),
            duration: Duration::ZERO,
            method: self.name,
            peer: client.remote.address(),
            user: None,
            certificate: certificate.map(Into::into),
            stage: Stage::Completed,
            subject: Subject::default(),
            revision: 0,
            succeeded: None,
            code: Code::Canceled.name(),
        };
        AuditedCall(Some(Arc::new(Entry { method: self.clone(), start, record: Mutex::new(Some(record)) })))
    }

    fn push(&self, record: Record) {
        if self.policy.level(&record) != Level::None {
            self.output.push(record);
        }
    }
}

/// Counts a refused call when it is dropped.
struct Refused<'a>(&'a Output);

impl Drop for Refused<'_> {
    fn drop(&mut self) {
        self.0.stats.metrics.balsa_audit_refused_requests_total.inc();
        self.0.records.record_drop();
    }
}

/// The record of a running call, shared by all tasks of the call. If all of them are dropped before
/// [`AuditedCall::end`], the client has cancelled the call, and the record is written with the code `Canceled`.
#[derive(Clone, Default)]
pub struct AuditedCall(Option<Arc<Entry>>);

struct Entry {
    method: Arc<Method>,
    start: Instant,
    /// `None` after the record was queued for the writer.
    record: Mutex<Option<Record>>,
}

impl Drop for Entry {
    fn drop(&mut self) {
        if let Some(mut record) = self.record.get_mut().take() {
            record.duration = self.start.elapsed();
            self.method.push(record);
        }
    }
}

impl AuditedCall {
    /// Records the subject of the request.
    pub fn describe(&self, request: &impl Describe) {
        self.update(|record| record.subject = request.subject());
    }

    /// Records the keys of a lease that the call has deleted.
    pub fn set_deleted_keys(&self, keys: &[Bytes]) {
        self.update(|record| record.subject.keys = subject::lease_keys(Action::Delete, keys));
    }

    /// Records the keys of a lease that the call has listed.
    pub fn set_listed_keys(&self, keys: &[Bytes]) {
        self.update(|record| record.subject.keys = subject::lease_keys(Action::Range, keys));
    }

    /// Queues an additional record when the call first waits for a change of keys. The call has accessed keys by then,
    /// and may not end for days.
    pub fn begin_wait(&self) {
        let Some(entry) = &self.0 else { return };
        self.update(|record| {
            if record.stage == Stage::Completed {
                let code = Code::Ok.name();
                let duration = entry.start.elapsed();
                entry.method.push(Record { stage: Stage::Created, code, duration, ..record.clone() });
                record.stage = Stage::Ended;
            }
        });
    }

    /// Records the authenticated user.
    pub fn set_user(&self, user: &str) {
        if !user.is_empty() {
            self.update(|record| record.user = Some(user.into()));
        }
    }

    fn update(&self, change: impl FnOnce(&mut Record)) {
        if let Some(entry) = &self.0
            && let Some(record) = &mut *entry.record.lock()
        {
            change(record);
        }
    }

    /// Ends the call and queues its record. Does nothing if the call has already ended.
    pub fn end(&self, code: Code, response: Option<&Body>, took: Duration) {
        let Some(entry) = &self.0 else { return };
        let Some(mut record) = entry.record.lock().take() else { return };

        record.code = code.name();
        if let Some(body) = response {
            subject::read_response(body.message_start(), &mut record);
        }
        record.duration = took;

        entry.method.push(record);
    }

    /// Replaces the record of a watch stream by records of its watchers.
    pub fn into_watches(self) -> Option<Arc<Watches>> {
        let entry = self.0?;
        let record = entry.record.lock().take()?;
        Some(Arc::new(Watches::new(entry.method.clone(), record)))
    }
}

#[cfg(test)]
mod tests;
