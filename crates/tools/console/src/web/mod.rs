//! The HTTP server.
mod guard;
mod response;

use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use http::request::Parts;
use http::{Method, Request, StatusCode};
use http_body_util::{BodyExt, Limited};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::{JoinSet, LocalSet};

use self::guard::{Guard, Permit};
use self::response::Response;
use crate::api::Api;
use crate::past::Past;
use crate::problem::{Problem, Result};
use crate::source::Source;

/// Further connections are closed at once.
const CONNECTIONS_MAX: usize = 128;
const BODY_BYTES_MAX: usize = 16 << 20;
/// Time to send the head of a request, and again for its body.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
const PAUSE_AFTER_ACCEPT_ERROR: Duration = Duration::from_millis(100);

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

    /// Serves requests until the future is dropped.
    pub async fn run(self, source: Source, past: Past) -> Infallible {
        let accept = async {
            let site = Rc::new(Site { guard: self.guard, api: Api::start(source, past) });
            let mut connections = JoinSet::new();
            loop {
                let Ok((socket, _)) = self.listener.accept().await else {
                    tokio::time::sleep(PAUSE_AFTER_ACCEPT_ERROR).await;
                    continue;
                };
                while connections.try_join_next().is_some() {}
                if connections.len() < CONNECTIONS_MAX {
                    connections.spawn_local(Rc::clone(&site).serve(socket));
                }
            }
        };
        LocalSet::new().run_until(accept).await
    }
}

struct Site {
    guard: Guard,
    api: Api,
}

impl Site {
    async fn serve(self: Rc<Site>, socket: TcpStream) {
        let service = service_fn(|request: Request<Incoming>| async {
            let (head, body) = request.into_parts();
            let result = self.respond(&head, body).await;
            Ok::<_, Infallible>(
                result.unwrap_or_else(|problem| response::problem(&problem, head.method == Method::POST)),
            )
        });
        let mut builder = http1::Builder::new();
        builder.timer(TokioTimer::new()).header_read_timeout(REQUEST_TIMEOUT);
        // Browsers abort connections whenever the user leaves a view.
        let _ = builder.serve_connection(TokioIo::new(socket), service).await;
    }

    async fn respond(&self, head: &Parts, body: Incoming) -> Result<Response> {
        match (self.guard.check(head)?, &head.method) {
            (Permit::Login, _) => response::redirect(format!("/?token={}", self.guard.token)),
            (Permit::File(path), &Method::GET | &Method::HEAD) => {
                response::file(path, self.guard.cookie(head))
            }
            (Permit::Call(name), &Method::POST) => {
                let body =
                    tokio::time::timeout(REQUEST_TIMEOUT, Limited::new(body, BODY_BYTES_MAX).collect()).await;
                let body = body.map_err(Problem::bad_request)?.map_err(Problem::bad_request)?.to_bytes();
                self.api.call(name, &body).await.map(response::reply)
            }
            _ => Err(Problem::new(
                StatusCode::METHOD_NOT_ALLOWED,
                "The method is wrong.",
                "Use GET for files, and POST for calls.",
            )),
        }
    }
}
