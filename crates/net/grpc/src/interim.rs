//! Accepts the connections of a listener whose server is not ready yet.
//!
//! HTTP clients go to an interim server. A gRPC client would take any response for a usable connection, and its calls
//! would fail there. Its socket therefore stays unread, as in the kernel's backlog, until the real server takes it.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::os::fd::AsFd;
use std::time::Duration;

use rustix::io::Errno;
use rustix::net::{RecvFlags, recv};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout};

use super::listener::{AcceptedSocket, Listener};
use super::server::Intake;

/// Interval in which sockets are checked whose first bytes have not arrived.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// gRPC clients give up a connection attempt after 20 s.
const HOLD_TIMEOUT: Duration = Duration::from_secs(60);
const TLS_HEADER_BYTES: usize = 5;
/// The first byte of a TLS connection.
const TLS_HANDSHAKE_RECORD: u8 = 22;
/// The largest TLS record with its header.
const PEEK_BYTES: usize = TLS_HEADER_BYTES + (16 << 10);

#[derive(Clone, Copy, Debug, PartialEq)]
enum Protocol {
    Undecided,
    Grpc,
    Other,
}

struct Held {
    socket: AcceptedSocket,
    protocol: Protocol,
    since: Instant,
}

/// A listener whose server is not ready yet.
pub struct Interim {
    /// Another handle of the real server's socket.
    pub listener: Listener,
    /// Serves all clients but those of gRPC.
    pub http: Intake,
    /// Time for which all clients wait for the real server.
    pub delay: Duration,
    /// Number of held sockets above which the oldest is closed.
    pub held_max: usize,
}

impl Interim {
    /// Accepts connections until the real server arrives, and passes the held ones to it.
    pub async fn run(self, real: oneshot::Receiver<Intake>) {
        let mut held = VecDeque::new();
        let real = tokio::select! {
            biased;
            real = real => real,
            never = self.accept(&mut held) => match never {},
        };
        let Ok(real) = real else { return };
        for Held { socket, .. } in held {
            real.serve(socket).await;
        }
    }

    async fn accept(&self, held: &mut VecDeque<Held>) -> Infallible {
        sleep(self.delay).await;
        loop {
            match timeout(POLL_INTERVAL, self.listener.accept()).await {
                Ok(Ok(socket)) => {
                    held.push_back(Held { socket, protocol: Protocol::Undecided, since: Instant::now() })
                }
                // The process may be out of file descriptors.
                Ok(Err(_)) => sleep(POLL_INTERVAL).await,
                Err(_) => {}
            }

            for one in held.iter_mut().filter(|one| one.protocol == Protocol::Undecided) {
                one.protocol = peek(&one.socket);
            }
            while let Some(one) = take_other(held) {
                self.http.serve(one.socket).await;
            }

            let is_full = held.len() > self.held_max;
            if is_full || held.front().is_some_and(|oldest| oldest.since.elapsed() > HOLD_TIMEOUT) {
                held.pop_front();
            }
        }
    }
}

fn take_other(held: &mut VecDeque<Held>) -> Option<Held> {
    let at = held.iter().position(|one| one.protocol == Protocol::Other)?;
    held.remove(at)
}

fn peek(socket: &AcceptedSocket) -> Protocol {
    let fd = match socket {
        AcceptedSocket::Tcp(stream, ..) => stream.as_fd(),
        AcceptedSocket::Unix(stream) => stream.as_fd(),
    };
    let mut start = [0_u8; PEEK_BYTES];
    match recv(fd, &mut start[..], RecvFlags::PEEK | RecvFlags::DONTWAIT) {
        Ok((len @ 1.., _)) => classify(&start[..len]),
        Err(Errno::AGAIN | Errno::INTR) => Protocol::Undecided,
        // The client has left, and the interim server closes the socket.
        Ok(_) | Err(_) => Protocol::Other,
    }
}

/// Recognizes gRPC by the first bytes: the preface of HTTP/2, or a TLS handshake that rules out HTTP/1.
fn classify(start: &[u8]) -> Protocol {
    match start {
        [b'P', b'R', b'I', ..] => Protocol::Grpc,
        [TLS_HANDSHAKE_RECORD, _, _, high, low, rest @ ..] => {
            let len = usize::from(u16::from_be_bytes([*high, *low]));
            match rest.get(..len).map(offered_protocols) {
                None => Protocol::Undecided,
                Some(Some(list)) if !list.windows(6).any(|name| name == b"http/1") => Protocol::Grpc,
                Some(_) => Protocol::Other,
            }
        }
        _ if start.len() < TLS_HEADER_BYTES => Protocol::Undecided,
        _ => Protocol::Other,
    }
}

/// Returns the ALPN list of a `ClientHello`. Its extension is found by the type, 16, and two lengths that differ by 2.
fn offered_protocols(hello: &[u8]) -> Option<&[u8]> {
    (0..hello.len()).find_map(|at| match &hello[at..] {
        [0, 16, 0, outer, 0, inner, list @ ..] if inner.checked_add(2) == Some(*outer) => {
            // Other lists of small numbers can look alike, but a name is not empty.
            list.get(..usize::from(*inner)).filter(|list| matches!(list, [1..=255, ..]))
        }
        _ => None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn grpc_is_told_from_http_with_and_without_tls() {
        assert_eq!(classify(b"PRI * HTTP/2.0"), Protocol::Grpc);
        assert_eq!(classify(b"P"), Protocol::Undecided);
        assert_eq!(classify(b"POST /v3/kv/put"), Protocol::Other);

        let record = |hello: &[u8]| [&[22, 3, 1, 0, u8::try_from(hello.len()).unwrap()][..], hello].concat();
        let grpc = record(b"random\x00\x10\x00\x05\x00\x03\x02h2");
        assert_eq!(classify(&grpc), Protocol::Grpc);
        assert_eq!(classify(&grpc[..9]), Protocol::Undecided);
        assert_eq!(classify(&record(b"random\x00\x10\x00\x0e\x00\x0c\x02h2\x08http/1.1")), Protocol::Other);
        assert_eq!(classify(&record(b"random")), Protocol::Other);
    }
}
