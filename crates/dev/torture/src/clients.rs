//! Certificates, and a blocking client for each member.
use std::time::Duration;

use client::{Client, Error};
use cluster::Cluster;
use proto::etcdserverpb::{PutRequest, RangeRequest};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use tls::ClientFiles;
use tokio::runtime::{Builder, Runtime};

use crate::sandbox::DIR;
use crate::{Result, network};

const TIMEOUT: Duration = Duration::from_secs(4);

/// Writes a CA, and one certificate for all members and clients, with an expired copy.
pub fn write_certificates(members: usize) -> Result<ClientFiles> {
    let mut ca = CertificateParams::default();
    ca.distinguished_name.push(DnType::CommonName, "torture CA");
    ca.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let (ca, key) = (CertifiedIssuer::self_signed(ca, KeyPair::generate()?)?, KeyPair::generate()?);
    let names: Vec<String> = (0..members).map(|at| network::address(at).to_string()).collect();
    let write = |name, pem: String| {
        let path = format!("{DIR}/{name}.pem");
        std::fs::write(&path, pem).map(|()| path)
    };
    let mut expired = CertificateParams::new(names.clone())?;
    expired.not_after = rcgen::date_time_ymd(2001, 1, 1);
    write("expired", expired.signed_by(&key, &ca)?.pem())?;
    Ok(ClientFiles {
        ca_file: write("ca", ca.pem())?,
        cert_file: write("cert", CertificateParams::new(names)?.signed_by(&key, &ca)?.pem())?,
        key_file: write("key", key.serialize_pem())?,
        ..ClientFiles::default()
    })
}

pub struct Clients {
    clients: Vec<Client>,
    /// The settings of a client with all endpoints.
    pub options: client::Options,
    pub runtime: Runtime,
}

impl Clients {
    pub fn new(cluster: &Cluster, files: &ClientFiles) -> Result<Clients> {
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
        let mut options =
            client::Options::new(cluster.members.iter().map(|member| member.url(member.client_port)));
        options.tls = Some(files.clone());
        let all = Client::connect_lazily(options.clone())?.with_timeout(None);
        let clients = options.endpoints.iter().map(|url| all.for_endpoint(url)).collect();
        Ok(Clients { clients, options, runtime })
    }

    pub fn count(&self) -> usize {
        self.clients.len()
    }

    /// Sends a request to one member, and waits for the response or the timeout.
    pub fn call<'a, T, F>(&'a self, member: usize, send: impl FnOnce(&'a Client) -> F) -> Result<T>
    where
        F: Future<Output = std::result::Result<T, Error>>,
    {
        Ok(self
            .runtime
            .block_on(async { tokio::time::timeout(TIMEOUT, send(&self.clients[member])).await })??)
    }
}

pub fn put(key: &str, value: &str, lease: i64) -> PutRequest {
    PutRequest { key: key.to_owned().into(), value: value.to_owned().into(), lease, ..Default::default() }
}

pub fn prefix(prefix: &str) -> RangeRequest {
    let (key, range_end) = client::range::prefix(prefix.as_bytes());
    RangeRequest { key, range_end, ..Default::default() }
}
