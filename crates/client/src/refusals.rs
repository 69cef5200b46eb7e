//! Moves a call from endpoint to endpoint while members refuse it.
//!
//! The call tries each endpoint once. It then no longer announces an alternative, so that a member that may recover lets
//! it wait.
use std::collections::BTreeMap;
use std::time::Duration;

use proto::refusal::Refusal;
use tonic::Status;

use crate::balancer::{Balancer, Connection};

/// Returns the refusal that `status` stands for, or `None` if the call may have been executed.
pub(crate) fn refusal_in(status: &Status) -> Option<Refusal> {
    Refusal::of(status.code().into(), status.message())
}

/// Where a refused call goes.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Next {
    /// To another endpoint, or back to one at which it can wait.
    Endpoint,
    /// The same member has refused it again, so no better endpoint can be reached now.
    Stuck,
    /// No endpoint will serve it.
    Nowhere,
}

/// Pause after [`Next::Stuck`], in which another endpoint may come up.
pub(crate) const STUCK_PAUSE: Duration = Duration::from_millis(500);
/// Number of such pauses. Together they last as long as the attempts of etcd's client.
const STUCK_MAX: usize = 5;

/// The refusals that one call has met.
#[derive(Default)]
pub(crate) struct Refusals {
    by_endpoint: BTreeMap<usize, Refusal>,
    times_stuck: usize,
}

impl Refusals {
    /// Returns `connection` for the next attempt. A member that has refused the call before must now let it wait.
    pub fn prepare(&self, connection: Connection) -> Connection {
        let has_refused = self.by_endpoint.contains_key(&connection.endpoint);
        if has_refused { connection.without_alternative() } else { connection }
    }

    /// Records a refusal, and leaves its member unless the call has nowhere to go.
    pub fn add(&mut self, refusal: Refusal, connection: &Connection, balancer: &Balancer) -> Next {
        let is_repeated = self.by_endpoint.insert(connection.endpoint, refusal) == Some(refusal);
        if is_repeated {
            self.times_stuck += 1;
        }

        let lasting = self.by_endpoint.values().filter(|refusal| **refusal == Refusal::Lasting).count();
        let endpoints = balancer.endpoint_count();
        if endpoints == 1 || lasting >= endpoints || self.times_stuck > STUCK_MAX {
            return Next::Nowhere;
        }

        balancer.leave(connection, refusal);
        if is_repeated { Next::Stuck } else { Next::Endpoint }
    }
}
