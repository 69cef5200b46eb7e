//! Certificates in a temporary directory, and TLS connections within the process.

use std::net::SocketAddr;
use std::time::{Duration, SystemTime};

use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DnType, ExtendedKeyUsagePurpose, IsCa, KeyPair,
    KeyUsagePurpose, SerialNumber,
};
use tempfile::TempDir;
use tls::{
    Acceptor, ClientCertificate, ClientFiles, ClientStream, Connector, Error, Files, Protocols, Rejected,
    Role,
};
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};

/// Returns the path of a certificate or key that `testdata/make.sh` has created.
pub fn testdata(name: &str) -> String {
    format!("{}/testdata/{name}", env!("CARGO_MANIFEST_DIR"))
}

/// A CA, with a directory for its certificates.
pub struct TestPki {
    dir: TempDir,
    authority: CertifiedIssuer<'static, KeyPair>,
}

/// Paths of a certificate and its key.
#[derive(Clone)]
pub struct Pair {
    pub cert: String,
    pub key: String,
}

impl TestPki {
    pub fn new() -> TestPki {
        TestPki { dir: TempDir::new().unwrap(), authority: authority("test CA") }
    }

    pub fn path(&self, name: &str) -> String {
        self.dir.path().join(name).display().to_string()
    }

    pub fn write(&self, name: &str, text: impl AsRef<[u8]>) -> String {
        std::fs::write(self.path(name), text).unwrap();
        self.path(name)
    }

    /// Returns the path of the CA's certificate.
    pub fn ca(&self) -> String {
        self.write("ca.pem", self.authority.pem())
    }

    pub fn authority(&self) -> &CertifiedIssuer<'static, KeyPair> {
        &self.authority
    }

    /// Issues a certificate for localhost and 127.0.0.1, with parameters modified by `customize`.
    pub fn issue(&self, name: &str, customize: impl FnOnce(&mut CertificateParams)) -> Pair {
        let key = KeyPair::generate().unwrap();
        let mut params =
            CertificateParams::new(vec!["localhost".to_owned(), "127.0.0.1".to_owned()]).unwrap();
        params.distinguished_name.push(DnType::CommonName, name);
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        customize(&mut params);
        let certificate = params.signed_by(&key, &self.authority).unwrap();
        let cert = self.write(&format!("{name}.pem"), certificate.pem());
        Pair { cert, key: self.write(&format!("{name}.key"), key.serialize_pem()) }
    }

    /// Returns the files of a listener that does not require client certificates.
    pub fn server(&self) -> Files {
        let Pair { cert, key } = self.issue("server", |_| {});
        Files { cert_file: cert, key_file: key, ..Files::default() }
    }

    /// Returns the files of a listener that requires client certificates of this CA.
    pub fn mtls_server(&self) -> Files {
        Files { trusted_ca_file: self.ca(), ..self.server() }
    }

    /// Returns the files of a client that trusts this CA, with a client certificate if `pair` is set.
    pub fn client(&self, pair: Option<Pair>) -> ClientFiles {
        let (cert_file, key_file) = pair.map(|pair| (pair.cert, pair.key)).unwrap_or_default();
        ClientFiles { ca_file: self.ca(), cert_file, key_file, ..ClientFiles::default() }
    }
}

pub fn authority(name: &str) -> CertifiedIssuer<'static, KeyPair> {
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, name);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap()
}

pub fn serial(number: u64) -> Option<SerialNumber> {
    Some(SerialNumber::from(number))
}

pub fn days_from_now(days: i64) -> SystemTime {
    let offset = Duration::from_secs(days.unsigned_abs() * 24 * 60 * 60);
    if days < 0 { SystemTime::now() - offset } else { SystemTime::now() + offset }
}

pub fn acceptor(files: &Files) -> Acceptor {
    acceptor_for(files, Role::Client)
}

pub fn acceptor_for(files: &Files, role: Role) -> Acceptor {
    Acceptor::new(files, &Protocols::default(), role).unwrap()
}

pub fn connector(files: &ClientFiles) -> Connector {
    Connector::new(files, &Protocols::default(), &["h2"]).unwrap()
}

/// Results of both sides of a connection.
pub struct Session {
    pub server: Result<Option<ClientCertificate>, Rejected>,
    /// `Err` if the handshake or the first read failed.
    pub client: Result<ClientStream<DuplexStream>, String>,
}

impl Session {
    pub fn rejection(&self) -> &str {
        &self.server.as_ref().unwrap_err().error
    }

    pub fn client_error(&self) -> &str {
        self.client.as_ref().unwrap_err()
    }
}

/// Opens a connection and sends one byte from the server to the client.
pub async fn open(acceptor: &Acceptor, connector: &Connector, host: &str) -> Session {
    open_from(acceptor, connector, host, "127.0.0.1:4000".parse().unwrap()).await
}

pub async fn open_from(
    acceptor: &Acceptor,
    connector: &Connector,
    host: &str,
    remote: SocketAddr,
) -> Session {
    let (server_io, client_io) = tokio::io::duplex(16 * 1024);
    let server = async {
        let (mut stream, certificate) = acceptor.accept(server_io, Some(remote)).await?;
        stream.write_all(b"x").await.unwrap();
        stream.flush().await.unwrap();
        Ok(certificate)
    };
    let client = async {
        let mut stream =
            connector.connect(client_io, host).await.map_err(|error: Error| error.to_string())?;
        match stream.read_u8().await {
            Ok(_) => Ok(stream),
            Err(error) => Err(tls::error_text(&error)),
        }
    };
    let (server, client) = tokio::join!(server, client);
    Session { server, client }
}
