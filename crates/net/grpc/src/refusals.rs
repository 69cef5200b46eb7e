//! Counts and logs the requests that a limit refuses, and the connections that a limit closes.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::handshakes::Handshakes;
use crate::listener::Remote;

/// Each limit logs at most one line in this time.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// A limit that a client can notice.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limit {
    /// The value of the label and of the log field `limit`.
    pub name: &'static str,
    /// What has happened, and what the operator can do.
    pub advice: &'static str,
}

/// Defines constants of type [`Limit`].
#[macro_export]
macro_rules! limits {
    ($($constant:ident = $name:literal $advice:literal;)*) => {$(
        #[doc = $advice]
        pub const $constant: $crate::refusals::Limit = $crate::refusals::Limit { name: $name, advice: $advice };
    )*};
}

limits! {
    CONNECTIONS = "connections" "idle connections are closed, or new ones wait; raise the limit of open files";
    SILENT_CLIENT = "silent-client" "the connection was closed because the client sent no request or did not answer a ping; check the client, its network and --grpc-keepalive-timeout";
    STALLED_CLIENT = "stalled-client" "a connection or a call was ended because it held memory that others needed, and made no progress; check the client, or give the member more memory";
    PINGS = "pings" "the connection was closed because the client pings too often; lower --grpc-keepalive-min-time";
    PROTOCOL = "protocol" "the connection was closed because of malformed HTTP, or headers that are too long; check the client";
    STREAMS = "streams" "too many streams are open; put several watches on one stream, or raise --max-concurrent-streams and the memory limit";
}

/// How often each limit of a server was reached, and which handshakes have failed.
#[derive(Default)]
pub struct Refusals {
    tallies: Mutex<BTreeMap<&'static str, Tally>>,
    /// Failed handshakes on the ports for clients and metrics.
    pub client_handshakes: Handshakes,
    /// Failed handshakes with peers, in both directions.
    pub peer_handshakes: Handshakes,
}

#[derive(Default)]
struct Tally {
    count: u64,
    logged_at: Option<Instant>,
}

impl Refusals {
    /// Counts a refusal or a closure, and logs it unless the limit was logged recently.
    #[cold]
    pub fn add(&self, limit: Limit, remote: Option<Remote>) {
        let mut all = self.tallies.lock();
        let tally = all.entry(limit.name).or_default();
        tally.count += 1;

        if tally.logged_at.is_some_and(|at| at.elapsed() < LOG_INTERVAL) {
            return;
        }
        tally.logged_at = Some(Instant::now());
        logging::warning!(
            "a client has reached a limit",
            "limit" = limit.name,
            "remote" = remote.map(|remote| remote.to_string()).unwrap_or_default(),
            "total" = tally.count,
            "advice" = limit.advice
        );
    }

    /// Returns the name and the count of each limit that was reached.
    pub fn counts(&self) -> Vec<(&'static str, u64)> {
        self.tallies.lock().iter().map(|(name, tally)| (*name, tally.count)).collect()
    }
}
