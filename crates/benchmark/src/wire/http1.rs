//! One HTTP/1.1 connection for POST requests over a non-blocking socket. It stays open, and has one request at a time.
use std::io::Write;
use std::net::TcpStream;

use httparse::Status::{Complete, Partial};

use super::socket::Socket;
use super::{Event, Target, Transport};
use crate::encryption::Protocol;

const READ_BYTES: usize = 64 << 10;
const HEADERS_MAX: usize = 32;

pub struct Http1Connection {
    socket: Socket,
    host: String,
    /// Path and number of the current call.
    path: String,
    call: u32,
    input: Vec<u8>,
    filled: usize,
    output: Vec<u8>,
    written: usize,
}

impl Http1Connection {
    pub fn open(target: &Target) -> std::io::Result<Http1Connection> {
        let socket = Socket::connect(target, Protocol::Http1)?;
        socket.stream().set_nonblocking(true)?;
        Ok(Http1Connection {
            socket,
            host: target.address.clone(),
            path: String::new(),
            call: 0,
            input: Vec::new(),
            filled: 0,
            output: Vec::new(),
            written: 0,
        })
    }
}

impl Transport for Http1Connection {
    fn socket(&self) -> &TcpStream {
        self.socket.stream()
    }

    fn call(&mut self, path: &str, call: u32, body: &[u8], last: bool) -> u32 {
        path.clone_into(&mut self.path);
        self.call = call;
        self.send(0, body, last);
        0
    }

    /// Each message is a request of its own.
    fn send(&mut self, _: u32, body: &[u8], _: bool) {
        // Writing to a vector cannot fail.
        let _ = write!(
            self.output,
            "POST {} HTTP/1.1\r\nHost: {}\r\nContent-Type: application/json\r\nContent-Length: {}\r\n\r\n",
            self.path,
            self.host,
            body.len()
        );
        self.output.extend_from_slice(body);
    }

    fn flush(&mut self) -> std::io::Result<bool> {
        self.socket.write_pending(&mut self.output, &mut self.written)
    }

    fn receive(&mut self, events: &mut Vec<Event>) -> Result<(), String> {
        loop {
            self.input.resize(self.input.len().max(self.filled + READ_BYTES), 0);
            self.filled += self.socket.read_available(&mut self.input[self.filled..])?;
            if !self.socket.has_decrypted() {
                break;
            }
        }

        let Some((status, body)) = parse_response(&self.input[..self.filled])? else { return Ok(()) };
        self.filled = 0;
        let call = self.call;
        let result = match status {
            200 => Ok(()),
            _ => Err(format!("status {status}: {}", String::from_utf8_lossy(&body).trim_end())),
        };
        events.extend([Event::Message { call, length: body.len(), body }, Event::Ended { call, result }]);
        Ok(())
    }
}

/// Returns the status code and the body of a response, or `None` if it is incomplete.
fn parse_response(input: &[u8]) -> Result<Option<(u16, Vec<u8>)>, String> {
    let mut headers = [httparse::EMPTY_HEADER; HEADERS_MAX];
    let mut response = httparse::Response::new(&mut headers);
    let rest = match response.parse(input).map_err(|error| format!("invalid response: {error}"))? {
        Complete(head_len) => &input[head_len..],
        Partial => return Ok(None),
    };
    let body = match response.headers.iter().find(|field| field.name.eq_ignore_ascii_case("content-length")) {
        Some(field) => {
            let len = String::from_utf8_lossy(field.value).parse().map_err(|_| "invalid Content-Length")?;
            rest.get(..len).map(<[u8]>::to_vec)
        }
        None => join_chunks(rest)?,
    };
    Ok(response.code.zip(body))
}

/// Decodes a chunked body. Returns `None` if it is incomplete.
fn join_chunks(mut rest: &[u8]) -> Result<Option<Vec<u8>>, String> {
    let mut chunks = Vec::new();
    loop {
        let Complete((start, len)) = httparse::parse_chunk_size(rest).map_err(|error| error.to_string())?
        else {
            return Ok(None);
        };
        rest = &rest[start..];
        if len == 0 {
            let mut trailers = [httparse::EMPTY_HEADER; HEADERS_MAX];
            let end = httparse::parse_headers(rest, &mut trailers).map_err(|error| error.to_string())?;
            return Ok(end.is_complete().then(|| chunks.concat()));
        }
        let Some((chunk, after)) = rest.split_at_checked(len as usize) else { return Ok(None) };
        let Some(after) = after.get(b"\r\n".len()..) else { return Ok(None) };
        chunks.push(chunk);
        rest = after;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn response_is_complete_with_its_last_byte() {
        let chunked = "200 OK\r\nTransfer-Encoding: chunked\r\n\r\n1\r\n{\r\n1\r\n}\r\n0\r\n";
        for (text, status) in [
            ("HTTP/1.1 400 Bad Request\r\ncontent-length: 2\r\n\r\n{}".to_owned(), 400),
            (format!("HTTP/1.1 {chunked}\r\n"), 200),
            (format!("HTTP/1.1 {chunked}Trailer-Field: x\r\n\r\n"), 200),
        ] {
            assert_eq!(parse_response(text.as_bytes()), Ok(Some((status, b"{}".to_vec()))));
            for len in 0..text.len() {
                assert_eq!(parse_response(&text.as_bytes()[..len]), Ok(None), "{:?}", &text[..len]);
            }
        }
    }
}
