//! `etcd gateway` and `etcd grpc-proxy` as processes in front of members.
#![allow(clippy::unwrap_used, reason = "a failed step fails the test")]

mod auth;
mod distance;
mod fixture;
mod forwarding;
mod gateway;
mod operation;
mod watches;

use std::ops::Deref;

use client::{Client, Options};

use fixture::Proxy;

/// A client with a gRPC proxy of its own.
struct ProxiedClient {
    client: Client,
    _proxy: Proxy,
}

impl Deref for ProxiedClient {
    type Target = Client;

    fn deref(&self) -> &Client {
        &self.client
    }
}

impl harness::retries::Route for ProxiedClient {
    async fn reach(options: Options) -> ProxiedClient {
        let proxy = Proxy::start("grpc-proxy", &options.endpoints.join(","), &[]);
        let client = Client::connect(Options { endpoints: vec![proxy.endpoint()], ..options }).await.unwrap();
        ProxiedClient { client, _proxy: proxy }
    }
}

harness::retry_tests!(ProxiedClient);
