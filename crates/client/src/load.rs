//! Balsa's report of its load: a field of the request and the response of Status that Go etcd ignores.
use crate::codec::encode;
use crate::retry::RetryPolicy::Repeatable;
use crate::{Client, Error};

#[derive(Clone, prost::Message)]
struct Request {
    #[prost(bool, tag = "1000")]
    wants_load: bool,
}

#[derive(prost::Message)]
struct Response {
    #[prost(string, optional, tag = "1000")]
    load: Option<String>,
}

impl Client {
    /// Returns the heaviest clients, prefixes and methods of the member that responds, as JSON. Returns `None` if the
    /// member does not count them, like Go etcd.
    ///
    /// # Errors
    /// As for [`Client::status`]. With authentication, the user needs the role `root`.
    #[doc(hidden)]
    pub async fn load_report(&self) -> Result<Option<String>, Error> {
        let request = encode(&Request { wants_load: true });
        let response: Response = self.unary("/etcdserverpb.Maintenance/Status", Repeatable, request).await?;
        Ok(response.load)
    }
}
