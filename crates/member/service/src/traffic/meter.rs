//! Attributes the work of a call to its client, prefix and method.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use engine::grpc_status::Code;
use engine::stats::{CallSize, CallStats, Summary};
use grpc::MessageCounter;
use grpc::listener::{Client, Remote};
use grpc::memory::Account;
use grpc::refusals::Limit;
use mvcc::watch::EventList;
use parking_lot::Mutex;
use usage::{Counts, Flow, Name, PREFIX_BYTES_MAX};

use super::{EventLoop, Traffic};

/// Longer names of users and certificates are cut.
pub(super) const NAME_CHARS_MAX: usize = 128;
/// A longer list of events is attributed to prefixes by a sample of this size.
const EVENT_SAMPLES: usize = 8;
/// In each period, this many calls of an event loop count for their key. Later calls are sampled.
const EXACT_CALLS: u64 = 256;
/// Number of calls for which one sample stands. It is a prime, so that the samples of a client that cycles through its keys
/// do not always hit the same key.
const CALLS_PER_SAMPLE: u64 = 61;

/// A client and a method. The calls of a connection that have the same headers, and thus the same user, share it.
pub struct Caller {
    pub(super) event_loop: Arc<EventLoop>,
    remote: Remote,
    memory: Account,
    certificate: Option<Arc<tls::ClientCertificate>>,
    /// Hash of the address and the certificate.
    id: u64,
    user: OnceLock<(u64, String)>,
    /// See [`Client::user`].
    connection_user: Arc<Mutex<String>>,
    method: (u64, &'static str),
}

impl Caller {
    pub fn new(traffic: &Traffic, client: &Client, method: &'static str) -> Caller {
        let event_loop = traffic.loops[engine::current_event_loop() % traffic.loops.len()].clone();
        let remote = client.remote;
        let certificate = client.certificate.clone();
        let name = certificate.as_ref().map_or("", |certificate| &certificate.common_name);
        let id = event_loop.hash((remote.ip(), name));
        let method = (event_loop.hash(method), method);

        Caller {
            event_loop,
            remote,
            memory: client.memory.clone(),
            certificate,
            id,
            user: OnceLock::new(),
            connection_user: client.user.clone(),
            method,
        }
    }

    /// Counts a request that is not a gRPC call.
    pub fn count_page(&self, sent_bytes: u64, has_failed: bool, took: Duration) {
        self.count(None, &Counts { sent_bytes, errors: has_failed.into(), ..request(micros(took)) });
    }

    fn id(&self) -> u64 {
        self.user.get().map_or(self.id, |(id, _)| *id)
    }

    #[cold]
    fn name(&self) -> Name {
        let certificate = self.certificate.as_ref().map_or("", |certificate| &certificate.common_name);
        let name = self.user.get().map_or(certificate, |(_, user)| user);
        let address = self.remote.ip().map_or_else(|| "local".to_owned(), |ip| ip.to_string());
        Name { name: name.chars().take(NAME_CHARS_MAX).collect(), address }
    }

    fn count(&self, key: Option<&[u8]>, counts: &Counts) {
        let tables = &mut *self.event_loop.tables.lock();
        tables.clients.add(self.id(), counts, || self.name());
        tables.methods.add(self.method.0, counts, || name_of(self.method.1.as_bytes()));

        let Some(key) = key else { return };
        let prefix = usage::prefix_of(key);
        tables.prefixes.add(self.event_loop.hash(prefix), counts, || name_of(prefix));

        tables.keyed_calls += 1;
        if tables.keyed_calls <= EXACT_CALLS || tables.keyed_calls.is_multiple_of(CALLS_PER_SAMPLE) {
            self.count_sample(tables, &key[..key.len().min(PREFIX_BYTES_MAX)], counts);
        }
    }

    #[cold]
    fn count_sample(&self, tables: &mut super::Tables, key: &[u8], sample: &Counts) {
        let mut counts = *sample;
        if tables.keyed_calls > EXACT_CALLS {
            for _ in 1..CALLS_PER_SAMPLE {
                counts.add(sample);
            }
        }
        tables.keys.add(self.event_loop.hash(key), &counts, || name_of(key));
        if let Some(namespace) = usage::namespace_of_key(key) {
            tables.namespaces.add(self.event_loop.hash(namespace), &counts, || name_of(namespace));
        }
    }
}

#[cold]
fn name_of(text: &[u8]) -> Name {
    Name { name: usage::prefix_text(text), ..Name::default() }
}

fn request(took_us: u64) -> Counts {
    Counts { requests: 1, timed: 1, latency_sum_us: took_us, latency_max_us: took_us, ..Counts::default() }
}

fn micros(time: Duration) -> u64 {
    time.as_secs() * 1_000_000 + u64::from(time.subsec_micros())
}

/// The beginning of a key, without an allocation.
struct Prefix {
    len: Option<usize>,
    bytes: [u8; PREFIX_BYTES_MAX],
}

impl Prefix {
    fn get(&self) -> Option<&[u8]> {
        self.bytes.get(..self.len?)
    }
}

/// The counts of one call, which enter the tables when it is dropped. The messages of a stream enter them at once.
pub struct Meter {
    pub stats: CallStats,
    pub(super) caller: Arc<Caller>,
    prefix: Mutex<Prefix>,
    received_bytes: AtomicU64,
    sent_bytes: AtomicU64,
    keys: AtomicU64,
    /// 0 if the client has left before the end.
    took_us: AtomicU64,
    has_failed: AtomicBool,
    was_delayed: AtomicBool,
    is_bidi: bool,
    /// Set until a slow request is logged.
    slow: Mutex<Option<Box<SlowRequest>>>,
}

struct SlowRequest {
    path: String,
    summary: String,
    operation_count: u64,
}

impl Meter {
    #[inline]
    pub fn new(stats: CallStats, caller: Arc<Caller>, is_bidi: bool) -> Arc<Meter> {
        Arc::new(Meter {
            stats,
            caller,
            prefix: Mutex::new(Prefix { len: None, bytes: [0; PREFIX_BYTES_MAX] }),
            received_bytes: 0.into(),
            sent_bytes: 0.into(),
            keys: 0.into(),
            took_us: 0.into(),
            has_failed: (!is_bidi).into(),
            was_delayed: false.into(),
            slow: Mutex::new(None),
            is_bidi,
        })
    }

    /// Returns the memory of the connection.
    #[inline]
    pub fn memory(&self) -> &Account {
        &self.caller.memory
    }

    /// Counts and logs that the call has reached a limit.
    pub fn report(&self, limit: Limit) {
        self.stats.member().refusals.add(limit, Some(self.caller.remote));
    }

    /// Keeps the summary of a slow request for [`Meter::log_slow`]. Without that call, as after a cancellation, the
    /// request is logged when the meter is dropped.
    #[cold]
    pub fn summarize(&self, path: &str, request: &dyn Summary) {
        let slow = SlowRequest {
            path: path.into(),
            summary: request.summary(),
            operation_count: request.operation_count(),
        };
        *self.slow.lock() = Some(Box::new(slow));
    }

    /// Logs a unary call that has ended late.
    #[cold]
    pub fn log_slow(&self, path: &str, took: Duration) {
        let key = || self.prefix.lock().get().map(|key| format!("key:{}", golang::quote(key)));
        let (content, request_count) = match self.slow.lock().take() {
            Some(slow) => (slow.summary, slow.operation_count),
            None => (key().unwrap_or_default(), 0),
        };

        let size = CallSize {
            request_count,
            // The size of a login would reveal the length of its password.
            request_bytes: if path.starts_with("/etcdserverpb.Auth/") { 0 } else { self.received_bytes() },
            response_count: self.keys.load(Relaxed),
            response_bytes: self.sent_bytes.load(Relaxed),
        };
        self.stats.member().log_slow_request(path, took, self.caller.remote.to_string(), &size, &content);
    }

    /// Sets the authenticated user.
    #[inline]
    pub fn set_user(&self, user: &str) {
        let Caller { event_loop, remote, connection_user, .. } = &*self.caller;
        if !user.is_empty() {
            self.caller.user.get_or_init(|| {
                *connection_user.lock() = user.chars().take(NAME_CHARS_MAX).collect();
                (event_loop.hash((remote.ip(), user)), user.to_owned())
            });
        }
    }

    /// Attributes the call to `key` and its prefix.
    pub fn set_key(&self, key: &[u8]) {
        let prefix = &key[..key.len().min(PREFIX_BYTES_MAX)];
        let mut own = self.prefix.lock();
        own.bytes[..prefix.len()].copy_from_slice(prefix);
        own.len = Some(prefix.len());
    }

    pub fn flow(&self) -> Flow {
        let Caller { event_loop, remote, .. } = &*self.caller;
        let key = self.prefix.lock();
        Flow {
            client: self.caller.id(),
            prefix: event_loop.hash(key.get().map(usage::prefix_of)),
            // An API server sends the requests of all namespaces over one connection.
            connection: event_loop.hash((remote, key.get().and_then(usage::namespace_of_key))),
        }
    }

    pub(super) fn received_bytes(&self) -> u64 {
        self.received_bytes.load(Relaxed)
    }

    pub fn count_keys(&self, keys: u64) {
        self.keys.fetch_add(keys, Relaxed);
    }

    pub fn count_delay(&self) {
        if !self.was_delayed.swap(true, Relaxed) {
            self.stats.member().metrics.balsa_overload_delayed_requests_total.inc();
        }
    }

    /// Counts the response of a unary call.
    pub fn count_response(&self, len_bytes: usize) {
        self.stats.count_response(len_bytes);
        self.sent_bytes.store(len_bytes as u64, Relaxed);
    }

    /// Counts events that `watchers` watchers receive, with their bytes.
    pub fn count_events(&self, events: &EventList, watchers: usize) {
        for part in events.chunks(events.len().div_ceil(EVENT_SAMPLES).max(1)) {
            let count = (part.len() * watchers) as u64;
            let sent_bytes = count * (events.encoded_len() / events.len()) as u64;
            let counts = Counts { events: count, sent_bytes, ..Counts::default() };
            self.caller.count(Some(&part[0].key), &counts);
        }
    }

    /// Counts the end of the call. Canceling is the usual end of a stream of watches or keep-alives.
    #[inline]
    pub fn end(&self, code: Code, took: Duration) {
        self.stats.count_handled(code as u8);
        let is_usual_end = self.is_bidi && code == Code::Canceled;
        self.has_failed.store(code != Code::Ok && !is_usual_end, Relaxed);
        self.took_us.store(micros(took), Relaxed);
    }
}

impl MessageCounter for Meter {
    fn count_received(&self, len_bytes: usize) {
        self.stats.messages().count_received(len_bytes);
        let received_bytes = len_bytes as u64;
        match self.is_bidi {
            true => self.caller.count(None, &Counts { requests: 1, received_bytes, ..Counts::default() }),
            false => self.received_bytes.store(received_bytes, Relaxed),
        }
    }

    fn count_sent(&self, messages: usize, len_bytes: usize) {
        self.stats.messages().count_sent(messages, len_bytes);
        // Events are counted with their prefixes, and the other responses of these streams are tiny.
        if !self.is_bidi {
            self.caller.count(
                self.prefix.lock().get(),
                &Counts { sent_bytes: len_bytes as u64, ..Counts::default() },
            );
        }
    }
}

impl Drop for Meter {
    fn drop(&mut self) {
        if let Some(path) = self.slow.get_mut().as_ref().map(|slow| slow.path.clone()) {
            self.log_slow(&path, self.stats.started_at().elapsed());
        }

        let base = match *self.took_us.get_mut() {
            _ if self.is_bidi => Counts::default(),
            0 => request(micros(self.stats.started_at().elapsed())),
            took_us => request(took_us),
        };
        let counts = Counts {
            errors: (*self.has_failed.get_mut()).into(),
            delayed: (*self.was_delayed.get_mut()).into(),
            received_bytes: *self.received_bytes.get_mut(),
            sent_bytes: *self.sent_bytes.get_mut(),
            keys: *self.keys.get_mut(),
            ..base
        };
        self.caller.count(self.prefix.get_mut().get(), &counts);
    }
}
