//! `etcd gateway start`: passes the bytes of each connection to a member. TLS ends at the member.

mod rotation;

use std::sync::Arc;
use std::time::Duration;

use cli::Flags;
use grpc::listener::{AcceptedSocket, Listener};
use parking_lot::Mutex;
use tokio::io::{AsyncWriteExt, copy, split};
use tokio::net::TcpStream;
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};

use crate::address::{self, without_scheme};
use crate::discovery::{self, Target};
use rotation::Rotation;

const DIAL_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_DELAY_MIN: Duration = Duration::from_millis(10);
/// Pause after a failure to accept, for example because the process is out of descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(10);
/// Each connection has two buffers of 8 KiB.
const CONNECTIONS_MAX: usize = 65_536;

struct Gateway {
    /// `host:port` of each target.
    addresses: Vec<String>,
    rotation: Mutex<Rotation>,
    retry_delay: Duration,
}

/// Returns only if the gateway cannot start.
pub async fn serve(flags: &Flags, on_ready: impl FnOnce()) -> Result<(), String> {
    let url = address::listen_url(flags.text("listen-addr"))?;
    let mut targets = discovery::targets(flags).await?;
    if let Some(domain) = discovery::verified_domain(flags) {
        targets = verify(targets, domain, flags.text("trusted-ca-file")).await?;
    } else if flags.changed("trusted-ca-file") {
        logging::warning!("--trusted-ca-file has no effect; it only verifies endpoints from --discovery-srv");
    }

    let addresses: Vec<String> =
        targets.iter().map(|target| without_scheme(&target.endpoint).into()).collect();
    if let Some(address) = addresses.iter().find(|address| !address::has_port(address)) {
        return Err(format!("error parsing endpoint {}", golang::quote(address)));
    }

    let listener = Listener::bind(&url, false).map_err(|error| error.to_string())?;
    for address in &addresses {
        address::check_no_loop(address, &listener.address()).await?;
    }

    on_ready();
    logging::info!("ready to proxy client requests", "endpoints" = &addresses);

    let retry_delay = flags.duration("retry-delay").max(RETRY_DELAY_MIN);
    let gateway = Arc::new(Gateway { addresses, rotation: Mutex::new(Rotation::new(targets)), retry_delay });
    for at in 0..gateway.addresses.len() {
        tokio::spawn(gateway.clone().reactivate(at));
    }

    let permits = Arc::new(Semaphore::new((crate::descriptors_max() / 2).min(CONNECTIONS_MAX)));
    while let Ok(permit) = permits.clone().acquire_owned().await {
        let Ok(socket) = listener.accept().await else {
            sleep(ACCEPT_PAUSE).await;
            continue;
        };
        let gateway = gateway.clone();
        tokio::spawn(async move {
            gateway.forward(socket).await;
            drop(permit);
        });
    }
    Ok(())
}

/// Returns the targets that present a certificate for `domain`. Fails if there are none.
async fn verify(targets: Vec<Target>, domain: String, ca_file: &str) -> Result<Vec<Target>, String> {
    logging::info!("validating discovered SRV endpoints", "endpoints" = discovery::endpoints(&targets));
    let files = tls::ClientFiles {
        ca_file: ca_file.to_owned(),
        server_name: Some(domain.clone()),
        ..Default::default()
    };
    let connector =
        tls::Connector::new(&files, &Default::default(), &[]).map_err(|error| error.to_string())?;

    let mut valid = Vec::new();
    let mut errors = Vec::new();
    for target in targets {
        let handshake = async {
            let socket = dial(without_scheme(&target.endpoint)).await?;
            let session = timeout(DIAL_TIMEOUT, connector.connect(socket, &domain)).await;
            session.map_err(|_| "i/o timeout")?.map(drop).map_err(|error| error.to_string())
        };
        match handshake.await {
            Ok(()) => valid.push(target),
            Err(error) => errors.push(format!("{}: {error}", target.endpoint)),
        }
    }

    if valid.is_empty() {
        return Err(format!("failed to validate discovered endpoints: {}", errors.join("; ")));
    }
    if !errors.is_empty() {
        logging::warning!("failed to validate discovered endpoints", "error" = errors.join("; "));
    }
    logging::info!("using validated discovered SRV endpoints", "endpoints" = discovery::endpoints(&valid));
    Ok(valid)
}

async fn dial(address: &str) -> Result<TcpStream, String> {
    match timeout(DIAL_TIMEOUT, nonblocking::net::connect(address, None)).await {
        Ok(socket) => socket.map_err(|error| format!("dial tcp {address}: {}", golang::io_error(&error))),
        Err(_) => Err(format!("dial tcp {address}: i/o timeout")),
    }
}

impl Gateway {
    /// Copies bytes in both directions until the member closes its side, or one of the connections fails.
    async fn forward(&self, socket: AcceptedSocket) {
        let Ok((client, _)) = socket.into_socket() else { return };
        let Some(mut member) = self.connect().await else { return };
        let (mut from_client, mut to_client) = split(client);
        let (mut from_member, mut to_member) = member.split();

        let requests = async {
            copy(&mut from_client, &mut to_member).await?;
            // A client that has closed its sending side may still wait for a response.
            to_member.shutdown().await?;
            std::future::pending::<std::io::Result<()>>().await
        };
        tokio::select! {
            _ = requests => {}
            _ = copy(&mut from_member, &mut to_client) => {}
        }
    }

    /// Returns a connection to a member, or `None` if all have failed.
    async fn connect(&self) -> Option<TcpStream> {
        let mut tried = Vec::new();
        loop {
            let at = self.rotation.lock().pick(&tried, rand::random())?;
            match dial(&self.addresses[at]).await {
                Ok(socket) => {
                    self.activate(at);
                    // Errors are ignored, because the probes only end connections to a member that has vanished.
                    let _ = grpc::listener::set_keepalive(&socket);
                    return Some(socket);
                }
                Err(error) => self.deactivate(at, error),
            }
            tried.push(at);
        }
    }

    /// Dials a target at each interval while it is inactive.
    async fn reactivate(self: Arc<Self>, at: usize) {
        loop {
            sleep(self.retry_delay).await;
            if self.rotation.lock().is_active(at) {
                continue;
            }
            match dial(&self.addresses[at]).await {
                Ok(_) => self.activate(at),
                Err(error) => logging::warning!(
                    "failed to activate endpoint (stay inactive for another interval)",
                    "address" = &self.addresses[at],
                    "interval" = self.retry_delay,
                    "error" = error
                ),
            }
        }
    }

    fn activate(&self, at: usize) {
        if self.rotation.lock().set_active(at, true) {
            logging::info!("activated", "address" = &self.addresses[at]);
        }
    }

    fn deactivate(&self, at: usize, error: String) {
        if self.rotation.lock().set_active(at, false) {
            logging::warning!(
                "deactivated endpoint",
                "address" = &self.addresses[at],
                "interval" = self.retry_delay,
                "error" = error
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn open_port_is_no_valid_endpoint() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let endpoint = format!("https://{}", listener.local_addr().unwrap());
        tokio::spawn(async move {
            let (mut socket, _) = listener.accept().await.unwrap();
            socket.write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n").await
        });
        let targets = vec![Target { endpoint: endpoint.clone(), priority: 0, weight: 0 }];
        let error = verify(targets, "example.com".into(), "").await.unwrap_err();
        assert!(
            error.starts_with(&format!("failed to validate discovered endpoints: {endpoint}")),
            "{error}"
        );
    }
}
