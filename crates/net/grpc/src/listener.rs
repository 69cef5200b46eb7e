//! Listeners and connections on TCP ports and Unix sockets.

use std::error::Error;
use std::fmt;
use std::io;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::os::fd::AsFd;
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use golang::{OpError, Scheme, Url};
use rustix::net::sockopt;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpSocket, TcpStream, UnixSocket, UnixStream};

/// Maximum number of connections that wait to be accepted. The kernel lowers it to `net.core.somaxconn`.
const BACKLOG: u32 = i32::MAX.unsigned_abs();
/// TCP keep-alive: idle time before the first probe, interval of the probes, and number of unanswered probes after
/// which the connection is closed.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(30);
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(15);
const KEEPALIVE_PROBES: u32 = 9;

/// A listening socket. Dropping a Unix listener removes its socket file.
pub enum Listener {
    /// A TCP port.
    Tcp(tokio::net::TcpListener),
    /// A Unix socket.
    Unix(tokio::net::UnixListener, SocketFile),
}

/// The path of a Unix socket.
pub struct SocketFile(PathBuf);

impl Drop for SocketFile {
    fn drop(&mut self) {
        // The file may have been removed by an operator.
        let _ = std::fs::remove_file(&self.0);
    }
}

impl Listener {
    /// Binds to the address of `url`. Must be called inside a runtime.
    ///
    /// # Errors
    /// Returns the error text of Go's `net.Listen`.
    pub fn bind(url: &Url, reuse_port: bool) -> Result<Listener, Box<dyn Error + Send + Sync>> {
        match url.scheme {
            Scheme::Http | Scheme::Https => bind_tcp(url, reuse_port),
            Scheme::Unix | Scheme::Unixs => Ok(bind_unix(&url.host)?),
        }
    }

    /// Returns another handle of the socket, which leaves the file of a Unix socket in place. Needs a runtime.
    pub fn try_clone(&self) -> io::Result<Listener> {
        Ok(match self {
            Listener::Tcp(listener) => Listener::Tcp(tokio::net::TcpListener::from_std(
                listener.as_fd().try_clone_to_owned()?.into(),
            )?),
            Listener::Unix(listener, _) => {
                let socket = listener.as_fd().try_clone_to_owned()?.into();
                Listener::Unix(tokio::net::UnixListener::from_std(socket)?, SocketFile(PathBuf::new()))
            }
        })
    }

    /// Returns the local address, or `None` for Unix sockets.
    #[cfg(test)]
    fn local_addr(&self) -> Option<std::net::SocketAddr> {
        match self {
            Listener::Tcp(listener) => listener.local_addr().ok(),
            Listener::Unix(..) => None,
        }
    }

    /// Returns the address or path for log lines.
    pub fn address(&self) -> String {
        match self {
            Listener::Tcp(listener) => {
                listener.local_addr().map_or_else(|_| String::new(), |a| a.to_string())
            }
            Listener::Unix(_, file) => file.0.display().to_string(),
        }
    }

    /// Closes connections whose client acknowledges no data for this time. Has no effect on Unix sockets.
    pub fn set_user_timeout(&self, after: Duration) -> io::Result<()> {
        match self {
            Listener::Tcp(listener) => set_user_timeout(listener, after),
            Listener::Unix(..) => Ok(()),
        }
    }

    /// Accepts a connection.
    pub async fn accept(&self) -> io::Result<AcceptedSocket> {
        match self {
            Listener::Tcp(listener) => {
                let (socket, remote) = listener.accept().await?;
                // If the client has already disconnected, the first read reports it.
                let _ = socket.set_nodelay(true);
                Ok(AcceptedSocket::Tcp(socket.into_std()?, nonblocking::net::canonical(remote)))
            }
            Listener::Unix(listener, _) => Ok(AcceptedSocket::Unix(listener.accept().await?.0.into_std()?)),
        }
    }
}

fn bind_tcp(url: &Url, reuse_port: bool) -> Result<Listener, Box<dyn Error + Send + Sync>> {
    let host = url.host_name();
    let port: u16 = match url.port() {
        "" => 0,
        port => port.parse().map_err(|_| format!("listen tcp: address {port}: invalid port"))?,
    };
    let addresses = nonblocking::net::lookup_blocking(&format!("[{host}]:{port}"))
        .map_err(|error| std::io::Error::new(error.kind(), format!("listen tcp: {error}")))?;

    // If a name has several addresses, use only one, preferably IPv4. The others are not used as a fallback if the port
    // is in use.
    let ipv4 = addresses.iter().find(|address| address.is_ipv4());
    let address = ipv4.or(addresses.first()).ok_or_else(|| format!("lookup {host}: no such host"))?;

    let listen = || {
        let (socket, address) = socket_for(*address)?;
        // Go sets SO_REUSEADDR on every listener, so that a restart does not have to wait. `--socket-reuse-address`
        // therefore has no further effect.
        socket.set_reuseaddr(true)?;
        socket.set_reuseport(reuse_port)?;
        #[cfg(target_os = "linux")]
        if address.ip().is_loopback() {
            // Reno avoids the timers with which BBR paces packets. Pacing has no benefit on the loopback interface.
            // Errors are ignored, because this is only an optimization.
            let _ = sockopt::set_tcp_congestion(&socket, "reno");
        }

        // Accepted connections inherit these options.
        #[cfg(target_os = "linux")]
        limit_unsent(&socket);
        set_keepalive(&socket)?;

        socket.bind(address)?;
        socket.listen(BACKLOG)
    };
    Ok(Listener::Tcp(listen().map_err(|source| OpError::BindTcp { address: *address, source })?))
}

/// Returns a socket and the address to bind it to. A wildcard takes both families if the host has IPv6.
fn socket_for(address: SocketAddr) -> io::Result<(TcpSocket, SocketAddr)> {
    if address.ip().is_unspecified()
        && let Ok(socket) = TcpSocket::new_v6()
        && sockopt::set_ipv6_v6only(&socket, false).is_ok()
    {
        return Ok((socket, (Ipv6Addr::UNSPECIFIED, address.port()).into()));
    }
    Ok((if address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? }, address))
}

/// Turns on the keep-alive probes of TCP.
pub fn set_keepalive(socket: impl AsFd) -> io::Result<()> {
    sockopt::set_socket_keepalive(&socket, true)?;
    sockopt::set_tcp_keepidle(&socket, KEEPALIVE_IDLE)?;
    sockopt::set_tcp_keepintvl(&socket, KEEPALIVE_INTERVAL)?;
    sockopt::set_tcp_keepcnt(&socket, KEEPALIVE_PROBES)?;
    Ok(())
}

/// Keeps the kernel from buffering megabytes that it cannot send yet. They would hide the progress of a slow reader.
#[cfg(target_os = "linux")]
fn limit_unsent(socket: impl AsFd) {
    use nix::libc;
    use nix::sys::socket::{setsockopt, sockopt::SetUsize};

    const UNSENT_BYTES_MAX: usize = 256 << 10;
    #[derive(Clone)]
    struct UnsentMax;
    nix::setsockopt_impl!(UnsentMax, libc::IPPROTO_TCP, libc::TCP_NOTSENT_LOWAT, usize, SetUsize);

    let _ = setsockopt(&socket, UnsentMax, &UNSENT_BYTES_MAX);
}

/// Lets the kernel retransmit a lost packet after 50 ms instead of 200 ms beyond the round trip, and on a quiet connection
/// without doubling each pause. Errors are ignored, because the first option needs Linux 6.15.
#[cfg(target_os = "linux")]
fn retransmit_early(socket: impl AsFd) {
    use nix::libc;
    use nix::sys::socket::{setsockopt, sockopt::SetUsize};

    const TCP_RTO_MIN_US: libc::c_int = 45;
    #[derive(Clone)]
    struct RetransmitMin;
    nix::setsockopt_impl!(RetransmitMin, libc::IPPROTO_TCP, TCP_RTO_MIN_US, usize, SetUsize);

    // A shorter time would not outlast a delayed acknowledgement.
    let _ = setsockopt(&socket, RetransmitMin, &50_000);
    let _ = sockopt::set_tcp_thin_linear_timeouts(&socket, true);
}

/// Makes a TCP connection fail if the other side acknowledges no data for this time, and retransmit early until then.
#[cfg(target_os = "linux")]
pub fn set_user_timeout(socket: impl AsFd, after: Duration) -> io::Result<()> {
    retransmit_early(&socket);
    // The kernel accepts at most `i32::MAX` milliseconds, which is more than three weeks.
    let after_ms = u32::try_from(after.as_millis()).unwrap_or(u32::MAX).min(i32::MAX.unsigned_abs());
    Ok(sockopt::set_tcp_user_timeout(socket, after_ms)?)
}

/// Only Linux has `TCP_USER_TIMEOUT`. Elsewhere, a connection fails after the system's own, longer time.
#[cfg(not(target_os = "linux"))]
pub fn set_user_timeout(_: impl AsFd, _: Duration) -> io::Result<()> {
    Ok(())
}

/// A small TCP segment. With all headers, it is well below the 1,280 bytes that each link of IPv6 must carry.
#[cfg(target_os = "linux")]
const SEGMENT_BYTES: u32 = 1000;

/// Limits the TCP segments in both directions to a size that passes any tunnel. It has no effect on an open connection.
/// A socket that refuses the option keeps its full segments.
#[cfg(target_os = "linux")]
pub fn limit_segments(socket: &TcpSocket) {
    let _ = nix::sys::socket::setsockopt(socket, nix::sys::socket::sockopt::TcpMaxSeg, &SEGMENT_BYTES);
}

/// Only Linux lets a socket choose its segments before it connects.
#[cfg(not(target_os = "linux"))]
pub fn limit_segments(_: &TcpSocket) {}

/// Replaces an existing socket file, as etcd does.
fn bind_unix(path: &str) -> Result<Listener, OpError> {
    if let Err(e) = std::fs::remove_file(path)
        && e.kind() != io::ErrorKind::NotFound
    {
        return Err(OpError::file("remove", path)(e));
    }

    let listen = || -> io::Result<Listener> {
        let socket = UnixSocket::new_stream()?;
        socket.bind(path)?;
        let file = SocketFile(path.into());
        Ok(Listener::Unix(socket.listen(BACKLOG)?, file))
    };
    listen().map_err(|source| OpError::BindUnix { path: path.into(), source })
}

/// An accepted connection that is not yet registered with a runtime.
pub enum AcceptedSocket {
    /// A TCP connection and its remote address.
    Tcp(std::net::TcpStream, SocketAddr),
    /// A connection through a Unix socket.
    Unix(std::os::unix::net::UnixStream),
}

/// The remote end of a connection. It is unique among open connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Remote {
    /// The remote address of a TCP connection.
    Tcp(SocketAddr),
    /// A sequence number, because clients of Unix sockets have no address.
    Unix(u64),
}

/// The client of a connection.
#[derive(Clone, Debug)]
pub struct Client {
    /// The remote end.
    pub remote: Remote,
    /// The local end: an address with its port, or the path of a Unix socket.
    pub local: Arc<str>,
    /// Whether the connection uses TLS.
    pub is_encrypted: bool,
    /// The client certificate, if the client presented one.
    pub certificate: Option<Arc<tls::ClientCertificate>>,
    /// Whether the call comes through the JSON gateway. The certificate then does not identify the user, because a
    /// browser presents it for the requests of any web page.
    pub uses_gateway: bool,
    /// The memory of the connection.
    pub memory: crate::memory::Account,
    /// The user who has most recently begun to use the connection, or empty.
    pub user: Arc<parking_lot::Mutex<String>>,
}

impl Remote {
    /// Returns the remote address, or `None` for Unix sockets.
    pub fn address(&self) -> Option<SocketAddr> {
        match self {
            Remote::Tcp(address) => Some(*address),
            Remote::Unix(_) => None,
        }
    }

    /// Returns the remote IP address, or `None` for Unix sockets.
    pub fn ip(&self) -> Option<IpAddr> {
        match self {
            Remote::Tcp(address) => Some(address.ip().to_canonical()),
            Remote::Unix(_) => None,
        }
    }
}

impl fmt::Display for Remote {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Remote::Tcp(address) => address.fmt(f),
            // Go's notation for an unnamed Unix socket.
            Remote::Unix(_) => f.write_str("@"),
        }
    }
}

impl AcceptedSocket {
    /// Registers the connection with the current runtime.
    ///
    /// # Errors
    /// Returns the error of the registration.
    pub fn into_socket(self) -> io::Result<(Socket, Remote)> {
        static UNIX_CONNECTIONS: AtomicU64 = AtomicU64::new(0);
        Ok(match self {
            AcceptedSocket::Tcp(socket, remote) => {
                (Socket::Tcp(TcpStream::from_std(socket)?), Remote::Tcp(remote))
            }
            AcceptedSocket::Unix(socket) => {
                let number = UNIX_CONNECTIONS.fetch_add(1, Ordering::Relaxed);
                (Socket::Unix(UnixStream::from_std(socket)?), Remote::Unix(number))
            }
        })
    }
}

/// An open connection.
pub enum Socket {
    /// A TCP connection.
    Tcp(TcpStream),
    /// A connection through a Unix socket.
    Unix(UnixStream),
    /// A TLS connection on top of one of the others.
    Tls(Box<tls::ServerStream<tls::LongReads<Socket>>>),
}

impl Socket {
    /// Returns the local address or path. It is empty after a TLS handshake, and if the system does not know it.
    pub fn local_address(&self) -> Arc<str> {
        let address = match self {
            Socket::Tcp(socket) => {
                socket.local_addr().ok().map(|address| nonblocking::net::canonical(address).to_string())
            }
            Socket::Unix(socket) => socket
                .local_addr()
                .ok()
                .and_then(|address| Some(address.as_pathname()?.display().to_string())),
            Socket::Tls(_) => None,
        };
        address.unwrap_or_default().into()
    }

    /// Returns whether the side that has dialed has [limited the segments](limit_segments).
    pub fn has_small_segments(&self) -> bool {
        match self {
            #[cfg(target_os = "linux")]
            Socket::Tcp(socket) => nix::sys::socket::getsockopt(socket, nix::sys::socket::sockopt::TcpMaxSeg)
                .is_ok_and(|bytes| bytes <= SEGMENT_BYTES),
            Socket::Tls(session) => session.get_ref().0.get_ref().has_small_segments(),
            _ => false,
        }
    }

    /// Waits for the first byte without consuming it. Returns `None` at the end of the connection, and for Unix
    /// sockets, which do not support this.
    pub async fn peek(&self) -> io::Result<Option<u8>> {
        let mut first = [0];
        match self {
            Socket::Tcp(socket) => Ok((socket.peek(&mut first).await? > 0).then_some(first[0])),
            Socket::Unix(_) | Socket::Tls(_) => Ok(None),
        }
    }
}

/// Calls the method on the inner socket.
macro_rules! delegate {
    ($self:ident.$method:ident($($arg:expr),*)) => {
        match $self.get_mut() {
            Socket::Tcp(socket) => Pin::new(socket).$method($($arg),*),
            Socket::Unix(socket) => Pin::new(socket).$method($($arg),*),
            Socket::Tls(socket) => Pin::new(socket).$method($($arg),*),
        }
    };
}

impl AsyncRead for Socket {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        delegate!(self.poll_read(cx, buf))
    }
}

impl AsyncWrite for Socket {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        delegate!(self.poll_write(cx, buf))
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        delegate!(self.poll_write_vectored(cx, bufs))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        delegate!(self.poll_flush(cx))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        delegate!(self.poll_shutdown(cx))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn accepted_sockets_inherit_user_timeout_and_keep_alive() {
        for (after, after_ms) in [(Duration::from_secs(7), 7_000), (Duration::MAX, i32::MAX.unsigned_abs())] {
            let url = Url::parse("http://127.0.0.1:0").expect("a URL");
            let listener = Listener::bind(&url, false).expect("a listener");
            listener.set_user_timeout(after).expect("a limit");
            let _client =
                TcpStream::connect(listener.local_addr().expect("a port")).await.expect("a connection");
            let Ok(AcceptedSocket::Tcp(socket, _)) = listener.accept().await else { panic!("accept failed") };
            assert_eq!(sockopt::tcp_user_timeout(&socket).expect("the limit"), after_ms);
            assert!(sockopt::socket_keepalive(&socket).expect("the option"));
            assert_eq!(sockopt::tcp_keepidle(&socket).expect("the time"), KEEPALIVE_IDLE);
        }
    }

    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn limited_segments_are_small_in_both_directions() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a listener");
        let socket = TcpSocket::new_v4().expect("a socket");
        limit_segments(&socket);
        let dialed = socket.connect(listener.local_addr().expect("a port")).await.expect("a connection");
        let (accepted, _) = listener.accept().await.expect("a connection");

        for end in [dialed, accepted] {
            assert!(Socket::Tcp(end).has_small_segments());
        }
        let usual = TcpStream::connect(listener.local_addr().expect("a port")).await.expect("a connection");
        assert!(!Socket::Tcp(usual).has_small_segments());
    }

    #[tokio::test]
    async fn connections_through_a_unix_socket_are_distinguishable() {
        let remote = || {
            let (socket, _client) = std::os::unix::net::UnixStream::pair().expect("a socket");
            socket.set_nonblocking(true).expect("the option");
            AcceptedSocket::Unix(socket).into_socket().map(|(_, remote)| remote).expect("a connection")
        };
        let [one, other] = [remote(), remote()];
        assert_ne!(one, other);
        assert_eq!(one.to_string(), "@");
    }

    #[tokio::test]
    async fn wildcards_accept_ipv4_and_do_not_show_mapped_addresses() {
        for host in ["0.0.0.0:0", "[::]:0", ":0"] {
            let listener = Listener::bind(&Url { scheme: Scheme::Http, host: host.into() }, false).unwrap();
            let client =
                TcpStream::connect(("127.0.0.1", listener.local_addr().unwrap().port())).await.unwrap();
            let (socket, remote) = listener.accept().await.unwrap().into_socket().unwrap();
            assert_eq!(remote, Remote::Tcp(client.local_addr().unwrap()));
            assert_eq!(*socket.local_address(), client.peer_addr().unwrap().to_string());
        }
    }

    #[tokio::test]
    async fn pacing_is_disabled_only_on_loopback() {
        let congestion = |host: &str| {
            let url = Url::parse(&format!("http://{host}:0")).expect("a URL");
            let listener = Listener::bind(&url, false).expect("a listener");
            async move {
                let port = listener.local_addr().expect("a port").port();
                let _client = TcpStream::connect(("127.0.0.1", port)).await.expect("a connection");
                let Ok(AcceptedSocket::Tcp(socket, _)) = listener.accept().await else {
                    panic!("accept failed")
                };
                sockopt::tcp_congestion(&socket).expect("a name")
            }
        };
        let sysctl =
            |name: &str| std::fs::read_to_string(format!("/proc/sys/net/ipv4/{name}")).expect("a sysctl");
        let system_default = sysctl("tcp_congestion_control");
        let allowed = sysctl("tcp_allowed_congestion_control").split_whitespace().any(|name| name == "reno");
        assert_eq!(congestion("127.0.0.1").await, if allowed { "reno" } else { system_default.trim() });
        assert_eq!(congestion("0.0.0.0").await, system_default.trim());
    }
}
