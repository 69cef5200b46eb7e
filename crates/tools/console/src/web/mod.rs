//! The HTTP server.
mod guard;
mod response;
mod shared;

use std::collections::HashMap;
use std::convert::Infallible;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use http::request::Parts;
use http::{Method, Request, StatusCode};
use http_body_util::{BodyExt, LengthLimitError, Limited};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Notify;
use tokio::task::{JoinSet, LocalSet};

use self::guard::{Guard, Permit};
use self::response::Response;
use self::shared::Shared;
pub use self::shared::Sharing;
use crate::api::{Api, LoadSample};
use crate::login;
use crate::past::Past;
use crate::problem::{Problem, Result};
use crate::source::{Cluster, Source};

/// Further connections are closed at once.
const CONNECTIONS_MAX: usize = 512;
/// The same limit for one machine, unless that machine is the proxy.
const CONNECTIONS_PER_MACHINE_MAX: usize = 128;
const BODY_BYTES_MAX: usize = 16 << 20;
/// Time to send the head of a request, and again for its body.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
const PAUSE_AFTER_ACCEPT_ERROR: Duration = Duration::from_millis(100);
/// Interval at which the sessions that have ended are dropped.
const SWEEP_INTERVAL: Duration = Duration::from_secs(5);

/// A console that listens, but does not respond yet.
pub struct Server {
    listener: TcpListener,
    address: SocketAddr,
    guard: Guard,
}

impl Server {
    /// Listens on an address, and creates the token.
    ///
    /// # Errors
    /// The address cannot be bound.
    pub async fn bind(address: SocketAddr) -> io::Result<Server> {
        let listener = TcpListener::bind(address).await?;
        Ok(Server { address: listener.local_addr()?, listener, guard: Guard::new() })
    }

    /// Returns the address of the page, with the token.
    pub fn url(&self) -> String {
        format!("http://{}/?token={}", self.address, self.guard.token)
    }

    /// Returns an address that works once, for the command line of a browser.
    pub fn single_use_url(&self) -> String {
        format!("http://{}/?ticket={}", self.address, self.guard.ticket)
    }

    /// Returns the address at which it listens.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Serves whoever has the token, until the future is dropped.
    pub async fn run(self, source: Source, past: Past) -> Infallible {
        let serve = async {
            let site = Personal {
                guard: self.guard,
                api: Api::start(source, Rc::new(past), LoadSample::default(), None),
            };
            accept(&self.listener, Site::Personal(Rc::new(site))).await
        };
        LocalSet::new().run_until(serve).await
    }

    /// Serves whoever logs in as a user of the cluster, until the future is dropped.
    pub async fn run_shared(self, cluster: Cluster, past: Past, sharing: Sharing) -> Infallible {
        let site = Rc::new(Shared::new(cluster, past, sharing));
        let serve = async {
            let accept = accept(&self.listener, Site::Shared(Rc::clone(&site)));
            let mut accept = std::pin::pin!(accept);
            loop {
                let Err(_) = tokio::time::timeout(SWEEP_INTERVAL, &mut accept).await;
                site.sessions.forget_ended();
            }
        };
        LocalSet::new().run_until(serve).await
    }
}

async fn accept(listener: &TcpListener, site: Site) -> Infallible {
    let is_behind_proxy = site.sharing().is_some_and(|sharing| sharing.is_behind_proxy);
    let mut connections = JoinSet::new();
    let mut counts = HashMap::<IpAddr, Rc<()>>::new();
    loop {
        let Ok((socket, peer)) = listener.accept().await else {
            tokio::time::sleep(PAUSE_AFTER_ACCEPT_ERROR).await;
            continue;
        };

        while connections.try_join_next().is_some() {}
        // Each connection holds a clone of the entry of its machine.
        counts.retain(|_, count| Rc::strong_count(count) > 1);
        let count = counts.entry(login::network(peer.ip())).or_default();
        let has_room = is_behind_proxy || Rc::strong_count(count) <= CONNECTIONS_PER_MACHINE_MAX;
        if has_room && connections.len() < CONNECTIONS_MAX {
            let site = site.clone();
            let count = Rc::clone(count);
            connections.spawn_local(async move {
                site.open(socket, peer.ip()).await;
                drop(count);
            });
        }
    }
}

#[derive(Clone)]
enum Site {
    Personal(Rc<Personal>),
    Shared(Rc<Shared>),
}

impl Site {
    fn sharing(&self) -> Option<&Sharing> {
        match self {
            Site::Personal(_) => None,
            Site::Shared(site) => Some(&site.sharing),
        }
    }

    async fn open(&self, socket: TcpStream, peer: IpAddr) {
        let Some(tls) = self.sharing().and_then(|sharing| sharing.tls.as_ref()) else {
            return self.serve(socket, peer).await;
        };
        // The browser explains a failed handshake.
        if let Ok((stream, _)) = tls.accept(socket, None).await {
            self.serve(stream, peer).await;
        }
    }

    async fn serve(&self, stream: impl AsyncRead + AsyncWrite + Unpin, peer: IpAddr) {
        let hang_up = Rc::new(Notify::new());
        let service = service_fn(|request: Request<Incoming>| async {
            let (head, body) = request.into_parts();
            let result = match self {
                Site::Personal(site) => site.respond(&head, body).await,
                Site::Shared(site) => site.respond(peer, &hang_up, &head, body).await,
            };
            Ok::<_, Infallible>(
                result.unwrap_or_else(|problem| response::problem(&problem, head.method == Method::POST)),
            )
        });

        let mut builder = http1::Builder::new();
        builder.timer(TokioTimer::new()).header_read_timeout(REQUEST_TIMEOUT);
        tokio::select! {
            // Errors are ignored, because browsers abort connections whenever the user leaves a view.
            _ = builder.serve_connection(TokioIo::new(stream), service) => {}
            () = hang_up.notified() => {}
        }
    }
}

/// The console of one person.
struct Personal {
    guard: Guard,
    api: Api,
}

impl Personal {
    async fn respond(&self, head: &Parts, body: Incoming) -> Result<Response> {
        match (self.guard.check(head)?, &head.method) {
            (Permit::Login, _) => response::redirect(format!("/?token={}", self.guard.token)),
            (Permit::File(path), &Method::GET | &Method::HEAD) => {
                response::with_cookie(response::file(path)?, self.guard.cookie(head))
            }
            (Permit::Call(name), &Method::POST) => {
                self.api.call(name, &read_body(body, BODY_BYTES_MAX).await?, true).await.map(response::reply)
            }
            _ => Err(wrong_method()),
        }
    }
}

async fn read_body(body: Incoming, bytes_max: usize) -> Result<Bytes> {
    let body = tokio::time::timeout(REQUEST_TIMEOUT, Limited::new(body, bytes_max).collect()).await;
    match body.map_err(Problem::bad_request)? {
        Ok(body) => Ok(body.to_bytes()),
        Err(error) if error.is::<LengthLimitError>() => Err(Problem::new(
            StatusCode::PAYLOAD_TOO_LARGE,
            "The request is too large for the console.",
            "Use `etcdctl` for large files and values.",
        )),
        Err(error) => Err(Problem::bad_request(error)),
    }
}

fn wrong_method() -> Problem {
    Problem::new(
        StatusCode::METHOD_NOT_ALLOWED,
        "The method is wrong.",
        "Use GET for files, and POST for calls.",
    )
}
