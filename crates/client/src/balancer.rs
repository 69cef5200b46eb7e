//! Keeps one connection, and connects to the next endpoint when it breaks.
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::watch;
use tonic::transport::{Channel, Endpoint as TonicEndpoint};

use crate::dial::{DialError, Dialer, TlsSettings, TonicConnector};
use crate::endpoint::{Endpoint, Security};
use crate::fault::Fault;
use crate::socket::{CheckedSocket, ProtocolCheck};
use crate::{ConnectionCallback, ConnectionEvent, Error, Options};

/// Delay before the next attempt if no endpoint accepts a connection. Doubles with each failure, up to [`PAUSE_MAX`].
const PAUSE_FIRST: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// Time before an endpoint with a [`Fault`] is dialled again.
const FAULT_PAUSE: Duration = Duration::from_secs(3);
/// HTTP/2 flow-control windows. They are large so that snapshots and long ranges do not wait for window updates.
const STREAM_WINDOW_BYTES: u32 = 4 << 20;
const CONNECTION_WINDOW_BYTES: u32 = 8 << 20;

/// An open connection to one endpoint.
#[derive(Clone)]
pub(crate) struct Connection {
    pub channel: Channel,
    pub address: String,
    /// Index of the endpoint.
    endpoint: usize,
    check: watch::Receiver<ProtocolCheck>,
    /// Identifies the connection, so that a late error of a previous one does not discard its successor.
    serial: u64,
}

impl Connection {
    /// Waits for the first bytes of the server, and returns whether they are HTTP/2.
    pub async fn is_accepted(&self) -> bool {
        let mut check = self.check.clone();
        let result = check.wait_for(Option::is_some).await;
        result.is_ok_and(|check| matches!(*check, Some(Ok(()))))
    }

    /// Returns whether the server closed the connection or responded with another protocol than HTTP/2.
    pub fn is_refused(&self) -> bool {
        matches!(*self.check.borrow(), Some(Err(_)))
    }

    fn has_responded(&self) -> bool {
        matches!(*self.check.borrow(), Some(Ok(())))
    }
}

/// Provides a connection to any of the endpoints.
pub(crate) struct Balancer {
    dialers: Vec<Arc<Dialer>>,
    uses_tls: bool,
    keepalive_time: Duration,
    keepalive_timeout: Duration,
    on_connection: Option<Arc<ConnectionCallback>>,
    state: Mutex<State>,
    /// Only one task dials at a time.
    dialing: tokio::sync::Mutex<()>,
}

#[derive(Default)]
struct State {
    connection: Option<Connection>,
    /// Index of the endpoint to dial next.
    next: usize,
    serial: u64,
    last_failure: Option<String>,
    /// The last fault of each endpoint.
    faults: Vec<Option<(Instant, Fault)>>,
    /// Whether a server has responded before. If so, faults are treated as temporary. For example, an expired
    /// certificate may be renewed soon.
    has_worked: bool,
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
        let dialer =
            |endpoint| Arc::new(Dialer::new(endpoint, uses_tls, settings.clone(), options.dial_timeout));
        let dialers: Vec<_> = endpoints.into_iter().map(dialer).collect();
        let state = State { faults: vec![None; dialers.len()], ..State::default() };
        Balancer {
            dialers,
            uses_tls,
            keepalive_time: options.keepalive_time,
            keepalive_timeout: options.keepalive_timeout,
            on_connection: options.on_connection.clone(),
            state: Mutex::new(state),
            dialing: tokio::sync::Mutex::default(),
        }
    }

    pub fn first_address(&self) -> &str {
        self.dialers.first().map_or("", |dialer| &dialer.endpoint.address)
    }

    /// Opens a new connection to the first endpoint. The balancer does not reuse it for calls.
    ///
    /// # Errors
    /// The endpoint cannot be connected to.
    pub async fn open_first(&self) -> Result<CheckedSocket, Error> {
        match self.dialers[0].open().await {
            Ok((socket, _)) => Ok(socket),
            Err(DialError::Fault(fault)) => Err(Error::Tls(fault.text)),
            Err(DialError::Temporary(text)) => Err(tonic::Status::unavailable(text).into()),
        }
    }

    /// Returns why the last attempt to connect failed, or `None` if it succeeded.
    pub fn last_failure(&self) -> Option<String> {
        self.state.lock().last_failure.clone()
    }

    /// Returns the error for a call that timed out: [`Error::Tls`] if an endpoint has a fault and no server responds,
    /// otherwise [`Error::Deadline`].
    pub fn timeout_error(&self) -> Error {
        let state = self.state.lock();
        if state.connection.as_ref().is_some_and(Connection::has_responded) {
            return Error::Deadline;
        }
        let latest = state.faults.iter().flatten().max_by_key(|(time, _)| *time);
        latest.map_or(Error::Deadline, |(_, fault)| Error::Tls(fault.text.clone()))
    }

    /// Returns the open connection, or dials the endpoints in turn until one accepts. Callers must set a timeout.
    ///
    /// # Errors
    /// [`Error::Tls`] if every endpoint has a fault.
    pub async fn connection(&self) -> Result<Connection, Error> {
        if let Some(connection) = self.current() {
            return Ok(connection);
        }
        let _guard = self.dialing.lock().await;
        let mut pause = PAUSE_FIRST;
        loop {
            for _ in &self.dialers {
                if let Some(connection) = self.current() {
                    return Ok(connection);
                }
                let endpoint = self.state.lock().next % self.dialers.len();
                if !self.state.lock().has_recent_fault(endpoint) {
                    self.report(endpoint, &ConnectionEvent::Connecting);
                    match self.dial(endpoint).await {
                        Ok((channel, check)) => return Ok(self.set_current(channel, check, endpoint)),
                        Err(DialError::Temporary(reason)) => self.add_failure(endpoint, reason),
                        Err(DialError::Fault(fault)) => self.add_fault(endpoint, fault),
                    }
                }
                self.state.lock().next = endpoint.wrapping_add(1);
            }
            if let Some(fault) = self.state.lock().permanent_fault() {
                return Err(Error::Tls(fault));
            }
            tokio::time::sleep(pause).await;
            pause = (pause * 2).min(PAUSE_MAX);
        }
    }

    /// Discards a broken connection, so that the next call uses another endpoint.
    ///
    /// Returns the fault if the server does not accept connections with the client's settings.
    pub async fn discard(&self, broken: &Connection) -> Option<Fault> {
        let is_current = {
            let mut state = self.state.lock();
            if broken.has_responded() {
                state.has_worked = true;
                state.faults[broken.endpoint] = None;
            }
            let is_current = state.connection.as_ref().is_some_and(|open| open.serial == broken.serial);
            if is_current {
                state.connection = None;
                state.next = state.next.wrapping_add(1);
            }
            is_current
        };
        if is_current {
            self.report(broken.endpoint, &ConnectionEvent::Lost);
        }
        let Some(Err(error)) = broken.check.borrow().clone() else { return None };
        let fault = self.dialers[broken.endpoint].diagnose(&error).await?;
        self.add_fault(broken.endpoint, fault.clone());
        Some(fault)
    }

    fn add_failure(&self, endpoint: usize, reason: String) {
        self.report(endpoint, &ConnectionEvent::Failed(&reason));
        let mut state = self.state.lock();
        state.faults[endpoint] = None;
        state.last_failure = Some(reason);
    }

    fn add_fault(&self, endpoint: usize, fault: Fault) {
        self.report(endpoint, &ConnectionEvent::Failed(&fault.text));
        self.state.lock().faults[endpoint] = Some((Instant::now(), fault));
    }

    fn report(&self, endpoint: usize, event: &ConnectionEvent<'_>) {
        if let Some(callback) = &self.on_connection {
            callback(&self.dialers[endpoint].endpoint.url(self.uses_tls), event);
        }
    }

    fn current(&self) -> Option<Connection> {
        self.state.lock().connection.clone()
    }

    fn set_current(
        &self,
        channel: Channel,
        check: watch::Receiver<ProtocolCheck>,
        endpoint: usize,
    ) -> Connection {
        self.report(endpoint, &ConnectionEvent::Connected);
        let mut state = self.state.lock();
        state.serial += 1;
        state.last_failure = None;
        let address = self.dialers[endpoint].endpoint.address.clone();
        let connection = Connection { channel, address, endpoint, check, serial: state.serial };
        state.connection = Some(connection.clone());
        connection
    }

    async fn dial(&self, endpoint: usize) -> Result<(Channel, watch::Receiver<ProtocolCheck>), DialError> {
        let dialer = &self.dialers[endpoint];
        let (socket, check) = dialer.open().await?;
        let temporary = |error: tonic::transport::Error| DialError::Temporary(error.to_string());
        // Only used for the `:authority` header, since the connection is already open.
        let host = dialer.endpoint.socket_path().map_or(dialer.endpoint.address.as_str(), |_| "localhost");
        let scheme = if self.uses_tls { "https" } else { "http" };
        let tonic = TonicEndpoint::from_shared(format!("{scheme}://{host}"))
            .map_err(temporary)?
            .initial_stream_window_size(STREAM_WINDOW_BYTES)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
            .http2_keep_alive_interval(self.keepalive_time)
            .keep_alive_timeout(self.keepalive_timeout);
        let connector = TonicConnector { first: Some(socket), dialer: dialer.clone() };
        match tonic.connect_with_connector(connector).await {
            Ok(channel) => Ok((channel, check)),
            Err(error) => {
                let Some(Err(reason)) = check.borrow().clone() else { return Err(temporary(error)) };
                Err(dialer.diagnose(&reason).await.map_or_else(|| temporary(error), DialError::Fault))
            }
        }
    }
}

impl State {
    fn has_recent_fault(&self, endpoint: usize) -> bool {
        self.faults[endpoint].as_ref().is_some_and(|(time, _)| time.elapsed() < FAULT_PAUSE)
    }

    /// Returns the fault of the first endpoint if all endpoints have faults and no server has responded before.
    fn permanent_fault(&self) -> Option<String> {
        let is_permanent = !self.has_worked && self.faults.iter().all(Option::is_some);
        let first = self.faults.iter().flatten().next();
        first.filter(|_| is_permanent).map(|(_, fault)| fault.text.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn balancer(endpoint: &str) -> Balancer {
        let options = Options::new([endpoint]);
        Balancer::new(&options, &Arc::new(TlsSettings::new(&options).unwrap()))
    }

    #[tokio::test]
    async fn unix_socket_can_be_dialled() {
        let path = std::env::temp_dir().join(format!("balsa-client-{}", std::process::id()));
        let balancer = balancer(&format!("unix://{}", path.display()));
        let Err(DialError::Temporary(refused)) = balancer.dial(0).await else { panic!("expected an error") };
        let missing = "no such file or directory";
        let text =
            format!("transport: Error while dialing: dial unix {}: connect: {missing}", path.display());
        assert_eq!(refused, text);
        let listener = tokio::net::UnixListener::bind(&path).unwrap();
        balancer.dial(0).await.map(drop).unwrap();
        listener.accept().await.unwrap();
        std::fs::remove_file(&path).unwrap();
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
}
