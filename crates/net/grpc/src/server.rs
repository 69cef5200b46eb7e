//! Serves HTTP/1.1 and HTTP/2 on the same port, on several event loops: single-threaded runtimes, one per core.
//! HTTP/1.1 is implemented by hyper, HTTP/2 by the `http2` crate (docs/decisions/0005).
//!
//! An accepted socket is assigned to the event loop with the fewest connections and stays there, so that requests are
//! not passed between cores.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::BytesMut;
use http2::PREFACE;
use tokio::io::AsyncReadExt;
use tokio::sync::{mpsc, watch};

use super::connections::{ConnectionHandle, ConnectionTracker, Limits};
use super::h2::Http2Connection;
pub use super::h2::StreamHandler;
use super::http1::{self, HttpHandler};
use super::listener::{AcceptedSocket, Client, Listener, Remote, Socket};
use super::refusals::{self, Refusals};
use super::security::Security;
use super::{linger, single_stream};

/// Capacity of the queue of accepted sockets of an event loop. While the queue is full, the listener does not accept.
const ACCEPTED_MAX: usize = 256;
/// Pause after a listener has failed to accept a connection.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(10);
/// A failing listener is logged after a second of failures, and then about once a minute.
const FAILURES_BEFORE_LOG: u64 = 100;
const FAILURES_BETWEEN_LOGS: u64 = 6000;
/// The limits of [`Server::listen_with_reserve`], which suffice for probes and scrapes.
const RESERVE_CONNECTIONS: usize = 8;
const RESERVE_BYTES: usize = 32 << 20;
/// Time for open connections to complete their requests after a shutdown was requested.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);
/// [`DRAIN_TIMEOUT`] while a download such as a snapshot advances. It is what Go etcd gives all requests by default.
const TRANSFER_DRAIN_TIMEOUT: Duration = Duration::from_secs(7);
/// Time for the end of a download to reach a client of HTTP/2, whose window updates would reset a closed socket.
const DELIVERY_TIME: Duration = Duration::from_secs(1);

/// Time for blocking tasks of an event loop to complete after its last connection was closed.
const BLOCKING_TASKS_TIMEOUT: Duration = Duration::from_secs(5);

/// The handlers of a listener.
#[derive(Clone)]
pub struct Service {
    /// Handler of HTTP/1.1 requests.
    pub http1: HttpHandler,
    /// Handler of HTTP/2 requests. `None` if HTTP/2 is not served.
    pub http2: Option<StreamHandler>,
    /// Whether HTTP/2 is only served over TLS.
    pub http2_requires_tls: bool,
    /// Whether connections use TLS.
    pub security: Security,
}

struct EventLoop {
    runtime: tokio::runtime::Handle,
    sockets: mpsc::Sender<(AcceptedSocket, Service, ConnectionHandle)>,
    connections: Arc<AtomicUsize>,
}

/// The event loops. They run until `stop` is set to true.
pub struct Server {
    loops: Arc<Vec<EventLoop>>,
    tracker: Arc<ConnectionTracker>,
    threads: Vec<std::thread::JoinHandle<()>>,
    stop: watch::Receiver<bool>,
}

/// Passes sockets that were accepted elsewhere to a [`Server`].
pub struct Intake {
    loops: Arc<Vec<EventLoop>>,
    tracker: Arc<ConnectionTracker>,
    service: Service,
}

impl Intake {
    /// Serves `socket`, as soon as the limit of connections permits.
    pub async fn serve(&self, socket: AcceptedSocket) {
        let handle = self.tracker.admit().await;
        dispatch(&self.loops, socket, &self.service, handle).await;
    }
}

impl Server {
    /// Starts `count` event loops on threads called `name-N`. Each thread calls `on_start` with N first, inside its
    /// runtime.
    pub fn start(
        name: &str,
        count: usize,
        limits: Limits,
        refusals: Arc<Refusals>,
        stop: watch::Receiver<bool>,
        on_start: impl Fn(usize) + Send + Sync + 'static,
    ) -> std::io::Result<Server> {
        Server::start_loops(name, count, limits, refusals, stop, Arc::new(on_start))
    }

    /// Not generic, so that the code of connections is compiled once, and in this crate.
    fn start_loops(
        name: &str,
        count: usize,
        limits: Limits,
        refusals: Arc<Refusals>,
        stop: watch::Receiver<bool>,
        on_start: Arc<dyn Fn(usize) + Send + Sync>,
    ) -> std::io::Result<Server> {
        let mut loops = Vec::new();
        let mut threads = Vec::new();
        let tracker = ConnectionTracker::new(limits.connections_max, limits.memory_max_bytes, refusals);
        for at in 0..count.max(1) {
            let (sockets, accepted_sockets) = mpsc::channel(ACCEPTED_MAX);
            let connections = Arc::new(AtomicUsize::new(0));

            // The runtime is handed over later. A thread that cannot start would drop it, which panics in a task.
            let (hand_over, handed_over) = tokio::sync::oneshot::channel::<tokio::runtime::Runtime>();
            let open = connections.clone();
            let stop = stop.clone();
            let on_start = on_start.clone();
            let tracker = tracker.clone();
            let run = move || {
                let Ok(runtime) = handed_over.blocking_recv() else { return };
                runtime.block_on(async move {
                    on_start(at);
                    if at == 0 {
                        tokio::spawn(tracker.clone().guard_memory());
                    }
                    run_event_loop(accepted_sockets, open, limits, stop, tracker).await;
                });
                drop(runtime);
                // Blocking tasks may never complete, for example when they read certificates from an unresponsive
                // network mount.
                nonblocking::blocking::drain(BLOCKING_TASKS_TIMEOUT);
            };

            threads.push(std::thread::Builder::new().name(format!("{name}-{at}")).spawn(run)?);
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
            loops.push(EventLoop { runtime: runtime.handle().clone(), sockets, connections });
            let _ = hand_over.send(runtime);
        }

        Ok(Server { loops: Arc::new(loops), tracker, threads, stop })
    }

    /// Returns the runtime of the first event loop, on which other tasks can run, too.
    pub fn runtime(&self) -> &tokio::runtime::Handle {
        // There is at least one event loop.
        &self.loops[0].runtime
    }

    /// Returns the registry of the open connections.
    pub fn connections(&self) -> &Arc<ConnectionTracker> {
        &self.tracker
    }

    /// Starts to accept connections on `listener`. Must be called inside a runtime.
    pub fn listen(&self, listener: Listener, service: Service) {
        self.accept(listener, service, None);
    }

    /// Like [`Server::listen`], with a few further connections for the time in which the limit is reached.
    pub fn listen_with_reserve(&self, listener: Listener, service: Service) {
        let reserve = ConnectionTracker::new(RESERVE_CONNECTIONS, RESERVE_BYTES, Arc::default());
        self.accept(listener, service, Some(reserve.clone()));
        let mut stop = self.stop.clone();
        tokio::spawn(async move {
            tokio::select! {
                () = reserve.clone().guard_memory() => {}
                _ = stop.wait_for(|stop| *stop) => reserve.stop(),
            }
        });
    }

    fn accept(&self, listener: Listener, service: Service, reserve: Option<Arc<ConnectionTracker>>) {
        let loops = self.loops.clone();
        let tracker = self.tracker.clone();
        let mut stop = self.stop.clone();

        // Each listener may accept one connection above the limit, which then waits until another one is closed.
        let accept = async move || {
            let socket = listener.accept().await?;
            let handle = match tracker.try_admit() {
                Some(handle) => handle,
                None => reserve.as_ref().unwrap_or(&tracker).admit().await,
            };
            std::io::Result::Ok((socket, handle))
        };

        tokio::spawn(async move {
            let mut failures = 0_u64;
            loop {
                let accepted = tokio::select! {
                    accepted = accept() => accepted,
                    _ = stop.wait_for(|stop| *stop) => return,
                };
                match accepted {
                    Ok((socket, handle)) => {
                        failures = 0;
                        dispatch(&loops, socket, &service, handle).await;
                    }
                    // The process is out of file descriptors, or the client has already disconnected. Retry after a
                    // pause.
                    Err(error) => {
                        failures += 1;
                        if failures % FAILURES_BETWEEN_LOGS == FAILURES_BEFORE_LOG {
                            logging::error!(
                                "listener failed; retrying. Check the limit of open files",
                                "error" = error.to_string()
                            );
                        }
                        tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
                    }
                }
            }
        });
    }

    /// Returns an intake whose sockets get `service`.
    pub fn intake(&self, service: Service) -> Intake {
        Intake { loops: self.loops.clone(), tracker: self.tracker.clone(), service }
    }

    /// Like [`Server::join`], without blocking the calling thread.
    pub async fn wait_ended(&self) {
        while !self.threads.iter().all(std::thread::JoinHandle::is_finished) {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    }

    /// Waits until all event loops have ended.
    pub fn join(self) {
        for thread in self.threads {
            let _ = thread.join();
        }
    }
}

async fn dispatch(loops: &[EventLoop], socket: AcceptedSocket, service: &Service, handle: ConnectionHandle) {
    let Some(least_busy) = loops.iter().min_by_key(|l| l.connections.load(Ordering::Relaxed)) else { return };
    least_busy.connections.fetch_add(1, Ordering::Relaxed);
    if least_busy.sockets.send((socket, service.clone(), handle)).await.is_err() {
        least_busy.connections.fetch_sub(1, Ordering::Relaxed);
    }
}

async fn run_event_loop(
    mut accepted_sockets: mpsc::Receiver<(AcceptedSocket, Service, ConnectionHandle)>,
    connections: Arc<AtomicUsize>,
    limits: Limits,
    mut stop: watch::Receiver<bool>,
    tracker: Arc<ConnectionTracker>,
) {
    loop {
        let (socket, service, handle) = tokio::select! {
            accepted = accepted_sockets.recv() => match accepted {
                Some(accepted) => accepted,
                None => break,
            },
            _ = stop.wait_for(|stop| *stop) => break,
        };

        let Ok((socket, remote)) = socket.into_socket() else {
            connections.fetch_sub(1, Ordering::Relaxed);
            continue;
        };
        let connections = connections.clone();
        tokio::spawn(async move {
            let _counted = single_stream::OpenConnection::register();
            serve_connection(socket, remote, service, limits, handle).await;
            connections.fetch_sub(1, Ordering::Relaxed);
        });
    }

    // Close sockets that are still queued. The loop below must not wait for them.
    accepted_sockets.close();
    while accepted_sockets.try_recv().is_ok() {
        connections.fetch_sub(1, Ordering::Relaxed);
    }
    tracker.stop();

    let start = tokio::time::Instant::now();
    let has_time = || {
        start.elapsed() < DRAIN_TIMEOUT
            || (start.elapsed() < TRANSFER_DRAIN_TIMEOUT && tracker.has_transfer_within(DRAIN_TIMEOUT))
    };
    while connections.load(Ordering::Relaxed) > 0 && has_time() {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

async fn serve_connection(
    socket: Socket,
    remote: Remote,
    service: Service,
    limits: Limits,
    handle: ConnectionHandle,
) {
    let local = socket.local_address();
    let opened = tokio::select! {
        opened = service.security.accept(socket, remote, limits.protocol_timeout, handle.refusals()) => opened,
        () = handle.close_requested() => return,
    };
    let Some((mut socket, certificate)) = opened else { return };

    let mut buffered = BytesMut::new();
    let protocol = tokio::select! {
        protocol = tokio::time::timeout(limits.protocol_timeout, detect_protocol(&mut socket, &mut buffered)) => protocol,
        () = handle.close_requested() => return,
    };

    let is_encrypted = matches!(socket, Socket::Tls(_));
    let http2 = service.http2.filter(|_| is_encrypted || !service.http2_requires_tls);
    let client = Client {
        remote,
        local,
        is_encrypted,
        certificate: certificate.map(Arc::new),
        uses_gateway: false,
        memory: handle.memory().clone(),
        user: Arc::default(),
    };
    handle.set_client(&client);

    match (protocol, http2) {
        // A dismissed client only moves to another server if its attempt to reconnect fails.
        (Ok(Protocol::Http2), Some(_)) if handle.dismissals().take(remote) => {}
        (Ok(Protocol::Http2), Some(handler)) => {
            let mut connection =
                Http2Connection::new(socket, buffered, client, handler, limits, handle.clone());
            (&mut connection).await;
            if let Some(socket) = connection.into_finished_socket() {
                linger::close(socket, &handle, DELIVERY_TIME).await;
            }
        }
        (Ok(Protocol::Unknown), Some(_)) => {}
        (Err(_), _) => handle.report(refusals::SILENT_CLIENT, remote),
        (Ok(_), _) => http1::serve((socket, buffered), client, service.http1, limits, handle).await,
    }
}

/// The protocol of a connection.
enum Protocol {
    Http2,
    Http1,
    Unknown,
}

/// Reads from the socket until the protocol can be identified. No HTTP/1.1 method starts like the HTTP/2 preface.
async fn detect_protocol(socket: &mut Socket, buffered: &mut BytesMut) -> Protocol {
    const PREFIX_BYTES: usize = 3;
    const METHODS: [&[u8]; 9] = [b"GET", b"HEA", b"POS", b"PUT", b"DEL", b"OPT", b"PAT", b"CON", b"TRA"];

    while buffered.len() < PREFIX_BYTES || (buffered.len() < PREFACE.len() && PREFACE.starts_with(buffered)) {
        if !matches!(socket.read_buf(buffered).await, Ok(1..)) {
            return Protocol::Unknown;
        }
    }

    match &buffered[..PREFIX_BYTES] {
        prefix if PREFACE.starts_with(prefix) => Protocol::Http2,
        prefix if METHODS.contains(&prefix) => Protocol::Http1,
        _ => Protocol::Unknown,
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncWriteExt;
    use tokio::net::UnixStream;

    use super::*;

    const LIMITS: Limits = Limits {
        connections_max: 100,
        memory_max_bytes: 512 << 20,
        protocol_timeout: Duration::from_secs(60),
        header_read_timeout: Duration::from_secs(60),
        idle_timeout: None,
        streams_max: None,
        keepalive_interval: Duration::ZERO,
        keepalive_timeout: Duration::ZERO,
        ping_interval_min: Duration::ZERO,
    };

    #[tokio::test(start_paused = true)]
    async fn queued_sockets_do_not_delay_shutdown() {
        const WAITING: usize = 100;
        let service = Service {
            http1: Arc::new(|_, _| Box::pin(std::future::pending())),
            http2: None,
            http2_requires_tls: false,
            security: Security::Plain,
        };
        let tracker = ConnectionTracker::new(WAITING, usize::MAX, Default::default());
        let (sockets, accepted_sockets) = mpsc::channel(WAITING);
        let mut clients = Vec::new();
        for _ in 0..WAITING {
            let (client, socket) = std::os::unix::net::UnixStream::pair().unwrap();
            socket.set_nonblocking(true).unwrap();
            clients.push(client);
            let handle = tracker.try_admit().unwrap();
            sockets.try_send((AcceptedSocket::Unix(socket), service.clone(), handle)).ok().unwrap();
        }
        let connections = Arc::new(AtomicUsize::new(WAITING));
        let (_stop, stopped) = watch::channel(true);
        let start = tokio::time::Instant::now();
        run_event_loop(accepted_sockets, connections.clone(), LIMITS, stopped, tracker).await;
        assert_eq!(connections.load(Ordering::Relaxed), 0);
        assert!(start.elapsed() < DRAIN_TIMEOUT, "{:?}", start.elapsed());
    }

    #[tokio::test(start_paused = true)]
    async fn http1_request_that_stalls_with_too_much_memory_closes_its_connection() {
        let handler: HttpHandler = Arc::new(|_, connection| {
            let mut memory = connection.memory();
            Box::pin(async move {
                memory.set(2 << 20);
                std::future::pending().await
            })
        });
        let tracker = ConnectionTracker::new(1, 1 << 20, Default::default());
        tokio::spawn(tracker.clone().guard_memory());
        let (mut client, serving) = http1_connection(handler, tracker.try_admit().expect("a handle"));
        client.write_all(REQUEST).await.unwrap();
        tokio::time::timeout(Duration::from_secs(10), serving).await.expect("the connection is closed");
    }

    #[tokio::test(start_paused = true)]
    async fn http1_connection_stays_open_between_requests_but_not_within_a_head() {
        let handler: HttpHandler = Arc::new(|_, _| Box::pin(async { crate::page::not_found() }));
        let tracker = ConnectionTracker::new(1, usize::MAX, Default::default());
        let (mut client, serving) = http1_connection(handler, tracker.try_admit().expect("a handle"));
        let serving = tokio::spawn(serving);
        for _ in 0..2 {
            client.write_all(REQUEST).await.unwrap();
            let mut response = [0; 1024];
            let len = client.read(&mut response).await.unwrap();
            assert!(response[..len].starts_with(b"HTTP/1.1 404"));
            tokio::time::sleep(100 * LIMITS.header_read_timeout).await;
        }

        // Further bytes do not restart the time.
        for byte in &REQUEST[..10] {
            let _ = client.write_all(&[*byte]).await;
            tokio::time::sleep(LIMITS.header_read_timeout / 4).await;
        }
        assert!(serving.is_finished());
    }

    const REQUEST: &[u8] = b"GET / HTTP/1.1\r\nHost: x\r\n\r\n";

    /// Returns the socket of a client, and the future that serves it.
    fn http1_connection(
        handler: HttpHandler,
        handle: ConnectionHandle,
    ) -> (UnixStream, impl Future<Output = ()>) {
        let (client, socket) = UnixStream::pair().unwrap();
        let (socket, remote) = AcceptedSocket::Unix(socket.into_std().unwrap()).into_socket().unwrap();
        let description = Client {
            remote,
            local: "".into(),
            is_encrypted: false,
            certificate: None,
            uses_gateway: false,
            user: Arc::default(),
            memory: handle.memory().clone(),
        };
        (client, http1::serve((socket, BytesMut::new()), description, handler, LIMITS, handle))
    }
}
