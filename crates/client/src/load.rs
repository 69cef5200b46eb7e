//! Balsa's reports of its load, connections and health: fields of the request and the response of Status that Go etcd ignores.
use crate::codec::encode;
use crate::retry::RetryPolicy::Repeatable;
use crate::{Client, Error};

#[derive(Clone, prost::Message)]
struct Request {
    #[prost(bool, tag = "1000")]
    wants_load: bool,
    #[prost(bool, tag = "1001")]
    wants_connections: bool,
    #[prost(bool, tag = "1002")]
    wants_health: bool,
}

#[derive(prost::Message)]
struct Response {
    #[prost(string, optional, tag = "1000")]
    load: Option<String>,
    #[prost(string, optional, tag = "1001")]
    connections: Option<String>,
    #[prost(string, optional, tag = "1002")]
    health: Option<String>,
}

impl Client {
    /// Returns the heaviest clients, prefixes and methods of the member that responds, as JSON. Returns `None` if the
    /// member does not count them, like Go etcd.
    ///
    /// # Errors
    /// As for [`Client::status`]. With authentication, the user needs the role `root`.
    #[doc(hidden)]
    pub async fn load_report(&self) -> Result<Option<String>, Error> {
        Ok(self.report(Request { wants_load: true, ..Request::default() }).await?.load)
    }

    /// Like [`Client::load_report`], for the connections and certificates of the member.
    ///
    /// # Errors
    /// As for [`Client::load_report`].
    #[doc(hidden)]
    pub async fn connections_report(&self) -> Result<Option<String>, Error> {
        Ok(self.report(Request { wants_connections: true, ..Request::default() }).await?.connections)
    }

    /// Like [`Client::load_report`], for the detailed health page. Balsa up to 0.2.0 has that only over HTTP.
    ///
    /// # Errors
    /// The member does not respond.
    #[doc(hidden)]
    pub async fn health_report(&self) -> Result<Option<String>, Error> {
        Ok(self.report(Request { wants_health: true, ..Request::default() }).await?.health)
    }

    async fn report(&self, request: Request) -> Result<Response, Error> {
        self.unary("/etcdserverpb.Maintenance/Status", Repeatable, encode(&request)).await
    }
}
