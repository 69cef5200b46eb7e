//! Tells the user why a command gets no response. etcd's error, `context deadline exceeded`, names no address and no
//! cause, and must stay as it is for scripts.
mod cause;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use cli::printable;
use client::{ConnectionEvent, Error, FailedAttempt, Obstacle};

use crate::failure::{Failure, code};

/// Time without a connection after which a command reports what it waits for. The default timeout is shorter.
const NOTICE_DELAY: Duration = Duration::from_secs(6);

/// The text with which Go etcd passes on a timeout of its own, also under another code than `DeadlineExceeded`.
pub const GO_TIMEOUT: &str = "context deadline exceeded";

/// The connections to `--endpoints`.
pub static CLUSTER: Tracker = Tracker::new("--endpoints");
/// The connection to the destination of `make-mirror`.
pub static DESTINATION: Tracker = Tracker::new("the destination");

/// Follows the connections of all clients of one cluster.
pub struct Tracker {
    /// Where the user names the endpoints.
    origin: Mutex<&'static str>,
    state: Mutex<State>,
}

struct State {
    is_enabled: bool,
    /// By the URL of the endpoint.
    links: BTreeMap<String, Link>,
    /// Since when the command tries to connect, without any connection.
    outage: Option<Instant>,
    is_outage_reported: bool,
    /// The warnings that have been printed.
    warnings: BTreeSet<String>,
}

#[derive(PartialEq, Eq)]
enum Link {
    /// The first attempt has not ended yet.
    Connecting,
    /// The last attempt has failed, for this reason.
    Failed(Obstacle, String),
    Connected,
}

/// Begins to follow the connections. Commands that describe each member themselves, such as `top`, do not call this.
pub fn enable() {
    for tracker in [&CLUSTER, &DESTINATION] {
        tracker.state().is_enabled = true;
    }
}

/// Returns the lines that explain `failure`, if connections are its cause.
pub fn explain(failure: &Failure) -> Vec<String> {
    let error = failure.text.as_deref().unwrap_or_default();
    let causes = [CLUSTER.causes(error), DESTINATION.causes(error)].concat();
    if !causes.is_empty() || !has_timed_out(failure) {
        return causes;
    }

    let may_be_login = failure.code == code::CONNECTION;
    let flag = if may_be_login { "--dial-timeout and --command-timeout" } else { "--command-timeout" };

    let state = CLUSTER.state();
    let connected = state.links.iter().filter(|(_, link)| **link == Link::Connected);
    connected.map(|(url, _)| cause_line(&cause::slow_request(url, flag))).collect()
}

/// Returns whether the source of `failure` is a call that has timed out.
fn has_timed_out(failure: &Failure) -> bool {
    let error = match failure.cause::<bulk::Error>() {
        Some(bulk::Error::Cluster(error)) => Some(error),
        _ => failure.cause::<Error>(),
    };
    match error {
        Some(Error::Deadline) => true,
        Some(Error::Server(status)) => status.message().contains(GO_TIMEOUT),
        Some(Error::WatchRefused(reason)) => reason.contains(GO_TIMEOUT),
        _ => false,
    }
}

impl Tracker {
    const fn new(origin: &'static str) -> Tracker {
        let state = State {
            is_enabled: false,
            links: BTreeMap::new(),
            outage: None,
            is_outage_reported: false,
            warnings: BTreeSet::new(),
        };
        Tracker { origin: Mutex::new(origin), state: Mutex::new(state) }
    }

    /// Records where the user has named the endpoints.
    pub fn set_origin(&self, origin: &'static str) {
        *self.origin.lock().unwrap_or_else(PoisonError::into_inner) = origin;
    }

    /// Records a change of the connection to `url`.
    pub fn observe(&'static self, url: &str, event: &ConnectionEvent<'_>) {
        let mut state = self.state();
        if !state.is_enabled {
            return;
        }
        match event {
            ConnectionEvent::Connecting => {
                if !matches!(state.links.get(url), Some(Link::Failed(..))) {
                    state.links.insert(url.to_owned(), Link::Connecting);
                }
                let is_connected = state.links.values().any(|link| *link == Link::Connected);
                if !is_connected && state.outage.is_none() {
                    let start = Instant::now();
                    state.outage = Some(start);
                    tokio::spawn(self.report_long_outage(start));
                }
            }
            ConnectionEvent::Failed(obstacle, reason) => {
                state.links.insert(url.to_owned(), Link::Failed(*obstacle, (*reason).to_owned()));
            }
            ConnectionEvent::Connected => {
                state.links.insert(url.to_owned(), Link::Connected);
                state.outage = None;
                if state.is_outage_reported {
                    state.is_outage_reported = false;
                    eprintln!("Connected to {}", printable(url));
                }
            }
            ConnectionEvent::Lost => {
                state.links.remove(url);
            }
        }
    }

    async fn report_long_outage(&self, start: Instant) {
        tokio::time::sleep(NOTICE_DELAY).await;
        let mut state = self.state();
        if state.outage == Some(start) {
            state.is_outage_reported = true;
            for text in state.links.iter().filter_map(|(url, link)| self.describe(url, link, "")) {
                eprintln!("Still waiting: {}", printable(&text));
            }
        }
    }

    /// Returns a line for each endpoint if the command has no connection. Does not repeat what `error` says.
    pub fn causes(&self, error: &str) -> Vec<String> {
        let state = self.state();
        if state.outage.is_none() {
            return Vec::new();
        }
        let texts = state.links.iter().filter_map(|(url, link)| self.describe(url, link, error));
        texts.map(|text| cause_line(&text)).collect()
    }

    /// Prints the cause of `error`, for commands that call each endpoint separately.
    pub fn explain_endpoint(&self, endpoint: &str, error: &Error) {
        let mut state = self.state();
        state.outage = None;
        let address = cause::address(endpoint);
        let Some((url, link)) = state.links.iter().find(|(url, _)| cause::address(url) == address) else {
            return;
        };
        let text = match (link, error) {
            (Link::Connected, Error::Deadline) => Some(cause::slow_request(url, "--command-timeout")),
            _ => self.describe(url, link, &error.to_string()),
        };
        if let Some(text) = text {
            eprintln!("{}", cause_line(&text));
        }

        let url = url.clone();
        state.links.remove(&url);
    }

    /// Forgets all connections, so that [`explain`] does not blame an endpoint that has responded.
    pub fn forget(&self) {
        let mut state = self.state();
        state.links.clear();
        state.outage = None;
    }

    /// Prints a short line in place of the log line of a failed attempt. Only an unavailable member needs one, because
    /// the call may be retried for long. The command reports all other errors when it ends.
    pub fn warn_once(&self, failed: &FailedAttempt<'_>) {
        let Some(peer) = failed.peer else { return };
        let Some(reason) = failed.unavailable_reason() else { return };
        let warning = printable(&format!(
            "Warning: {peer} cannot serve the request: {reason}; if this lasts, run 'etcdctl diagnostic'"
        ));
        let is_new = self.state().warnings.insert(warning.clone());
        if is_new {
            eprintln!("{warning}");
        }
    }

    fn describe(&self, url: &str, link: &Link, error: &str) -> Option<String> {
        match link {
            Link::Connected => None,
            Link::Connecting => {
                Some(cause::unreachable(url, Obstacle::SilentServer, "i/o timeout", self.origin()))
            }
            Link::Failed(obstacle, reason) if error.contains(reason) => cause::wrong_port(url, *obstacle),
            Link::Failed(obstacle, reason) => Some(cause::unreachable(url, *obstacle, reason, self.origin())),
        }
    }

    fn origin(&self) -> &'static str {
        *self.origin.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Endpoints and errors can come from servers, and must not control the terminal.
fn cause_line(text: &str) -> String {
    format!("Cause: {}", printable(text))
}
