//! TLS sessions over blocking sockets, opened by the crate `tls`, whose handshakes need a runtime.
use std::io::{Error, Result};
use std::net::TcpStream;
use std::time::Duration;

use rustls::{ClientConnection, StreamOwned};
use tls::{ClientFiles, Connector, Protocols};

/// Protocol on top of TLS.
#[derive(Clone, Copy)]
pub enum Protocol {
    Http1,
    Http2,
}

/// TLS settings of a client.
pub struct Encryption {
    http1: Connector,
    http2: Connector,
}

impl Encryption {
    /// Reads the certificates.
    pub fn new(files: &ClientFiles) -> std::result::Result<Encryption, tls::Error> {
        let connector = |protocol| Connector::new(files, &Protocols::default(), &[protocol]);
        Ok(Encryption { http1: connector("http/1.1")?, http2: connector("h2")? })
    }

    /// Performs the handshake within `timeout`. `host` is what the server's certificate must be valid for.
    pub fn connect(
        &self,
        socket: TcpStream,
        host: &str,
        protocol: Protocol,
        timeout: Option<Duration>,
    ) -> Result<StreamOwned<ClientConnection, TcpStream>> {
        let connector = match protocol {
            Protocol::Http1 => &self.http1,
            Protocol::Http2 => &self.http2,
        };
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let _context = runtime.enter();
        socket.set_nonblocking(true)?;
        let socket = tokio::net::TcpStream::from_std(socket)?;

        let handshake = connector.connect(socket, host);
        let session = match timeout {
            Some(timeout) => {
                runtime.block_on(tokio::time::timeout(timeout, handshake)).map_err(Error::other)?
            }
            None => runtime.block_on(handshake),
        };

        let session = session.map_err(Error::other)?;
        let (socket, session) = session.into_unchecked().into_inner();
        let socket = socket.into_std()?;
        socket.set_nonblocking(false)?;
        Ok(StreamOwned::new(session, socket))
    }
}
