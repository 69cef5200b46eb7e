//! Keeps one connection, and connects to the next endpoint when it breaks.
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::{BoxFuture, select_all};
use parking_lot::Mutex;
use proto::refusal::Refusal;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tonic::transport::{Channel, Endpoint as TonicEndpoint};
use tonic::{Code, Status};

use crate::Obstacle;
use crate::dial::{DialError, Dialer, Target, TlsSettings, TonicConnector};
use crate::endpoint::{Endpoint, Security};
use crate::fault::Fault;
use crate::refusals::refusal_in;
use crate::retry::Delivery;
use crate::socket::{CheckedSocket, NoHttp2, ProtocolCheck};
use crate::{ConnectionCallback, ConnectionEvent, Error, Options};

/// Delay before an endpoint is dialled again. Doubles with each failure, up to [`PAUSE_MAX`].
const PAUSE_FIRST: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// Time that an endpoint gets before the next one is dialled too.
const HEAD_START: Duration = Duration::from_millis(250);
/// Additional head start over an endpoint that has refused a call. A handshake with another region can take that long.
const HEAD_START_OVER_REFUSAL: Duration = Duration::from_secs(1);
/// The default of gRPC for Go for the time that a server gets to respond to a new connection, or to a ping.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(20);
/// The minimum of gRPC for Go. With more frequent pings, servers close the connection during long calls.
const PING_INTERVAL_MIN: Duration = Duration::from_secs(10);
/// Time before an endpoint with a [`Fault`] is dialled again.
const FAULT_PAUSE: Duration = Duration::from_secs(3);
/// Time for which the endpoint of a member that has refused a call is dialled last.
const AVOID_TIME: Duration = Duration::from_secs(5);
/// Minimum age of a connection to such a member, before new calls try the other endpoints again.
const STAY_TIME: Duration = Duration::from_secs(1);
/// Time in which the transport can still deliver the results of a closed connection.
const LAST_RESULTS_TIME: Duration = Duration::from_secs(1);
/// The window of a stream is large so that snapshots and long ranges do not wait for window updates.
const HTTP2_DEFAULTS: Http2Settings = Http2Settings { stream_window_bytes: 4 << 20, pings_while_idle: false };
/// The largest window that HTTP/2 permits. The windows of the streams bound the memory. Calls whose responses are not read
/// then do not block the others. The crate `h2` also closes a connection whose unread frames are many in relation to this
/// window.
const CONNECTION_WINDOW_BYTES: u32 = (1 << 31) - 1;

/// Settings of the HTTP/2 connections of a balancer.
#[derive(Clone, Copy)]
pub(crate) struct Http2Settings {
    pub stream_window_bytes: u32,
    /// Whether pings are also sent while there are no calls.
    pub pings_while_idle: bool,
}

/// A connection on which the server has responded with HTTP/2.
#[derive(Clone)]
pub(crate) struct Connection {
    pub channel: Channel,
    /// Closes with the socket.
    socket: watch::Receiver<ProtocolCheck>,
    pub address: String,
    /// Index of the endpoint.
    pub endpoint: usize,
    /// Identifies the connection, so that a late error of a previous one does not discard its successor.
    serial: u64,
    /// Time from which other endpoints are worth a try. `None` if there are none.
    leave_from: Option<Instant>,
}

impl Connection {
    /// Returns whether a call that the member refuses would be sent to another endpoint.
    pub fn has_alternative(&self) -> bool {
        self.leave_from.is_some_and(|from| from <= Instant::now())
    }

    /// Returns this connection for a call that must not go to another endpoint.
    pub fn without_alternative(self) -> Connection {
        Connection { leave_from: None, ..self }
    }

    /// Waits for the result of a request on this connection, or for the end of the connection.
    ///
    /// hyper never answers a request that one thread queues while another thread ends the connection. If hyper does have a
    /// result, that takes precedence, because it tells whether the request was sent.
    pub async fn unless_closed<T>(
        &self,
        request: impl Future<Output = Result<T, Status>>,
    ) -> Result<T, Status> {
        let closed = async {
            let mut socket = self.socket.clone();
            while socket.changed().await.is_ok() {}
            sleep(LAST_RESULTS_TIME).await;
        };
        tokio::select! {
            biased;
            result = request => result,
            () = closed => Err(Status::unavailable("error reading from server: the connection is closed")),
        }
    }
}

/// Provides a connection to any of the endpoints.
pub(crate) struct Balancer {
    dialers: Vec<Dialer>,
    pub uses_tls: bool,
    pub http2: Http2Settings,
    ping_interval: Option<Duration>,
    ping_timeout: Duration,
    on_connection: Option<Arc<ConnectionCallback>>,
    state: Mutex<State>,
    /// Only one task dials at a time. No caller's future may wait for this lock, because a stream may not be polled.
    dialing: tokio::sync::Mutex<()>,
}

#[derive(Default)]
struct State {
    connection: Option<Connection>,
    /// Index of the endpoint to dial next.
    next: usize,
    /// Number of connections so far.
    serial: u64,
    last_failure: Option<String>,
    /// The last fault of each endpoint.
    faults: Vec<Option<(Instant, Fault)>>,
    /// The refusal because of which each endpoint was last left, and its time.
    refusals: Vec<Option<(Refusal, Instant)>>,
}

impl Balancer {
    /// Creates a balancer without connecting. The scheme of the first endpoint decides whether all endpoints are
    /// dialled with TLS.
    pub fn new(options: &Options, settings: &Arc<TlsSettings>) -> Balancer {
        let endpoints: Vec<_> = options.endpoints.iter().map(|text| Endpoint::parse(text)).collect();
        let uses_tls = match endpoints.first().map(|endpoint| endpoint.security) {
            Some(Security::Tls) => true,
            Some(Security::Unspecified) => settings.is_configured(),
            Some(Security::Plain) | None => false,
        };

        let dial_timeout = options.dial_limit().unwrap_or(RESPONSE_TIMEOUT);
        let dialer = |endpoint| Dialer::new(endpoint, uses_tls, settings.clone(), dial_timeout);
        let dialers: Vec<_> = endpoints.into_iter().map(dialer).collect();

        let state = State {
            faults: vec![None; dialers.len()],
            refusals: vec![None; dialers.len()],
            ..State::default()
        };

        let unless_zero = |time: Duration| Some(time).filter(|time| !time.is_zero());
        Balancer {
            dialers,
            uses_tls,
            http2: HTTP2_DEFAULTS,
            ping_interval: unless_zero(options.keepalive_time).map(|time| time.max(PING_INTERVAL_MIN)),
            ping_timeout: unless_zero(options.keepalive_timeout).unwrap_or(RESPONSE_TIMEOUT),
            on_connection: options.on_connection.clone(),
            state: Mutex::new(state),
            dialing: tokio::sync::Mutex::default(),
        }
    }

    pub fn endpoint_count(&self) -> usize {
        self.dialers.len()
    }

    pub fn first_address(&self) -> &str {
        self.dialers.first().map_or("", |dialer| &dialer.endpoint.address)
    }

    /// Returns the URL of the endpoint with this index.
    pub fn url(&self, endpoint: usize) -> String {
        self.dialers[endpoint].endpoint.url(self.uses_tls)
    }

    /// Opens a new connection to the first endpoint. The balancer does not reuse it for calls.
    ///
    /// # Errors
    /// The endpoint cannot be connected to.
    pub async fn open_first(&self) -> Result<CheckedSocket, Error> {
        let dialer = &self.dialers[0];
        match dialer.race(|target| dialer.open(target)).await {
            Ok((socket, _)) => Ok(socket),
            Err(DialError::Fault(fault)) => Err(Error::Tls(fault)),
            Err(DialError::Temporary(_, text)) => Err(Status::unavailable(text).into()),
        }
    }

    pub fn first_dialer(&self) -> &Dialer {
        &self.dialers[0]
    }

    /// Returns why the last attempt to connect failed, or `None` if it succeeded.
    pub fn last_failure(&self) -> Option<String> {
        self.state.lock().last_failure.clone()
    }

    /// Returns the error for a call that timed out: [`Error::Tls`] if an endpoint has a fault and no server responds,
    /// otherwise [`Error::Deadline`].
    pub fn timeout_error(&self) -> Error {
        let state = self.state.lock();
        if state.connection.is_some() {
            return Error::Deadline;
        }
        let latest = state.faults.iter().flatten().max_by_key(|(time, _)| *time);
        latest.map_or(Error::Deadline, |(_, fault)| Error::Tls(fault.clone()))
    }

    /// Returns the open connection, or dials the endpoints until one responds. Callers must set a timeout.
    ///
    /// # Errors
    /// [`Error::Tls`] if every endpoint has a fault.
    pub async fn connection(self: &Arc<Self>) -> Result<Connection, Error> {
        match self.current() {
            Some(connection) => Ok(connection),
            None => self.connect_in_task().await,
        }
    }

    fn connect_in_task(self: &Arc<Self>) -> BoxFuture<'static, Result<Connection, Error>> {
        let balancer = self.clone();
        Box::pin(async move {
            let connected = nonblocking::task::run(async move { balancer.connect().await }).await;
            connected.unwrap_or_else(|| Err(Status::cancelled("the runtime is shutting down").into()))
        })
    }

    fn connect(&self) -> BoxFuture<'_, Result<Connection, Error>> {
        Box::pin(async move {
            let _guard = self.dialing.lock().await;
            if let Some(connection) = self.current() {
                return Ok(connection);
            }

            let order = self.state.lock().dial_order();
            // The number of leading positions in `order` that later ones no longer wait for.
            let failed = &watch::Sender::new(0);
            // The endpoints are dialled in order, but one that hangs does not hold up the others.
            let attempts = order.into_iter().enumerate().map(|(position, endpoint)| {
                Box::pin(async move {
                    let mut delay = HEAD_START.saturating_mul(u32::try_from(position).unwrap_or(u32::MAX));
                    if self.state.lock().recent_refusal(endpoint).is_some() {
                        delay += HEAD_START_OVER_REFUSAL;
                    }
                    let _ = timeout(delay, failed.subscribe().wait_for(|failed| *failed >= position)).await;
                    let on_failure = || failed.send_modify(|failed| *failed = (*failed).max(position + 1));
                    self.dial_until_connected(endpoint, on_failure).await
                })
            });
            select_all(attempts.collect::<Vec<_>>()).await.0
        })
    }

    async fn dial_until_connected(
        &self,
        endpoint: usize,
        on_failure: impl Fn(),
    ) -> Result<Connection, Error> {
        let mut pause = PAUSE_FIRST;
        loop {
            if !self.state.lock().has_recent_fault(endpoint) {
                self.report(endpoint, &ConnectionEvent::Connecting);
                match self.dial(endpoint).await {
                    Ok((channel, socket)) => return Ok(self.set_current(channel, socket, endpoint)),
                    Err(DialError::Temporary(obstacle, reason)) => {
                        self.add_failure(endpoint, obstacle, reason);
                    }
                    Err(DialError::Fault(fault)) => self.add_fault(endpoint, fault),
                }
            }

            if let Some(fault) = self.state.lock().permanent_fault() {
                return Err(Error::Tls(fault));
            }

            on_failure();
            sleep(pause).await;
            pause = (pause * 2).min(PAUSE_MAX);
        }
    }

    /// Discards a connection, so that the next call uses another endpoint. Calls that are running continue.
    pub fn discard(&self, broken: &Connection) {
        let discarded = self.state.lock().connection.take_if(|open| open.serial == broken.serial);
        if discarded.is_some() {
            self.report(broken.endpoint, &ConnectionEvent::Lost);
        }
    }

    /// Discards the connection to a member that has refused a call, and avoids that member for a while.
    pub fn leave(&self, connection: &Connection, refusal: Refusal) {
        if self.endpoint_count() > 1 {
            self.state.lock().refusals[connection.endpoint] = Some((refusal, Instant::now()));
            self.discard(connection);
        }
    }

    /// Discards the connection if another endpoint may serve the call that failed.
    pub fn switch_after(&self, status: &Status, connection: &Connection) {
        let is_broken = status.code() == Code::Unavailable || Delivery::of(status) != Delivery::Possible;
        match refusal_in(status) {
            // Streams are opened again without a limit, and must not need a new connection each time.
            Some(refusal) if connection.has_alternative() => self.leave(connection, refusal),
            None if is_broken => self.discard(connection),
            _ => {}
        }
    }

    /// Returns whether new calls use this connection.
    pub fn is_current(&self, connection: &Connection) -> bool {
        self.state.lock().connection.as_ref().is_some_and(|open| open.serial == connection.serial)
    }

    fn add_failure(&self, endpoint: usize, obstacle: Obstacle, reason: String) {
        self.report(endpoint, &ConnectionEvent::Failed(obstacle, &reason));
        let mut state = self.state.lock();
        state.faults[endpoint] = None;
        state.last_failure = Some(reason);
    }

    fn add_fault(&self, endpoint: usize, fault: Fault) {
        self.report(endpoint, &ConnectionEvent::Failed(fault.obstacle, &fault.text));
        self.state.lock().faults[endpoint] = Some((Instant::now(), fault));
    }

    fn report(&self, endpoint: usize, event: &ConnectionEvent<'_>) {
        if let Some(callback) = &self.on_connection {
            callback(&self.url(endpoint), event);
        }
    }

    fn current(&self) -> Option<Connection> {
        self.state.lock().connection.clone()
    }

    fn set_current(
        &self,
        channel: Channel,
        socket: watch::Receiver<ProtocolCheck>,
        endpoint: usize,
    ) -> Connection {
        self.report(endpoint, &ConnectionEvent::Connected);

        let mut state = self.state.lock();
        state.serial += 1;
        state.next = endpoint + 1;
        state.last_failure = None;
        state.faults[endpoint] = None;

        let address = self.dialers[endpoint].endpoint.address.clone();
        let stay = if state.recent_refusal(endpoint).is_some() { STAY_TIME } else { Duration::ZERO };
        let leave_from = (self.dialers.len() > 1).then(|| Instant::now() + stay);
        let connection = Connection { channel, socket, address, endpoint, serial: state.serial, leave_from };
        state.connection = Some(connection.clone());
        connection
    }

    /// Connects to the first address of an endpoint at which a server responds.
    async fn dial(&self, endpoint: usize) -> Result<(Channel, watch::Receiver<ProtocolCheck>), DialError> {
        let dialer = &self.dialers[endpoint];
        dialer.race(|target| Box::pin(self.dial_target(dialer, target))).await
    }

    /// Connects, and waits for the first bytes of the server. No request is sent before, because passwords, tokens and
    /// values must not be sent unencrypted to a port that expects TLS.
    async fn dial_target(
        &self,
        dialer: &Dialer,
        target: Target<'_>,
    ) -> Result<(Channel, watch::Receiver<ProtocolCheck>), DialError> {
        let (socket, mut check) = dialer.open(target).await?;
        let temporary =
            |error: tonic::transport::Error| DialError::Temporary(Obstacle::Closed, error.to_string());

        // Only used for the `:authority` header, since the connection is already open.
        let host = dialer.endpoint.socket_path().map_or(dialer.endpoint.address.as_str(), |_| "localhost");
        let scheme = if self.uses_tls { "https" } else { "http" };
        let mut tonic = TonicEndpoint::from_shared(format!("{scheme}://{host}"))
            .map_err(temporary)?
            .initial_stream_window_size(self.http2.stream_window_bytes)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
            .keep_alive_while_idle(self.http2.pings_while_idle);
        if let Some(interval) = self.ping_interval {
            tonic = tonic.http2_keep_alive_interval(interval).keep_alive_timeout(self.ping_timeout);
        }

        let channel = tonic.connect_with_connector(TonicConnector(Some(socket))).await;
        let _ = timeout(RESPONSE_TIMEOUT, check.wait_for(Option::is_some)).await;
        let result = check.borrow().clone();

        let unanswered = |obstacle, reason: &str| {
            DialError::Temporary(obstacle, format!("error reading server preface: {reason}"))
        };
        match result {
            Some(Ok(())) => Ok((channel.map_err(temporary)?, check)),
            Some(Err(reason)) => {
                let obstacle = if matches!(reason, NoHttp2::OtherProtocol) {
                    Obstacle::OtherProtocol
                } else {
                    Obstacle::Closed
                };
                let fault = dialer.diagnose(target, &reason).await;
                Err(fault.map_or_else(|| unanswered(obstacle, &reason.to_string()), DialError::Fault))
            }
            None => Err(unanswered(Obstacle::SilentServer, "i/o timeout")),
        }
    }
}

impl State {
    fn recent_refusal(&self, endpoint: usize) -> Option<(Refusal, Instant)> {
        self.refusals[endpoint].filter(|(_, at)| at.elapsed() < AVOID_TIME)
    }

    /// Returns the endpoints in round-robin order. Those whose members refuse calls come last, and among them those that
    /// may recover come first.
    fn dial_order(&self) -> Vec<usize> {
        let count = self.refusals.len();
        let mut order: Vec<_> = (0..count).map(|position| (self.next + position) % count).collect();
        order.sort_by_cached_key(|endpoint| self.recent_refusal(*endpoint));
        order
    }

    fn has_recent_fault(&self, endpoint: usize) -> bool {
        self.faults[endpoint].as_ref().is_some_and(|(time, _)| time.elapsed() < FAULT_PAUSE)
    }

    /// Returns the fault of the first endpoint if all endpoints have faults and no server has responded before.
    /// Otherwise faults are treated as temporary. For example, an expired certificate may be renewed soon.
    fn permanent_fault(&self) -> Option<Fault> {
        let is_permanent = self.serial == 0 && self.faults.iter().all(Option::is_some);
        let first = self.faults.iter().flatten().next();
        first.filter(|_| is_permanent).map(|(_, fault)| fault.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn balancer(endpoint: &str) -> Arc<Balancer> {
        let options = Options::new([endpoint]);
        Arc::new(Balancer::new(&options, &Arc::new(TlsSettings::new(&options).unwrap())))
    }

    /// Answers each connection with the preface of an HTTP/2 server.
    async fn serve(listener: tokio::net::TcpListener) {
        while let Ok((socket, _)) = listener.accept().await {
            if let Ok(mut connection) = h2::server::handshake(socket).await {
                tokio::spawn(async move { drop(connection.accept().await) });
            }
        }
    }

    #[tokio::test]
    async fn callers_that_are_not_polled_do_not_block_others() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let balancer = balancer(&listener.local_addr().unwrap().to_string());
        let mut neglected = [(); 2].map(|()| Box::pin(balancer.connection()));
        for caller in &mut neglected {
            assert!(futures_util::FutureExt::now_or_never(caller).is_none());
        }
        tokio::spawn(serve(listener));

        let connection =
            timeout(RESPONSE_TIMEOUT, balancer.connection()).await.expect("a connection").unwrap();
        for caller in neglected {
            assert_eq!(caller.await.unwrap().serial, connection.serial);
        }
    }

    #[tokio::test]
    async fn dialing_ends_with_its_last_caller() {
        let silent = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let balancer = balancer(&silent.local_addr().unwrap().to_string());
        let _socket = tokio::select! {
            _ = balancer.connection() => panic!("the server has not responded"),
            accepted = silent.accept() => accepted.unwrap(),
        };
        assert!(timeout(RESPONSE_TIMEOUT, balancer.dialing.lock()).await.is_ok());
    }

    #[tokio::test]
    async fn address_that_accepts_and_hangs_does_not_block_the_next_one() {
        let hung = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = hung.local_addr().unwrap().port();
        tokio::spawn(serve(tokio::net::TcpListener::bind(("::1", port)).await.unwrap()));

        // The wildcard stands for both addresses, of which IPv4 comes first.
        assert!(balancer(&format!("0.0.0.0:{port}")).dial(0).await.is_ok());
    }

    #[tokio::test]
    async fn unix_socket_can_be_dialled() {
        let path = std::env::temp_dir().join(format!("balsa-client-{}", std::process::id()));
        let balancer = balancer(&format!("unix://{}", path.display()));
        let Err(DialError::Temporary(Obstacle::NobodyListens, refused)) = balancer.dial(0).await else {
            panic!("expected an error")
        };
        let missing = "no such file or directory";
        let text =
            format!("transport: Error while dialing: dial unix {}: connect: {missing}", path.display());
        assert_eq!(refused, text);
        let listener = tokio::net::UnixListener::bind(&path).unwrap();
        let serve =
            async { h2::server::handshake(listener.accept().await.unwrap().0).await.unwrap().accept().await };
        tokio::select! {
            channel = balancer.dial(0) => drop(channel.unwrap()),
            _ = serve => panic!("the client has sent a request or closed the connection"),
        }
        std::fs::remove_file(&path).unwrap();
    }

    #[test]
    fn pings_are_not_more_frequent_than_servers_allow() {
        for (time_s, expected_s) in [(0, None), (2, Some(10)), (30, Some(30))] {
            let options = Options { keepalive_time: Duration::from_secs(time_s), ..Options::new(["a:1"]) };
            let balancer = Balancer::new(&options, &Arc::new(TlsSettings::new(&options).unwrap()));
            assert_eq!(balancer.ping_interval, expected_s.map(Duration::from_secs));
        }
    }

    #[tokio::test]
    async fn closed_port_is_dialled_again_and_its_error_is_kept() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let closed = listener.local_addr().unwrap().to_string();
        drop(listener);
        let balancer = balancer(&closed);
        let result = tokio::time::timeout(Duration::from_millis(120), balancer.connection()).await;
        assert!(result.is_err(), "must keep dialling while no server listens");
        let reason = balancer.last_failure().unwrap();
        let refused = "connect: connection refused";
        assert_eq!(reason, format!("transport: Error while dialing: dial tcp {closed}: {refused}"));
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn request_that_the_transport_has_lost_ends_with_its_connection() {
        use tokio::io::AsyncWriteExt;

        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let balancer = balancer(&listener.local_addr().unwrap().to_string());
        let (connection, socket) = tokio::join!(balancer.connection(), async {
            let (mut socket, _) = listener.accept().await.unwrap();
            let empty_settings = [0, 0, 0, 4, 0, 0, 0, 0, 0];
            socket.write_all(&empty_settings).await.unwrap();
            socket
        });
        let connection = connection.unwrap();
        let mut lost = std::pin::pin!(connection.unless_closed::<()>(std::future::pending()));
        assert!(timeout(LAST_RESULTS_TIME * 3 / 2, &mut lost).await.is_err(), "the connection is still open");

        drop(socket);
        let result = timeout(Duration::from_secs(120), lost).await.expect("the end of the request");
        assert_eq!(result.unwrap_err().code(), tonic::Code::Unavailable);
    }
}
