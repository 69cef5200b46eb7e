//! Name resolution and TCP connections, as tolerant as those of Go.

mod config;
mod hosts;
mod literal;
mod query;
mod resolver;

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::{self, FuturesUnordered, Stream, StreamExt};
use tokio::net::{TcpSocket, TcpStream};

pub use config::Config;
pub use hosts::Hosts;
pub use literal::canonical;
pub use resolver::{Resolver, srv_records};

/// Time after which the next address of a host is tried, while earlier attempts continue.
const FALLBACK_DELAY: Duration = Duration::from_millis(300);

/// Connects to `host:port`, without a timeout. If `local` is set, it is the local address of the connection.
///
/// # Errors
/// The host cannot be resolved, or all its addresses fail. The error is that of the first failure.
pub fn connect(address: &str, local: Option<IpAddr>) -> BoxFuture<'_, io::Result<TcpStream>> {
    connect_with(address, local, |_| ())
}

/// Like [`connect`], but passes each socket to `prepare` before it connects.
///
/// # Errors
/// As for [`connect`].
pub fn connect_with(
    address: &str,
    local: Option<IpAddr>,
    prepare: fn(&TcpSocket),
) -> BoxFuture<'_, io::Result<TcpStream>> {
    Box::pin(async move {
        let addresses = dial_order(address, local).await?;
        first_success(
            addresses.into_iter().map(|address| connect_prepared(address, local, prepare)).collect(),
        )
        .await
    })
}

/// Returns the addresses of `host:port` that have the family of `local`, in the order in which to dial them.
///
/// # Errors
/// As for [`lookup`].
pub async fn dial_order(address: &str, local: Option<IpAddr>) -> io::Result<Vec<SocketAddr>> {
    let mut addresses = lookup(address).await?;
    addresses.retain(|address| local.is_none_or(|local| local.is_ipv4() == address.is_ipv4()));
    sort(&mut addresses);
    Ok(addresses)
}

/// Returns the results of `attempts` as they finish. Each attempt begins when an earlier one has finished, or a short
/// time after the previous one began, so one that hangs does not hold up the others.
pub fn race<F: Future>(attempts: Vec<F>) -> impl Stream<Item = F::Output> {
    stream::unfold((attempts.into_iter(), FuturesUnordered::new()), |(mut waiting, mut running)| async {
        loop {
            running.extend(waiting.next());
            if let Ok(result) = tokio::time::timeout(FALLBACK_DELAY, running.next()).await {
                return Some((result?, (waiting, running)));
            }
        }
    })
}

/// Orders addresses by the main rules of RFC 6724, but moves the first address of the other family to the second place.
fn sort(addresses: &mut [SocketAddr]) {
    if addresses.len() < 2 || addresses[0].ip().is_unspecified() {
        return;
    }

    let rank = |address: SocketAddr| match address.ip() {
        IpAddr::V6(ip) if ip.is_loopback() => 0,
        IpAddr::V6(ip) if ip.is_unique_local() || ip.is_unicast_link_local() => 3,
        IpAddr::V6(_) => 1,
        IpAddr::V4(_) => 2,
    };
    addresses.sort_by_cached_key(|&address| {
        // Connecting a UDP socket selects a route, and sends nothing.
        let socket = UdpSocket::bind(literal::wildcard_for(address));
        let source =
            socket.and_then(|socket| socket.connect(address).and_then(|()| socket.local_addr())).ok();
        (source.is_none(), source.map(rank) != Some(rank(address)), rank(address))
    });

    if let Some(other) = addresses.iter().position(|address| address.is_ipv4() != addresses[0].is_ipv4()) {
        addresses[1..=other].rotate_right(1);
    }
}

async fn first_success(attempts: Vec<impl Future<Output = io::Result<TcpStream>>>) -> io::Result<TcpStream> {
    let mut results = std::pin::pin!(race(attempts));
    let mut failure = None;
    while let Some(result) = results.next().await {
        match result {
            Ok(socket) => return Ok(socket),
            Err(error) => failure = failure.or(Some(error)),
        }
    }
    Err(failure.unwrap_or_else(|| io::Error::other("no suitable address found")))
}

/// Connects to one address, without a timeout.
///
/// # Errors
/// The operating system reports a failure.
pub async fn connect_one(address: SocketAddr, local: Option<IpAddr>) -> io::Result<TcpStream> {
    connect_prepared(address, local, |_| ()).await
}

async fn connect_prepared(
    address: SocketAddr,
    local: Option<IpAddr>,
    prepare: fn(&TcpSocket),
) -> io::Result<TcpStream> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    socket.set_nodelay(true)?;
    prepare(&socket);
    if let Some(local) = local {
        socket.bind(SocketAddr::new(local, 0))?;
    }
    socket.connect(address).await
}

/// Returns at least one address for `host:port`. An empty host, `0.0.0.0` and `[::]` stand for the wildcards of both
/// families, which lead to this machine when they are dialed.
///
/// # Errors
/// The host cannot be resolved, or the port is invalid, which has the kind `InvalidInput`.
pub fn lookup(address: &str) -> BoxFuture<'_, io::Result<Vec<SocketAddr>>> {
    Box::pin(async move {
        let (host, port) = literal::split(address)?;
        if let Some(addresses) = without_lookup(&host, port) {
            return Ok(addresses);
        }
        let resolver = Resolver::of_system();
        resolver
            .addresses(&host, port)
            .await
            .map_err(|reason| io::Error::other(resolver.describe(&host, &reason)))
    })
}

/// Like [`lookup`], for the start of a program. Blocks the thread, which may belong to a runtime.
///
/// # Errors
/// As for [`lookup`], or a thread cannot be started.
pub fn lookup_blocking(address: &str) -> io::Result<Vec<SocketAddr>> {
    let (host, port) = literal::split(address)?;
    if let Some(addresses) = without_lookup(&host, port) {
        return Ok(addresses);
    }

    let run =
        || tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(lookup(address));
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().name("lookup".into()).spawn_scoped(scope, run)?;
        thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}

fn without_lookup(host: &str, port: u16) -> Option<Vec<SocketAddr>> {
    let ipv4 = SocketAddr::from((Ipv4Addr::UNSPECIFIED, port));
    let ipv6 = SocketAddr::from((Ipv6Addr::UNSPECIFIED, port));
    let given = if host.is_empty() { ipv4 } else { literal::parse(host, port)? };
    Some(match given.ip().is_unspecified() {
        true => vec![given, if given.is_ipv4() { ipv6 } else { ipv4 }],
        false => vec![given],
    })
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    fn ip(text: &str) -> IpAddr {
        text.parse().unwrap()
    }

    #[tokio::test]
    async fn host_may_be_empty_or_end_with_a_dot() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        for host in ["", "0.0.0.0", "[::]", "[::ffff:127.0.0.1]", "127.0.0.1", "localhost", "localhost."] {
            let socket = connect(&format!("{host}:{}", address.port()), Some(address.ip())).await;
            assert_eq!(socket.unwrap().peer_addr().unwrap(), address, "{host}");
        }
    }

    #[tokio::test]
    async fn local_address_is_used_and_must_have_the_family_of_the_host() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let _socket = connect(&address, Some(ip("127.0.0.2"))).await.unwrap();
        assert_eq!(listener.accept().await.unwrap().1.ip(), ip("127.0.0.2"));
        let error = connect(&address, Some(ip("::1"))).await.unwrap_err();
        assert_eq!(error.to_string(), "no suitable address found");
    }

    #[tokio::test]
    async fn address_that_does_not_respond_does_not_block_the_next_one() {
        // A listener with a full backlog drops connection attempts.
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let silent = socket.listen(0).unwrap();
        let _queued = TcpStream::connect(silent.local_addr().unwrap()).await.unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addresses = [&silent, &listener].map(|listener| listener.local_addr().unwrap());
        let attempts = addresses.map(|address| connect_one(address, None)).into();
        let socket = tokio::time::timeout(Duration::from_secs(30), first_success(attempts)).await;
        assert_eq!(socket.unwrap().unwrap().peer_addr().unwrap(), addresses[1]);
    }
}
