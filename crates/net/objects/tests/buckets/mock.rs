//! An HTTP server that records requests. It is also the proxy of its clients, so no request leaves the machine.

use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::Arc;
use std::thread;

use backup::Error;
use objects::Remote;
use parking_lot::Mutex;

use crate::{SECRET, Variables};

/// Status and body.
pub type Response = (u16, String);

#[derive(Clone, Debug)]
pub struct Request {
    pub connection: usize,
    pub method: String,
    pub target: String,
    pub body: String,
    headers: BTreeMap<String, String>,
}

#[derive(Clone)]
pub struct Mock {
    pub url: String,
    requests: Arc<Mutex<Vec<Request>>>,
    respond: Arc<dyn Fn(&Request) -> Response + Send + Sync>,
}

pub fn ok(body: &str) -> Response {
    (200, body.into())
}

pub fn error(status: u16, code: &str) -> Response {
    (
        status,
        format!("<Error><Code>{code}</Code><Message>{SECRET}</Message><Region>eu-west-1</Region></Error>"),
    )
}

/// Returns an entry of a listing of S3 or Google Cloud Storage.
pub fn entry(name: &str, object: &str) -> String {
    format!(
        "<Contents><Key>{name}</Key><LastModified>2026-01-01T00:00:00.000Z</LastModified><ETag>\"{object}\"</ETag>\
         <Size>{}</Size></Contents>",
        object.len()
    )
}

impl Request {
    pub fn header(&self, name: &str) -> &str {
        self.headers.get(name).map_or("", String::as_str)
    }

    fn read(reader: &mut impl BufRead, connection: usize) -> Option<Request> {
        let mut lines = reader.lines().map_while(Result::ok);
        let first = lines.next()?;
        let (method, target) = first.strip_suffix(" HTTP/1.1")?.split_once(' ')?;
        let headers =
            lines.map_while(|line| line.split_once(": ").map(|(name, value)| (name.into(), value.into())));
        let (method, target, headers) = (method.into(), target.into(), headers.collect());
        let mut request = Request { connection, method, target, headers, body: String::new() };
        let body_bytes = request.header("content-length").parse().unwrap_or(0);
        reader.take(body_bytes).read_to_string(&mut request.body).ok()?;
        Some(request)
    }
}

impl Mock {
    /// To accept a CONNECT, `respond` returns the address to connect to as the body.
    pub fn start(respond: impl Fn(&Request) -> Response + Send + Sync + 'static) -> Mock {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let mock = Mock { url, requests: Arc::default(), respond: Arc::new(respond) };
        let server = mock.clone();
        thread::spawn(move || {
            for (connection, socket) in listener.incoming().enumerate() {
                let server = server.clone();
                thread::spawn(move || server.serve(socket?, connection));
            }
        });
        mock
    }

    pub fn open(&self, url: &str, variables: Variables<'_>) -> Result<Remote, Error> {
        crate::open(url, &[&[("http_proxy", &*self.url), ("https_proxy", &self.url)], variables].concat())
    }

    /// Opens `s3://bucket/p` on this server. `variables` override the defaults.
    pub fn s3(&self, variables: Variables<'_>) -> Result<Remote, Error> {
        let defaults = [
            ("AWS_ENDPOINT_URL", &*self.url),
            ("AWS_ACCESS_KEY_ID", "tester"),
            ("AWS_SECRET_ACCESS_KEY", SECRET),
        ];
        self.open("s3://bucket/p", &[&defaults, variables].concat())
    }

    /// Returns the requests since the last call.
    pub fn take(&self) -> Vec<Request> {
        std::mem::take(&mut self.requests.lock())
    }

    fn serve(&self, mut socket: TcpStream, connection: usize) -> io::Result<()> {
        socket.set_nodelay(true)?;
        let mut reader = BufReader::new(socket.try_clone()?);
        while let Some(request) = Request::read(&mut reader, connection) {
            self.requests.lock().push(request.clone());
            let (status, body) = (self.respond)(&request);
            if request.method == "CONNECT" && status == 200 {
                let mut upstream = TcpStream::connect(body.parse::<std::net::SocketAddr>().unwrap())?;
                let mut downstream = upstream.try_clone()?;
                socket.write_all(b"HTTP/1.1 200 OK\r\n\r\n")?;
                thread::spawn(move || io::copy(&mut reader, &mut upstream));
                let _ = io::copy(&mut downstream, &mut socket);
                return socket.shutdown(Shutdown::Both);
            }
            let headers = "etag: \"tag\"\r\nlast-modified: Thu, 01 Jan 2026 00:00:00 GMT";
            write!(
                socket,
                "HTTP/1.1 {status} X\r\n{headers}\r\ncontent-length: {}\r\n\r\n{body}",
                body.len()
            )?;
        }
        Ok(())
    }
}
