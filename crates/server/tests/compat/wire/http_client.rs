//! Describes the units of a response over HTTP/1.1 or WebSocket.
//!
//! `message` is a chunk or a frame with exactly one JSON object. Units that share an object are described together.

use std::io::{BufReader, ErrorKind, Write};
use std::net::TcpStream;
use std::time::Duration;

use cluster::http::{Request, Response, read_bytes, read_chunk};
use serde_json::Value;

use harness::WAIT_MAX;

const FINAL: u8 = 0x80;
const MASKED: u8 = 0x80;
const TEXT: u8 = 1;
const CLOSE: u8 = 8;

pub struct Connection {
    socket: BufReader<TcpStream>,
    is_websocket: bool,
    /// The head of the last response.
    response: Response,
}

impl Connection {
    pub fn open(port: u16) -> Connection {
        let socket = cluster::http::connect(port, WAIT_MAX).expect("a connection");
        socket.set_nodelay(true).expect("a socket");
        Connection { socket: BufReader::new(socket), is_websocket: false, response: Response::default() }
    }

    /// Sends a request, and reads the head of the response.
    pub fn request(port: u16, line: &str, body: &str) -> Connection {
        let mut connection = Connection::open(port);
        connection.ask(line, body, Duration::ZERO).expect("a response");
        connection
    }

    /// Opens a WebSocket, and sends each request as a message.
    pub fn websocket(port: u16, path: &str, requests: &[String]) -> Connection {
        let mut connection = Connection { is_websocket: true, ..Connection::open(port) };
        let handshake = Request::new("GET", path).headers(&[
            ("Host", "etcd"),
            ("Connection", "Upgrade"),
            ("Upgrade", "websocket"),
            ("Sec-WebSocket-Version", "13"),
            ("Sec-WebSocket-Key", "AAAAAAAAAAAAAAAAAAAAAA=="),
            ("Sec-WebSocket-Protocol", "Bearer, unused"),
        ]);
        connection.write(&handshake.encode(b"")).expect("an open connection");
        connection.read_head().expect("a handshake");
        for request in requests {
            let len = u8::try_from(request.len()).ok().filter(|len| *len < 126).expect("a short request");
            let frame = [&[FINAL | TEXT, MASKED | len, 0, 0, 0, 0], request.as_bytes()].concat();
            connection.write(&frame).expect("an open connection");
        }
        connection
    }

    /// Sends a request whose body follows after `pause`, and reads the head of the response. Returns `None` if the
    /// connection is closed.
    pub fn ask(&mut self, line: &str, body: &str, pause: Duration) -> Option<()> {
        let (method, path) = line.split_once(' ').expect("a method and a path");
        let head = Request::new(method, path).headers(&[("Host", "etcd")]).head(Some(body.len()));
        self.write(head.as_bytes())?;
        std::thread::sleep(pause);
        self.write(body.as_bytes())?;
        self.read_head()
    }

    /// Returns the names of the header fields, sorted and as they are spelled.
    pub fn names(&self) -> String {
        let mut names = Vec::from_iter(self.response.headers().map(|(name, _)| name));
        names.sort_unstable();
        names.dedup();
        names.join(" ")
    }

    /// Reads a response that is no stream to its end.
    pub fn body(&mut self) -> String {
        if let Some(length) = self.response.header("content-length") {
            read_bytes(&mut self.socket, length.parse().expect("a number")).expect("a body");
            return "a length".into();
        }
        let chunks = std::iter::from_fn(|| self.read_chunk().filter(|chunk| !chunk.is_empty())).count();
        if chunks == 1 { "one chunk" } else { "several chunks" }.into()
    }

    /// Reads this many messages of a stream, or else to its end.
    pub fn messages(&mut self, mut count: usize) -> String {
        let (mut seen, mut text, mut units) = (Vec::new(), Vec::new(), 0);
        while count > 0 {
            let unit = if self.is_websocket { self.read_frame() } else { self.read_chunk() };
            let Some(unit) = unit.as_ref().filter(|unit| !unit.is_empty()) else {
                seen.push(if unit.is_some() { "end" } else { "closed" }.to_owned());
                break;
            };
            text.extend_from_slice(unit);
            units += 1;
            let objects = serde_json::Deserializer::from_slice(&text).into_iter::<Value>();
            let Ok(objects) = objects.collect::<Result<Vec<_>, _>>() else { continue };

            let content = match &objects[..] {
                [object] if object.get("error").is_some() => "error".into(),
                [_] => "message".into(),
                _ => format!("{} messages", objects.len()),
            };
            seen.push(if units == 1 { content } else { format!("{content} in parts") });
            count = count.saturating_sub(objects.len());
            (text, units) = (Vec::new(), 0);
        }
        super::client::with_counts(&seen)
    }

    fn write(&mut self, bytes: &[u8]) -> Option<()> {
        self.socket.get_mut().write_all(bytes).ok()
    }

    fn read_head(&mut self) -> Option<()> {
        self.response = Response::read_head(&mut self.socket).ok()?;
        Some(())
    }

    /// Returns `None` if the connection is closed. The last chunk is empty.
    fn read_chunk(&mut self) -> Option<Vec<u8>> {
        match read_chunk(&mut self.socket) {
            Err(error) if error.kind() == ErrorKind::Other => panic!("an invalid chunk: {error}"),
            result => result.ok(),
        }
    }

    /// A close frame counts as empty.
    fn read_frame(&mut self) -> Option<Vec<u8>> {
        let [kind, short_len] = self.read_bytes(2)?[..] else { return None };
        let len = match short_len {
            126 => self.read_bytes(2)?,
            127 => self.read_bytes(8)?,
            _ => vec![short_len],
        };
        let payload = self.read_bytes(len.iter().fold(0, |len, byte| len << 8 | usize::from(*byte)))?;
        Some(if kind == FINAL | CLOSE { Vec::new() } else { payload })
    }

    fn read_bytes(&mut self, len: usize) -> Option<Vec<u8>> {
        read_bytes(&mut self.socket, len).ok()
    }
}
