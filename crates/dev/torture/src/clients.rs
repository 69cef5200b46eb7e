//! A blocking client for each member.
use std::time::Duration;

use client::{Client, Error};
use cluster::{Cluster, Member};
use proto::etcdserverpb::{PutRequest, RangeRequest};
use tls::ClientFiles;
use tokio::runtime::{Builder, Runtime};

use crate::Result;

const TIMEOUT: Duration = Duration::from_secs(4);

pub struct Clients {
    clients: Vec<Client>,
    /// The settings of a client with all endpoints.
    pub options: client::Options,
    pub runtime: Runtime,
}

impl Clients {
    pub fn new(cluster: &Cluster) -> Result<Clients> {
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
        let mut options = client::Options::new(cluster.members.iter().map(Member::client_url));
        options.tls = cluster.client_files().map(|files| ClientFiles {
            ca_file: files.ca.display().to_string(),
            cert_file: files.cert.display().to_string(),
            key_file: files.key.display().to_string(),
            ..ClientFiles::default()
        });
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
