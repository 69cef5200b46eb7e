//! The log lines for slow requests, with etcd's messages and fields.

use std::time::{Duration, SystemTime};

use logging as log;
use prost::Message as _;
use proto::etcdserverpb as pb;
use serde::Serialize;
use store::{ApplyError, Response};

use super::{OPERATIONS, Stats, Summary, operation};

/// Number of slow requests that `/debug/vars` shows.
const SLOW_REQUESTS_MAX: usize = 10;

/// A request that took longer than `--warning-unary-request-duration`. Does not contain keys, because `/debug/vars` is
/// served without a permission check.
#[derive(Clone, Serialize)]
pub struct SlowRequest {
    time: String,
    method: String,
    seconds: f64,
    client: String,
}

/// The keys and bytes of a request and its response.
pub struct CallSize {
    pub request_count: u64,
    pub request_bytes: u64,
    pub response_count: u64,
    pub response_bytes: u64,
}

impl Stats {
    /// Counts and logs an entry that took long to apply. A conf change has no `result`.
    pub fn log_slow_apply(
        &self,
        took: Duration,
        expected: Duration,
        entry: &raft::Entry,
        result: Option<&Result<Response, ApplyError>>,
    ) {
        let kind = match result {
            Some(_) => operation(&entry.data).map_or("", |at| OPERATIONS[at].1),
            None => "ConfChange",
        };
        let decoded = result.and_then(|_| pb::InternalRaftRequest::decode(entry.data.clone()).ok());
        let content = decoded.map(|request| request.summary()).filter(|text| !text.is_empty());
        let request =
            format!("index:{} size:{} {}", entry.index, entry.data.len(), content.as_deref().unwrap_or(kind));

        let response = match result {
            Some(Ok(Response::Put(put))) => Ok(format!("size:{}", put.encoded_len())),
            Some(Ok(Response::DeleteRange(delete))) => Ok(delete.summary()),
            Some(Ok(Response::Txn(txn))) => Ok(txn.summary()),
            Some(Ok(Response::LeaseRevoke(_, keys))) => Ok(format!("deleted:{}", keys.count)),
            Some(Err(error)) => Err(error.to_string()),
            _ => Ok(String::new()),
        };
        self.log_slow_execution(took, expected, "", request, response);
    }

    /// Counts and logs a request that took longer than `--warning-apply-duration`. `prefix` names the kind of a read.
    pub fn log_slow_execution(
        &self,
        took: Duration,
        expected: Duration,
        prefix: &'static str,
        request: String,
        response: Result<String, String>,
    ) {
        self.metrics.etcd_server_slow_apply_total.inc();
        let mut line = log::line!(
            Warn,
            logger: "",
            "apply request took too long",
            "took" = took,
            "expected-duration" = expected,
            "prefix" = prefix,
            "request" = request,
            "response" = response.as_deref().unwrap_or_default()
        );
        if let Err(error) = response {
            line.fields.push(("error".into(), error.into()));
        }
        log::write(&line);
    }

    /// Returns the last slow requests, oldest first.
    pub fn slow_requests(&self) -> Vec<SlowRequest> {
        self.slow_requests.lock().iter().cloned().collect()
    }

    /// Logs and remembers a request that took longer than `--warning-unary-request-duration`. Only the log has its keys.
    pub fn log_slow_request(
        &self,
        path: &str,
        took: Duration,
        client: String,
        size: &CallSize,
        content: &str,
    ) {
        let time = golang::local_timestamp(SystemTime::now() - took);
        log::warning!(
            "request stats",
            "start time" = &time,
            "time spent" = took,
            "remote" = &client,
            "response type" = path,
            "request count" = size.request_count,
            "request size" = size.request_bytes,
            "response count" = size.response_count,
            "response size" = size.response_bytes,
            "request content" = content
        );

        let method = path.trim_start_matches('/').to_owned();
        let mut recent = self.slow_requests.lock();
        if recent.len() == SLOW_REQUESTS_MAX {
            recent.pop_front();
        }
        recent.push_back(SlowRequest { time, method, seconds: took.as_secs_f64(), client });
    }
}
