//! Calls with encoded messages and the metadata of other clients, for the gRPC proxy. The module is internal to Balsa.
//!
//! A call is only sent again if no member can have executed it. All other retries are left to its client.
use std::convert::Infallible;
use std::future::poll_fn;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::header::{CONTENT_TYPE, TE};
use http::{HeaderMap, HeaderValue, Method, Uri};
use http_body_util::{BodyExt, Full, StreamBody};
use hyper::body::Frame;
use parking_lot::Mutex;
use proto::refusal::{HAS_ALTERNATIVE, NO_CONNECTION};
use tokio::sync::mpsc;
use tokio_stream::StreamExt;
use tokio_stream::wrappers::ReceiverStream;
use tonic::body::Body;
use tonic::codegen::Service;
use tonic::{Code, Status};

use crate::balancer::{Balancer, Connection, Http2Settings};
use crate::dial::TlsSettings;
use crate::endpoint::{Endpoint, Security};
use crate::refusals::{Next, Refusals, refusal_in};
use crate::retry::Delivery;
use crate::{Client, Error, Options, error};

/// The maximum that a member can send on a call whose responses are not read, and in one round trip. It exceeds the
/// default limits of TCP on Linux.
pub const STREAM_WINDOW_BYTES: u32 = 8 << 20;
/// Capacity of the queue for the further requests of a call.
const REQUESTS_MAX: usize = 16;
/// Time that a call waits for a connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Minimum time between two changes of the member because of its errors. Each change costs a connection.
const SWITCH_INTERVAL: Duration = Duration::from_secs(1);
const PAUSE_BETWEEN_ATTEMPTS: Duration = Duration::from_millis(5);

/// Sends calls to one member at a time, on one connection.
pub struct Relay {
    options: Options,
    tls: Arc<TlsSettings>,
    route: Mutex<Arc<Route>>,
}

/// A list of endpoints with its connection.
struct Route {
    endpoints: Vec<String>,
    balancer: Arc<Balancer>,
    switched_at: Mutex<Option<Instant>>,
}

/// The response body of a call. Dropping it and the queue of requests cancels the call.
pub struct Responses {
    body: Body,
    link: Link,
}

/// The connection of a call.
#[derive(Clone)]
pub struct Link {
    route: Arc<Route>,
    connection: Connection,
}

impl Relay {
    /// Creates a relay without connecting. The credentials and size limits in `options` are not used.
    ///
    /// # Errors
    /// [`Error::NoEndpoints`] or [`Error::Files`].
    pub fn new(options: Options, pings_while_idle: bool) -> Result<Relay, Error> {
        if options.endpoints.is_empty() {
            return Err(Error::NoEndpoints);
        }
        let tls = Arc::new(TlsSettings::anonymous(&options)?);
        let http2 = Http2Settings { stream_window_bytes: STREAM_WINDOW_BYTES, pings_while_idle };
        Ok(Relay { route: Mutex::new(Route::new(&options, &tls, http2)), options, tls })
    }

    /// Replaces the endpoints for new calls, and returns them if they have changed. Endpoints whose scheme would turn
    /// TLS on or off are left out. If none remains, nothing changes.
    pub fn set_endpoints(&self, mut endpoints: Vec<String>) -> Option<Vec<String>> {
        let mut route = self.route.lock();
        let uses_tls = |text: &str| match Endpoint::parse(text).security {
            Security::Unspecified => self.tls.is_configured(),
            security => security == Security::Tls,
        };
        endpoints.retain(|text| uses_tls(text) == route.balancer.uses_tls);
        endpoints.sort();
        endpoints.dedup();
        if endpoints.is_empty() || endpoints == route.endpoints {
            return None;
        }

        let options = Options { endpoints, ..self.options.clone() };
        *route = Route::new(&options, &self.tls, route.balancer.http2);
        Some(options.endpoints)
    }

    /// Starts a call with `first`, a message with its gRPC frame header. If `is_streaming`, also returns the queue for
    /// further requests, which closes the sending side when it is dropped.
    ///
    /// # Errors
    /// The status of a member that refuses the call at once, or Unavailable.
    pub async fn call(
        &self,
        path: &'static str,
        metadata: &HeaderMap,
        first: Bytes,
        is_streaming: bool,
    ) -> Result<(Option<mpsc::Sender<Bytes>>, Responses), Status> {
        let mut connect_until = tokio::time::Instant::now() + CONNECT_TIMEOUT;
        let mut was_refused = false;
        let mut refusals = Refusals::default();
        loop {
            let route = self.route.lock().clone();
            let connected = tokio::time::timeout_at(connect_until, route.balancer.connection()).await;
            let Ok(Ok(connection)) = connected else { return Err(Status::unavailable(NO_CONNECTION)) };
            let connection = refusals.prepare(connection);

            let (sender, body) = request_body(first.clone(), is_streaming);
            let mut metadata = metadata.clone();
            if connection.has_alternative() {
                metadata.insert(HAS_ALTERNATIVE, HeaderValue::from_static("true"));
            }
            let status = match send(&connection, path, metadata, body).await {
                Ok(body) => return Ok((sender, Responses { body, link: Link { route, connection } })),
                Err(status) => status,
            };

            if let Some(refusal) = refusal_in(&status) {
                if refusals.add(refusal, &connection, &route.balancer) != Next::Endpoint {
                    return Err(status);
                }
                // The call may have waited at the member.
                connect_until = tokio::time::Instant::now() + CONNECT_TIMEOUT;
                continue;
            }

            match Delivery::of(&status) {
                Delivery::NotSent => {}
                Delivery::Refused if !was_refused => was_refused = true,
                _ => return Err(route.on_failure(status, &connection)),
            }
            route.balancer.discard(&connection);
            tokio::time::sleep(PAUSE_BETWEEN_ATTEMPTS).await;
        }
    }

    /// Moves to the next member unless `is_healthy`, which asks the current one, returns true. Returns whether the
    /// member was left.
    pub async fn leave_unless(&self, is_healthy: impl Future<Output = bool>) -> bool {
        let route = self.route.lock().clone();
        if route.endpoints.len() > 1
            && let Ok(Ok(connection)) =
                tokio::time::timeout(CONNECT_TIMEOUT, route.balancer.connection()).await
            && !is_healthy.await
        {
            route.switch(&connection);
            return !route.balancer.is_current(&connection);
        }
        false
    }

    /// Returns the time in which calls that fail with Unavailable get to all other endpoints.
    pub fn rotation_time(&self) -> Duration {
        let others = self.route.lock().endpoints.len() - 1;
        SWITCH_INTERVAL.saturating_mul(u32::try_from(others).unwrap_or(u32::MAX))
    }

    /// Returns whether new calls use `link`.
    pub fn is_current(&self, link: &Link) -> bool {
        Arc::ptr_eq(&self.route.lock(), &link.route) && link.route.balancer.is_current(&link.connection)
    }

    /// Returns the response of the current member to a GET request. Callers must set a timeout.
    ///
    /// # Errors
    /// The connection failed, or there was no response.
    pub async fn http_get(&self, path: &str) -> Result<http::Response<String>, Error> {
        let route = self.route.lock().clone();
        let connection = route.balancer.connection().await?;
        let options =
            Options { endpoints: vec![route.balancer.url(connection.endpoint)], ..self.options.clone() };
        let client = Client {
            deadline: None,
            accepts_damage: false,
            requires_token: false,
            balancer: Arc::new(Balancer::new(&options, &self.tls)),
            options: Arc::new(options),
            tls: self.tls.clone(),
            tokens: Arc::default(),
            timeout: None,
        };
        client.http_get(path).await.inspect_err(|_| route.switch(&connection))
    }
}

impl Route {
    fn new(options: &Options, tls: &Arc<TlsSettings>, http2: Http2Settings) -> Arc<Route> {
        let mut balancer = Balancer::new(options, tls);
        balancer.http2 = http2;
        let balancer = Arc::new(balancer);
        Arc::new(Route { endpoints: options.endpoints.clone(), balancer, switched_at: Mutex::default() })
    }

    /// Returns the status for the client of a failed call, and leaves a member that is unavailable.
    fn on_failure(&self, status: Status, connection: &Connection) -> Status {
        let is_local = std::error::Error::source(&status).is_some();
        let status = match is_local.then(|| error::with_go_text(status.clone())) {
            Some(local) if local.code() == Code::DeadlineExceeded => local,
            Some(local) => Status::unavailable(local.message()),
            None => status,
        };

        if refusal_in(&status).is_some() {
            self.balancer.switch_after(&status, connection);
        } else if status.code() == Code::Unavailable {
            self.switch(connection);
        }
        status
    }

    fn switch(&self, connection: &Connection) {
        let mut switched_at = self.switched_at.lock();
        if self.endpoints.len() > 1 && switched_at.is_none_or(|at| at.elapsed() >= SWITCH_INTERVAL) {
            *switched_at = Some(Instant::now());
            self.balancer.discard(connection);
        }
    }
}

fn request_body(first: Bytes, is_streaming: bool) -> (Option<mpsc::Sender<Bytes>>, Body) {
    if !is_streaming {
        return (None, Body::new(Full::new(first)));
    }
    let (sender, receiver) = mpsc::channel(REQUESTS_MAX);
    // The channel is new, so it has capacity.
    let _ = sender.try_send(first);
    let frames = ReceiverStream::new(receiver).map(|bytes| Ok::<_, Infallible>(Frame::data(bytes)));
    (Some(sender), Body::new(StreamBody::new(frames)))
}

/// Sends a request, and returns the body of the response.
async fn send(
    connection: &Connection,
    path: &'static str,
    metadata: HeaderMap,
    body: Body,
) -> Result<Body, Status> {
    let mut request = http::Request::new(body);
    *request.method_mut() = Method::POST;
    *request.version_mut() = http::Version::HTTP_2;
    *request.uri_mut() = Uri::from_static(path);
    *request.headers_mut() = metadata;
    request.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    request.headers_mut().insert(TE, HeaderValue::from_static("trailers"));

    let mut channel = connection.channel.clone();
    let failed = |error: tonic::transport::Error| Status::from_error(Box::new(error));
    poll_fn(|cx| channel.poll_ready(cx)).await.map_err(failed)?;
    let response = async { channel.call(request).await.map_err(failed) };
    let (head, body) = connection.unless_closed(response).await?.into_parts();

    match Status::from_header_map(&head.headers) {
        Some(status) => Err(status),
        None if head.status.is_success() => Ok(body),
        None => Err(Status::unavailable(format!(
            "unexpected HTTP status code received from server: {}",
            head.status
        ))),
    }
}

impl Link {
    /// Sends a request without metadata, and waits for any response or error. Callers must set a timeout.
    pub async fn probe(&self, path: &'static str, request: Bytes) {
        let _ = send(&self.connection, path, HeaderMap::new(), Body::new(Full::new(request))).await;
    }
}

impl Responses {
    /// Returns the connection of the call.
    pub fn link(&self) -> Link {
        self.link.clone()
    }

    /// Returns the next bytes, or `None` after the status OK. No data is lost if the future is dropped.
    ///
    /// # Errors
    /// The status of the member, or Unavailable if the connection has failed.
    pub async fn data(&mut self) -> Result<Option<Bytes>, Status> {
        let status = match self.body.frame().await.map(|frame| frame.map(Frame::into_data)) {
            Some(Ok(Ok(data))) => return Ok(Some(data)),
            Some(Ok(Err(frame))) => frame.trailers_ref().and_then(Status::from_header_map),
            Some(Err(status)) => Some(status),
            None => None,
        };

        let status = status
            .unwrap_or_else(|| Status::unavailable("server closed the stream without sending trailers"));
        if status.code() == Code::Ok {
            return Ok(None);
        }
        Err(self.link.route.on_failure(status, &self.link.connection))
    }
}
