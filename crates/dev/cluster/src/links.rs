//! Links between members that can be blocked and delayed. Every advertised peer URL is the address of a proxy.
//!
//! A member that opens a connection names itself in the header `X-Server-From`. Bytes towards the listener carry its
//! POST requests; bytes in the other direction carry the streams that it opened. Each connection therefore has traffic
//! of both directions of a link, and each direction is blocked separately. As in a real network, blocked bytes arrive
//! once the link is healed, unless a member has closed the connection.

use std::collections::HashMap;
use std::io::{ErrorKind, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError, mpsc};
use std::time::{Duration, Instant};

/// Interval at which a blocked direction is checked.
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// Maximum length of a request head.
const HEAD_BYTES_MAX: usize = 16 << 10;
/// The first byte of a connection with TLS.
const TLS_HANDSHAKE: u8 = 0x16;

#[derive(Default)]
struct Direction {
    cut: AtomicBool,
    delay_ms: AtomicU64,
}

struct Shared {
    members: usize,
    directions: Vec<Direction>,
    /// For each member, whether its proxy closes new connections.
    draining: Vec<AtomicBool>,
    /// Index of each member by its ID in requests.
    indices: Mutex<HashMap<String, usize>>,
    round_trip: OnceLock<Duration>,
}

/// One end of a connection.
#[derive(Clone)]
enum End {
    Member(usize),
    /// The member that opened the connection, with its ID once it has sent that. The index of this ID may not be known
    /// yet.
    Dialer(Arc<OnceLock<String>>),
}

impl End {
    /// Looks for the ID of a dialer in bytes that it has sent. A connection can begin with a probe, which has no ID,
    /// and carry Raft's messages afterwards.
    fn identify(&self, sent: &[u8]) {
        if let End::Dialer(known) = self
            && known.get().is_none()
            && let Some(id) = dialer_of(sent)
        {
            let _ = known.set(id.to_owned());
        }
    }
}

/// Controls the links between all members. Members are numbered from 0.
#[derive(Clone)]
pub struct Links(Arc<Shared>);

impl Links {
    /// Creates links between `members` members, none of them blocked.
    #[must_use]
    pub fn new(members: usize) -> Links {
        let directions = (0..members * members).map(|_| Direction::default()).collect();
        let draining = (0..members).map(|_| AtomicBool::default()).collect();
        Links(Arc::new(Shared {
            members,
            directions,
            draining,
            indices: Mutex::default(),
            round_trip: OnceLock::new(),
        }))
    }

    /// Starts a proxy at `proxy_addr` for the peer listener of member `to` at `listen_addr`.
    ///
    /// # Errors
    /// The address is in use.
    pub fn open(&self, proxy_addr: SocketAddr, to: usize, listen_addr: SocketAddr) -> std::io::Result<()> {
        let listener = TcpListener::bind(proxy_addr)?;
        let links = self.clone();
        std::thread::spawn(move || {
            for dialer in listener.incoming().flatten() {
                let links = links.clone();
                std::thread::spawn(move || {
                    // Broken connections are part of normal operation.
                    let _ = links.forward(dialer, to, listen_addr);
                });
            }
        });
        Ok(())
    }

    /// Sets the ID of member `index`, as printed by `etcdctl member list`.
    pub fn name(&self, index: usize, id: &str) {
        self.indices().insert(id.to_owned(), index);
    }

    /// Blocks the direction from `from` to `to`. The opposite direction is not affected.
    pub fn cut(&self, from: usize, to: usize) {
        self.direction(from, to).cut.store(true, Ordering::Relaxed);
    }

    /// Blocks all links of a member in both directions.
    pub fn isolate(&self, member: usize) {
        for other in (0..self.0.members).filter(|other| *other != member) {
            self.cut(member, other);
            self.cut(other, member);
        }
    }

    /// Delays each chunk sent from `from` to `to`.
    pub fn delay(&self, from: usize, to: usize, by: Duration) {
        let ms = u64::try_from(by.as_millis()).unwrap_or(u64::MAX);
        self.direction(from, to).delay_ms.store(ms, Ordering::Relaxed);
    }

    /// Puts all members at a distance, once, for connections that are opened afterwards. Unlike [`Links::delay`], this
    /// does not limit the rate, works with TLS, and outlasts [`Links::heal`].
    pub fn set_round_trip(&self, round_trip: Duration) {
        let _ = self.0.round_trip.set(round_trip);
    }

    /// Lets the proxy of a member close all new connections after their first request. Open ones go on.
    pub fn drain(&self, member: usize) {
        self.0.draining[member].store(true, Ordering::Relaxed);
    }

    /// Removes all blocks and delays.
    pub fn heal(&self) {
        for direction in &self.0.directions {
            direction.cut.store(false, Ordering::Relaxed);
            direction.delay_ms.store(0, Ordering::Relaxed);
        }
    }

    fn index(&self, end: &End) -> Option<usize> {
        match end {
            End::Member(index) => Some(*index),
            End::Dialer(id) => self.indices().get(id.get()?).copied(),
        }
    }

    fn direction(&self, from: usize, to: usize) -> &Direction {
        &self.0.directions[from * self.0.members + to]
    }

    fn indices(&self) -> std::sync::MutexGuard<'_, HashMap<String, usize>> {
        self.0.indices.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Forwards a connection until it ends.
    fn forward(&self, mut dialer: TcpStream, to: usize, listen_addr: SocketAddr) -> std::io::Result<()> {
        dialer.set_nodelay(true)?;
        let head = read_head(&mut dialer)?;
        if self.0.draining[to].load(Ordering::Relaxed) {
            return Ok(());
        }
        let from = End::Dialer(Arc::default());
        from.identify(&head);
        // A blocked link also delays the connection itself.
        self.wait_open(&from, &End::Member(to));
        let mut listener = TcpStream::connect(listen_addr)?;
        listener.set_nodelay(true)?;
        std::thread::sleep(self.0.round_trip.get().map_or(Duration::ZERO, |round_trip| *round_trip / 2));
        listener.write_all(&head)?;
        let reverse = (listener.try_clone()?, dialer.try_clone()?);
        let (links, dialing) = (self.clone(), from.clone());
        let thread = std::thread::spawn(move || links.pump(reverse.0, reverse.1, &End::Member(to), &dialing));
        self.pump(dialer, listener, &from, &End::Member(to));
        let _ = thread.join();
        Ok(())
    }

    fn pump(&self, source: TcpStream, mut sink: TcpStream, from: &End, to: &End) {
        if let Ok(reader) = source.try_clone() {
            let chunks: Box<dyn Iterator<Item = Vec<u8>>> = match self.0.round_trip.get() {
                Some(round_trip) => Box::new(late(chunks(reader), *round_trip / 2)),
                None => Box::new(chunks(reader)),
            };
            for chunk in chunks {
                from.identify(&chunk);
                self.wait_open(from, to);
                if sink.write_all(&chunk).is_err() {
                    break;
                }
            }
        }
        // Closing one side closes the other.
        let _ = sink.shutdown(Shutdown::Both);
        let _ = source.shutdown(Shutdown::Both);
    }

    /// Waits until bytes from `from` may arrive at `to`. Connections from unknown clients are never blocked.
    fn wait_open(&self, from: &End, to: &End) {
        let (Some(from), Some(to)) = (self.index(from), self.index(to)) else { return };
        let direction = self.direction(from, to);
        let delay = direction.delay_ms.load(Ordering::Relaxed);
        if delay > 0 {
            std::thread::sleep(Duration::from_millis(delay));
        }
        while direction.cut.load(Ordering::Relaxed) {
            std::thread::sleep(POLL_INTERVAL);
        }
    }
}

/// Returns what arrives on a connection until it ends.
fn chunks(mut source: TcpStream) -> impl Iterator<Item = Vec<u8>> {
    let mut buffer = vec![0; 64 << 10];
    std::iter::from_fn(move || {
        loop {
            match source.read(&mut buffer) {
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Ok(0) | Err(_) => return None,
                Ok(len) => return Some(buffer[..len].to_vec()),
            }
        }
    })
}

/// Returns each chunk `delay` after its arrival, and goes on reading meanwhile.
fn late(
    chunks: impl Iterator<Item = Vec<u8>> + Send + 'static,
    delay: Duration,
) -> impl Iterator<Item = Vec<u8>> {
    let (sender, queue) = mpsc::channel();
    std::thread::spawn(move || chunks.into_iter().all(|chunk| sender.send((Instant::now(), chunk)).is_ok()));
    queue.into_iter().map(move |(arrival, chunk)| {
        std::thread::sleep(delay.saturating_sub(arrival.elapsed()));
        chunk
    })
}

/// Reads the first request up to its blank line, and any bytes received with it. With TLS, reads only once.
fn read_head(dialer: &mut TcpStream) -> std::io::Result<Vec<u8>> {
    let mut head = Vec::new();
    let mut chunk = [0; 4096];
    while head.len() < HEAD_BYTES_MAX && !head.windows(4).any(|end| end == b"\r\n\r\n") {
        let len = dialer.read(&mut chunk)?;
        if len == 0 {
            return Err(ErrorKind::UnexpectedEof.into());
        }
        head.extend_from_slice(&chunk[..len]);
        if head[0] == TLS_HANDSHAKE {
            break;
        }
    }
    Ok(head)
}

fn dialer_of(head: &[u8]) -> Option<&str> {
    let text = std::str::from_utf8(head.split(|byte| *byte == 0).next()?).ok().or_else(|| {
        // A binary body may follow the head.
        let end = head.windows(4).position(|end| end == b"\r\n\r\n")?;
        std::str::from_utf8(&head[..end]).ok()
    })?;
    text.lines().find_map(|line| {
        let (name, value) = line.split_once(':')?;
        name.eq_ignore_ascii_case("x-server-from").then(|| value.trim())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dialer_is_read_from_the_request_header() {
        let head =
            b"GET /raft/stream/message/1 HTTP/1.1\r\nHost: a\r\nX-Server-From: 8e9e05c52164694d\r\n\r\n";
        assert_eq!(dialer_of(head), Some("8e9e05c52164694d"));
        let mut post = b"POST /raft HTTP/1.1\r\nx-server-from: ab\r\n\r\n".to_vec();
        post.extend([0xff, 0, 0xfe]);
        assert_eq!(dialer_of(&post), Some("ab"));
        assert_eq!(dialer_of(b"GET /version HTTP/1.1\r\n\r\n"), None);
    }

    /// Starts a server that sends back what it receives.
    fn echo() -> SocketAddr {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        std::thread::spawn(move || {
            for mut socket in listener.incoming().flatten() {
                std::thread::spawn(move || {
                    let mut chunk = [0; 1024];
                    while let Ok(len @ 1..) = socket.read(&mut chunk) {
                        if socket.write_all(&chunk[..len]).is_err() {
                            return;
                        }
                    }
                });
            }
        });
        address
    }

    #[test]
    fn a_connection_that_began_without_an_id_is_blocked_too() {
        let links = Links::new(2);
        let proxy_addr = SocketAddr::from(([127, 0, 0, 1], crate::free_port()));
        links.open(proxy_addr, 1, echo()).unwrap();
        links.name(0, "aa");
        links.isolate(0);
        let mut dialer = TcpStream::connect(proxy_addr).unwrap();
        let probe = b"GET /raft/probing HTTP/1.1\r\n\r\n";
        dialer.write_all(probe).unwrap();
        dialer.read_exact(&mut vec![0; probe.len()]).unwrap();

        dialer.write_all(b"POST /raft HTTP/1.1\r\nX-Server-From: aa\r\n\r\n").unwrap();
        dialer.set_read_timeout(Some(Duration::from_millis(100))).unwrap();
        assert!(dialer.read(&mut [0]).is_err(), "received data over a blocked link");
    }

    #[test]
    fn directions_of_a_link_are_blocked_separately() {
        let links = Links::new(2);
        let proxy_addr = SocketAddr::from(([127, 0, 0, 1], crate::free_port()));
        links.open(proxy_addr, 1, echo()).unwrap();
        let mut dialer = TcpStream::connect(proxy_addr).unwrap();
        let head = b"GET / HTTP/1.1\r\nX-Server-From: aa\r\n\r\n";
        let mut response = vec![0; head.len()];
        dialer.write_all(head).unwrap();
        dialer.read_exact(&mut response).unwrap();
        assert_eq!(response, head);

        // The ID is applied to existing connections, too.
        links.name(0, "aa");
        // The response from 1 to 0 is blocked until the link is healed.
        links.cut(1, 0);
        dialer.write_all(b"x").unwrap();
        dialer.set_read_timeout(Some(Duration::from_millis(100))).unwrap();
        assert!(dialer.read(&mut response).is_err(), "received data over a blocked link");
        links.heal();
        dialer.set_read_timeout(None).unwrap();
        dialer.read_exact(&mut response[..1]).unwrap();
        assert_eq!(response[0], b'x');
    }
}
