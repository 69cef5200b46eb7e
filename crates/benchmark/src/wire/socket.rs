//! A TCP connection with or without TLS.
use std::io::{ErrorKind, Read, Result, Write};
use std::net::TcpStream;

use rustls::{ClientConnection, StreamOwned};

use super::Target;
use crate::encryption::Protocol;

pub enum Socket {
    Plain(TcpStream),
    Encrypted(Box<StreamOwned<ClientConnection, TcpStream>>),
}

impl Socket {
    /// Connects to a server and completes the TLS handshake, if it uses TLS. The socket is blocking.
    pub fn connect(target: &Target, protocol: Protocol) -> Result<Socket> {
        let stream = dial(target)?;
        stream.set_nodelay(true)?;
        Ok(match &target.encryption {
            None => Socket::Plain(stream),
            Some(encryption) => Socket::Encrypted(Box::new(encryption.connect(
                stream,
                target.host(),
                protocol,
                target.dial_timeout,
            )?)),
        })
    }

    pub fn stream(&self) -> &TcpStream {
        match self {
            Socket::Plain(stream) => stream,
            Socket::Encrypted(session) => &session.sock,
        }
    }

    /// Writes `output` from the offset `written` on, and clears both if that succeeds. Returns true if some is left
    /// because the socket is full.
    pub fn write_pending(&mut self, output: &mut Vec<u8>, written: &mut usize) -> Result<bool> {
        while *written < output.len() {
            match self.write(&output[*written..]) {
                Ok(n) => *written += n,
                Err(e) if e.kind() == ErrorKind::WouldBlock => return Ok(true),
                Err(e) if e.kind() == ErrorKind::Interrupted => {}
                Err(e) => return Err(e),
            }
        }
        output.clear();
        *written = 0;
        match self.flush() {
            Err(e) if e.kind() == ErrorKind::WouldBlock => Ok(true),
            other => other.map(|()| false),
        }
    }

    /// Reads from a non-blocking socket. Returns 0 if nothing has arrived, and an error if the connection has ended.
    pub fn read_available(&mut self, buffer: &mut [u8]) -> std::result::Result<usize, String> {
        match self.read(buffer) {
            Ok(0) => Err("the server closed the connection".into()),
            Ok(n) => Ok(n),
            Err(e) if matches!(e.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => Ok(0),
            Err(e) => Err(tls::error_text(&e)),
        }
    }

    /// Whether decrypted data is waiting, for which the kernel reports no event.
    pub fn has_decrypted(&mut self) -> bool {
        match self {
            Socket::Plain(_) => false,
            Socket::Encrypted(session) => {
                session.conn.process_new_packets().is_ok_and(|state| state.plaintext_bytes_to_read() > 0)
            }
        }
    }
}

impl Read for Socket {
    fn read(&mut self, buffer: &mut [u8]) -> Result<usize> {
        match self {
            Socket::Plain(stream) => stream.read(buffer),
            Socket::Encrypted(session) => session.read(buffer),
        }
    }
}

impl Write for Socket {
    fn write(&mut self, data: &[u8]) -> Result<usize> {
        match self {
            Socket::Plain(stream) => stream.write(data),
            Socket::Encrypted(session) => session.write(data),
        }
    }

    fn flush(&mut self) -> Result<()> {
        match self {
            Socket::Plain(stream) => stream.flush(),
            Socket::Encrypted(session) => session.flush(),
        }
    }
}

/// Opens a TCP connection to the first address that accepts one.
fn dial(target: &Target) -> Result<TcpStream> {
    let addresses = nonblocking::net::lookup_blocking(&target.address)?;
    let Some(timeout) = target.dial_timeout else { return TcpStream::connect(&addresses[..]) };
    let mut failure = ErrorKind::AddrNotAvailable.into();
    for address in addresses {
        match TcpStream::connect_timeout(&address, timeout) {
            Ok(stream) => return Ok(stream),
            Err(error) => failure = error,
        }
    }
    Err(failure)
}
