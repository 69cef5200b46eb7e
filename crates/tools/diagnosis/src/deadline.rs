//! Divides the time of a command between its steps, so that a silent member cannot use up all of it.
use std::time::{Duration, Instant};

use client::Client;

/// The share of the time in which members must answer. The rest is for the questions that follow from the answers.
pub const ANSWER_SHARE: f64 = 0.7;

/// Returns a client whose calls end after `share` of the time that `client` has left, if that is limited.
pub fn shortened(client: &Client, share: f64) -> Client {
    let deadline = time_left(client).map(|left| Instant::now() + left.mul_f64(share));
    client.clone().with_deadline(deadline)
}

pub(crate) fn time_left(client: &Client) -> Option<Duration> {
    client.deadline().map(|deadline| deadline.saturating_duration_since(Instant::now()))
}
