//! A gRPC client with low overhead: many connections in one thread with epoll, and batched writes. It implements the
//! subset of HTTP/2 that it needs, and checks the status of every call. It also sends requests to the JSON gateway
//! over HTTP/1.1.
mod connection;
pub mod frame;
pub mod hpack;
mod http1;
mod poller;
mod socket;
mod stream;
mod target;

use std::net::TcpStream;
use std::os::fd::AsFd;
use std::time::{Duration, Instant};

use connection::Connection;
pub use connection::FlowControl;
use http1::Http1Connection;
use poller::Poller;
pub use socket::Socket;
pub use stream::Event;
pub use target::Target;

use crate::Result;

/// Timeout of a unary call.
const CALL_TIMEOUT: Duration = Duration::from_secs(600);

/// Identifies a call by its connection and stream.
#[derive(Clone, Copy, Debug)]
pub struct CallId {
    connection: u32,
    stream: u32,
}

/// A connection over a non-blocking socket.
trait Transport: Send {
    fn socket(&self) -> &TcpStream;

    /// Starts a call with its first message, and returns its stream. `last` means that no other message follows.
    /// Nothing is written before [`Transport::flush`].
    fn call(&mut self, method: &str, call: u32, message: &[u8], last: bool) -> u32;

    /// Sends another message in a call.
    fn send(&mut self, stream: u32, message: &[u8], last: bool);

    /// Writes buffered output. Returns true if some is left because the socket is full.
    fn flush(&mut self) -> std::io::Result<bool>;

    /// Reads from the socket after epoll has reported it as readable, and appends the resulting events.
    fn receive(&mut self, events: &mut Vec<Event>) -> std::result::Result<(), String>;
}

pub struct Client {
    poller: Poller,
    /// Reusable buffer for the result of a wait.
    ready: Vec<(usize, bool)>,
    connections: Vec<Box<dyn Transport>>,
    /// Connections with output.
    unwritten: Vec<u32>,
    /// Whether each connection is waiting until its socket is writable.
    full: Vec<bool>,
}

impl Client {
    /// Opens connections to a server. Without `keep_bodies` only the lengths of messages are reported.
    pub fn connect(target: impl Into<Target>, connections: usize, keep_bodies: bool) -> Result<Client> {
        Client::connect_all(&[target.into()], connections, keep_bodies)
    }

    /// Like [`Client::connect`], with the connections distributed among several servers.
    pub fn connect_all(targets: &[Target], connections: usize, keep_bodies: bool) -> Result<Client> {
        Client::open(connections, |nth| Connection::open(&targets[nth % targets.len()], keep_bodies))
    }

    /// Opens HTTP/1.1 connections to a server. The method of a call is the path of a POST request, and its message is
    /// the body. Each connection has one call at a time. A call fails unless its status is 200.
    pub fn connect_http1(target: impl Into<Target>, connections: usize) -> Result<Client> {
        let target = target.into();
        Client::open(connections, |_| Http1Connection::open(&target))
    }

    fn open<T: Transport + 'static>(
        connections: usize,
        open: impl Fn(usize) -> std::io::Result<T>,
    ) -> Result<Client> {
        let opened = (0..connections).map(|nth| Ok(Box::new(open(nth)?) as Box<dyn Transport>));
        let opened = opened.collect::<Result<Vec<_>>>()?;
        let poller = Poller::new(opened.iter().map(|connection| connection.socket().as_fd()))?;
        let unwritten = (0..connections as u32).collect();
        Ok(Client {
            poller,
            ready: Vec::new(),
            connections: opened,
            unwritten,
            full: vec![false; connections],
        })
    }

    /// Starts a call on connection `nth` modulo their number. `last` means that no other message follows.
    pub fn call(&mut self, nth: usize, method: &str, call: u32, message: &[u8], last: bool) -> CallId {
        let connection = (nth % self.connections.len()) as u32;
        self.unwritten.push(connection);
        let stream = self.connections[connection as usize].call(method, call, message, last);
        CallId { connection, stream }
    }

    /// Sends another message in a call.
    pub fn send(&mut self, id: CallId, message: &[u8]) {
        self.unwritten.push(id.connection);
        self.connections[id.connection as usize].send(id.stream, message, false);
    }

    /// Writes pending output, then waits for events and appends them. Appends none if `timeout` expires.
    pub fn poll(&mut self, timeout: Duration, events: &mut Vec<Event>) -> Result<()> {
        let start = Instant::now();
        loop {
            self.write()?;
            let rest = timeout.saturating_sub(start.elapsed());
            self.read(rest, events)?;
            if !events.is_empty() || start.elapsed() >= timeout {
                return Ok(());
            }
        }
    }

    /// Writes pending output and reads once, at the latest at `deadline`. Unlike [`Client::poll`] it does not round the
    /// time up to milliseconds on Linux, which would add to the latency of scheduled requests.
    pub fn poll_until(&mut self, deadline: Instant, events: &mut Vec<Event>) -> Result<()> {
        self.write()?;
        let timeout = deadline.saturating_duration_since(Instant::now());
        #[cfg(target_os = "linux")]
        let timeout = self.poller.wait_precisely(timeout).map(|()| Duration::ZERO)?;
        self.read(timeout, events)
    }

    fn read(&mut self, timeout: Duration, events: &mut Vec<Event>) -> Result<()> {
        // epoll takes whole milliseconds. Round up to avoid busy waiting.
        let timeout = Duration::from_millis(timeout.as_micros().div_ceil(1000) as u64);
        let sockets = self.connections.iter().map(|connection| connection.socket().as_fd());
        match self.poller.wait(sockets, timeout.try_into()?, &mut self.ready) {
            Err(nix::errno::Errno::EINTR) => {}
            other => other?,
        }

        for (index, must_read) in self.ready.drain(..) {
            if must_read {
                self.connections[index].receive(events)?;
            }
            self.unwritten.push(index as u32);
        }
        Ok(())
    }

    fn write(&mut self) -> Result<()> {
        self.unwritten.sort_unstable();
        self.unwritten.dedup();
        for index in self.unwritten.drain(..) {
            let connection = &mut self.connections[index as usize];
            let full = connection.flush()?;
            let was_full = std::mem::replace(&mut self.full[index as usize], full);
            if was_full != full {
                self.poller.set_full(index as usize, connection.socket().as_fd(), full)?;
            }
        }
        Ok(())
    }

    /// Makes a call on an idle client and returns the last message of the response.
    pub fn unary(&mut self, method: &str, message: &impl prost::Message) -> Result<Vec<u8>> {
        self.unary_bytes(method, &message.encode_to_vec())
    }

    /// Like [`Client::unary`], with an encoded request.
    pub fn unary_bytes(&mut self, method: &str, message: &[u8]) -> Result<Vec<u8>> {
        self.call(0, method, 0, message, true);
        let mut events = Vec::new();
        let mut response = Vec::new();
        loop {
            self.poll(CALL_TIMEOUT, &mut events)?;
            if events.is_empty() {
                return Err(format!("{method}: no response for {CALL_TIMEOUT:?}").into());
            }
            for event in events.drain(..) {
                match event {
                    Event::Message { body, .. } => response = body,
                    Event::Ended { result, .. } => {
                        return result.map(|()| response).map_err(|e| format!("{method}: {e}").into());
                    }
                }
            }
        }
    }
}
