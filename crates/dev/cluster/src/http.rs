//! The HTTP/1.1 client of the tests and the development tools. It blocks. Tests that control the timing or look at
//! the framing can encode a request, and read a response, part by part.

use std::fmt::Display;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use crate::WAIT_MAX;

/// The request line and the headers of a request.
#[must_use]
pub struct Request(String);

impl Request {
    /// Creates a request. `Host` is 127.0.0.1, unless it is added as a header.
    pub fn new(method: &str, path: &str) -> Request {
        Request(format!("{method} {path} HTTP/1.1\r\n"))
    }

    /// Adds headers.
    pub fn headers(mut self, headers: &[(&str, impl Display)]) -> Request {
        self.0.extend(headers.iter().map(|(name, value)| format!("{name}: {value}\r\n")));
        self
    }

    /// Adds the headers with which a member identifies itself to a peer. The IDs are hexadecimal.
    pub fn peer(self, cluster_id: &str, member_id: &str) -> Request {
        self.headers(&[("X-Etcd-Cluster-ID", cluster_id), ("X-Server-From", member_id)])
            .headers(&[("X-Server-Version", "3.7.5"), ("X-Min-Cluster-Version", "3.0.0")])
    }

    /// Asks the server to close the connection after the response.
    pub fn close(self) -> Request {
        self.headers(&[("Connection", "close")])
    }

    /// Returns the text that precedes a body of `length` bytes, or a chunked body if `length` is `None`.
    pub fn head(&self, length: Option<usize>) -> String {
        let host = if self.0.contains("\nHost: ") { "" } else { "Host: 127.0.0.1\r\n" };
        let framing = length.map_or("Transfer-Encoding: chunked".into(), |n| format!("Content-Length: {n}"));
        format!("{}{host}{framing}\r\n\r\n", self.0)
    }

    /// Returns the whole request.
    pub fn encode(&self, body: &[u8]) -> Vec<u8> {
        [self.head(Some(body.len())).as_bytes(), body].concat()
    }

    /// Sends the request on a new connection to a port on loopback.
    pub fn send(self, port: u16, body: &[u8]) -> io::Result<Response> {
        self.close().send_on(connect(port, WAIT_MAX)?, body)
    }

    /// Sends the request on an existing connection.
    pub fn send_on(&self, mut stream: impl Read + Write, body: &[u8]) -> io::Result<Response> {
        stream.write_all(&self.encode(body))?;
        Response::read(stream)
    }
}

/// A complete response.
#[derive(Default)]
pub struct Response {
    /// The status code.
    pub status: u16,
    /// The status line and the headers, as received.
    pub head: String,
    /// The body, without the framing of chunks.
    pub body: Vec<u8>,
}

impl Response {
    /// Reads a response. Follows its framing, because Go etcd does not always close a connection when asked to.
    pub fn read(stream: impl Read) -> io::Result<Response> {
        Response::read_until(stream, |_| false)
    }

    /// Like [`Response::read`], but stops within a chunked body as soon as that `is_enough`.
    pub fn read_until(stream: impl Read, is_enough: impl Fn(&[u8]) -> bool) -> io::Result<Response> {
        let mut stream = BufReader::new(stream);
        let mut response = Response::read_head(&mut stream)?;
        if let Some(length) = response.header("content-length") {
            response.body = read_bytes(&mut stream, length.parse().map_err(io::Error::other)?)?;
        } else if response.header("transfer-encoding") == Some("chunked") {
            loop {
                let chunk = read_chunk(&mut stream)?;
                response.body.extend(&chunk);
                if chunk.is_empty() || is_enough(&response.body) {
                    break;
                }
            }
        } else if response.status != 204 {
            stream.read_to_end(&mut response.body)?;
        }
        Ok(response)
    }

    /// Reads the status line and the headers, and leaves the body in the stream.
    pub fn read_head(stream: &mut impl BufRead) -> io::Result<Response> {
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            head += &read_line(stream)?;
        }
        let status = head.split(' ').nth(1).unwrap_or("").parse().map_err(io::Error::other)?;
        Ok(Response { status, head, body: Vec::new() })
    }

    /// Returns the names and values of the headers, as received.
    pub fn headers(&self) -> impl Iterator<Item = (&str, &str)> {
        self.head.lines().skip(1).filter_map(|line| line.split_once(": "))
    }

    /// Returns the value of a header.
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers().find_map(|(key, value)| key.eq_ignore_ascii_case(name).then_some(value))
    }

    /// Returns the body as text.
    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }
}

/// Reads a chunk of a body. The last one is empty. Like the other readers, fails with `UnexpectedEof` if the stream
/// ends too early.
pub fn read_chunk(stream: &mut impl BufRead) -> io::Result<Vec<u8>> {
    let length = usize::from_str_radix(read_line(stream)?.trim(), 16).map_err(io::Error::other)?;
    let chunk = read_bytes(stream, length)?;
    // Only the last chunk can have trailers.
    while read_line(stream)? != "\r\n" {
        if length > 0 {
            return Err(io::Error::other("a chunk is longer than announced"));
        }
    }
    Ok(chunk)
}

/// Reads exactly `length` bytes.
pub fn read_bytes(stream: &mut impl Read, length: usize) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; length];
    stream.read_exact(&mut bytes)?;
    Ok(bytes)
}

fn read_line(stream: &mut impl BufRead) -> io::Result<String> {
    let mut line = Vec::new();
    stream.read_until(b'\n', &mut line)?;
    if !line.ends_with(b"\n") {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    String::from_utf8(line).map_err(io::Error::other)
}

/// Connects to a port on loopback. `timeout` also applies to each read.
pub fn connect(port: u16, timeout: Duration) -> io::Result<TcpStream> {
    connect_to(([127, 0, 0, 1], port).into(), timeout)
}

/// Like [`connect`], for any address.
pub fn connect_to(address: SocketAddr, timeout: Duration) -> io::Result<TcpStream> {
    let socket = TcpStream::connect_timeout(&address, timeout)?;
    socket.set_read_timeout(Some(timeout))?;
    Ok(socket)
}

/// Sends a GET request on loopback and returns the body, or `None` if the server closes the connection without a
/// response, or does not respond within ten seconds.
pub fn http_get(port: u16, path: &str) -> Option<String> {
    get_within(([127, 0, 0, 1], port).into(), path, Duration::from_secs(10))
}

/// Like [`http_get`], for any address, and within two seconds.
pub fn get_at(address: SocketAddr, path: &str) -> Option<String> {
    get_within(address, path, Duration::from_secs(2))
}

fn get_within(address: SocketAddr, path: &str, timeout: Duration) -> Option<String> {
    let socket = connect_to(address, timeout).ok()?;
    String::from_utf8(Request::new("GET", path).close().send_on(socket, b"").ok()?.body).ok()
}

/// Returns whether `/health` reports a healthy member.
pub fn is_healthy(port: u16) -> bool {
    is_healthy_at(([127, 0, 0, 1], port).into())
}

/// Like [`is_healthy`], for any address.
pub fn is_healthy_at(address: SocketAddr) -> bool {
    get_at(address, "/health").is_some_and(|body| body.contains(r#""health":"true""#))
}

/// Returns the cluster ID that a peer port reports, in hexadecimal.
pub fn cluster_id(port: u16) -> Option<String> {
    Request::new("GET", "/members").send(port, b"").ok()?.header("x-etcd-cluster-id").map(str::to_owned)
}
