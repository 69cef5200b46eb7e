//! The interface through which background features take part in the life of a member.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use grpc::response_body::Body;
use http::{Response, request};

use crate::metrics::Row;

/// The response to a request of a peer, or `None` if its path does not belong to the feature.
pub type Route<'a> = Option<BoxFuture<'a, Response<Body>>>;

/// Background work that runs beside the requests of clients. The methods from `check` to `finish` are called in the
/// order of their declaration, but a member can stop at any time.
pub trait Feature: Send + Sync {
    /// Runs before anything is served. An error ends the member with [`crate::end_reason::End::Inconsistent`].
    fn check(&self) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(async { Ok(()) })
    }

    /// Returns the task of the feature, which starts when peers are served. Its panic ends the member.
    fn run(self: Arc<Self>) -> BoxFuture<'static, ()> {
        Box::pin(async {})
    }

    /// Called if the member finds no quorum after its start, before it answers operators.
    fn stranded(self: Arc<Self>) {}

    /// Called when the member has joined a quorum, before clients are served.
    fn ready(self: Arc<Self>) {}

    /// Called when clients are no longer served, and before the engine stops. May block.
    fn stop(&self) {}

    /// Called after the last entry was applied, unless the member has failed. May block.
    fn finish(&self) {}

    /// Serves a request on a peer listener. The feature must check the sender.
    fn route<'a>(&'a self, _request: &'a request::Parts) -> Route<'a> {
        None
    }

    /// Returns the feature's part of `/metrics`.
    fn metrics(&self) -> Vec<Row<'_>> {
        Vec::new()
    }

    /// Returns a reason for which `/health` must fail although the member serves.
    fn problem(&self) -> Option<HealthProblem> {
        None
    }

    /// Returns whether [`Feature::problem`] also makes `/readyz` fail, so that no new clients come.
    fn is_unready(&self) -> bool {
        false
    }

    /// Returns the feature's [`health_field`]. Must not block, or reveal keys, names or addresses.
    fn health(&self) -> Option<String> {
        None
    }
}

/// A reason for which `/health` fails although the member serves.
#[derive(Debug)]
pub struct HealthProblem {
    /// The name by which `/health?exclude=` ignores the problem.
    pub name: &'static str,
    /// What has happened, and what to do.
    pub explanation: String,
}

impl fmt::Display for HealthProblem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.name, self.explanation)
    }
}

/// Returns the lines of a field of `/health?detailed=true`. Unlike a JSON value, text keeps the order of nested fields.
pub fn health_field(name: &str, value: impl serde::Serialize) -> String {
    // Structs of strings and numbers can always be serialized.
    let object = serde_json::to_string_pretty(&BTreeMap::from([(name, value)])).unwrap_or_default();
    object.trim_start_matches("{\n").trim_end_matches("\n}").to_owned()
}
