//! The client side of a call: decodes messages from DATA frames and determines the result.

/// An event on a connection. `call` is the number given by the caller.
#[derive(Debug)]
pub enum Event {
    /// A complete message. `body` is empty unless the connection keeps bodies.
    Message { call: u32, length: usize, body: Vec<u8> },
    /// The call has ended.
    Ended { call: u32, result: Result<(), String> },
}

/// Length of the prefix of a gRPC message: a flag for compression, and the length.
const PREFIX: usize = 5;

#[derive(Debug)]
pub struct Stream {
    pub id: u32,
    pub call: u32,
    /// Send window.
    pub window: i64,
    /// Bytes received since the last WINDOW_UPDATE.
    pub received: u32,
    prefix: [u8; PREFIX],
    /// Bytes of the prefix received.
    prefix_len: usize,
    /// Bytes of the message still missing.
    missing: usize,
    body: Vec<u8>,
    status: Option<Box<str>>,
    message: Option<Box<str>>,
}

impl Stream {
    pub fn new(id: u32, call: u32, window: i64) -> Stream {
        Stream {
            id,
            call,
            window,
            received: 0,
            prefix: [0; PREFIX],
            prefix_len: 0,
            missing: 0,
            body: Vec::new(),
            status: None,
            message: None,
        }
    }

    /// Handles the content of a DATA frame.
    pub fn data(&mut self, mut data: &[u8], keep: bool, events: &mut Vec<Event>) {
        loop {
            if self.prefix_len < PREFIX {
                let (prefix, rest) = data.split_at(data.len().min(PREFIX - self.prefix_len));
                self.prefix[self.prefix_len..][..prefix.len()].copy_from_slice(prefix);
                self.prefix_len += prefix.len();
                data = rest;
                if self.prefix_len < PREFIX {
                    return;
                }
                self.missing = self.length();
            }

            let (body, rest) = data.split_at(data.len().min(self.missing));
            if keep {
                self.body.extend_from_slice(body);
            }
            self.missing -= body.len();
            data = rest;
            if self.missing > 0 {
                return;
            }

            let body = std::mem::take(&mut self.body);
            events.push(Event::Message { call: self.call, length: self.length(), body });
            self.prefix_len = 0;
            if data.is_empty() {
                return;
            }
        }
    }

    fn length(&self) -> usize {
        let [_, length @ ..] = self.prefix;
        u32::from_be_bytes(length) as usize
    }

    /// Handles a field of the headers or trailers.
    pub fn field(&mut self, name: &[u8], value: &[u8]) {
        let text = || Some(String::from_utf8_lossy(value).into());
        match name {
            b"grpc-status" if value == b"0" => self.status = Some(Box::default()),
            b"grpc-status" => self.status = text(),
            b"grpc-message" if !value.is_empty() => self.message = text(),
            _ => {}
        }
    }

    /// Returns the result of the call after the server has ended it.
    pub fn result(&self) -> Result<(), String> {
        match self.status.as_deref() {
            Some("") if self.prefix_len == 0 => Ok(()),
            Some("") => Err("truncated message".into()),
            Some(code) => Err(error_text(code, self.message.as_deref().unwrap_or(""))),
            None => Err("ended without a grpc-status".into()),
        }
    }
}

/// Returns the text with which etcd's Go client reports an error.
fn error_text(code: &str, message: &str) -> String {
    if message.starts_with("etcdserver: ") {
        return message.to_owned();
    }
    let code = client::code_name(tonic::Code::from_bytes(code.as_bytes()));
    format!("rpc error: code = {code} desc = {message}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_are_decoded_across_frame_boundaries() {
        let bytes = b"\0\0\0\0\x03abc\0\0\0\0\0\0\0\0\0\x01d";
        for chunk_len in 1..=bytes.len() {
            let mut stream = Stream::new(1, 7, 0);
            let mut events = Vec::new();
            for data in bytes.chunks(chunk_len) {
                stream.data(data, true, &mut events);
            }
            let bodies: Vec<&[u8]> = events
                .iter()
                .map(|event| match event {
                    Event::Message { call: 7, length, body } if *length == body.len() => &body[..],
                    other => panic!("{other:?}"),
                })
                .collect();
            assert_eq!(bodies, [&b"abc"[..], b"", b"d"], "in chunks of {chunk_len}");
        }
    }

    #[test]
    fn only_status_zero_after_complete_messages_is_success() {
        let mut stream = Stream::new(1, 7, 0);
        assert!(stream.result().is_err());
        stream.field(b"grpc-status", b"0");
        assert_eq!(stream.result(), Ok(()));
        stream.data(b"\0\0\0\0\x03a", false, &mut Vec::new());
        assert!(stream.result().is_err());
        stream.field(b"grpc-status", b"14");
        stream.field(b"grpc-message", b"gone");
        assert_eq!(stream.result(), Err("rpc error: code = Unavailable desc = gone".into()));
        stream.field(b"grpc-message", b"etcdserver: no leader");
        assert_eq!(stream.result(), Err("etcdserver: no leader".into()));
    }
}
