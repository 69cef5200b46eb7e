//! The health endpoints: `/health`, `/livez`, `/readyz`, and a path for each check.

use std::sync::Arc;
use std::time::Instant;

use engine::grpc_status::{self, OrStatus, Status};
use engine::stats::fault_cause::Cause;
use grpc::page::unescape;
use grpc::response_body::Body;
use http::{Method, Response, StatusCode};
use logging as log;
use mvcc::RangeQuery;
use proto::etcdserverpb::AlarmType;
use proto::etcdserverpb::RangeRequest;

use super::{method_not_allowed, text_response, typed_response};
use crate::health_details::{self, check_data};
use crate::member::Member;

const TEXT: &str = "text/plain; charset=utf-8";
const LIVE: [&str; 1] = ["serializable_read"];
const READY: [&str; 4] = ["data_corruption", "serializable_read", "linearizable_read", "non_learner"];

/// Whether the read of a health check needs a quorum.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Consistency {
    Linearizable,
    Serializable,
}

/// Handles requests to the health endpoints. Returns `None` for other paths.
pub async fn handle(
    member: &Arc<Member>,
    method: &Method,
    path: &str,
    query: &str,
) -> Option<Response<Body>> {
    let (kind, rest) = match path.strip_prefix('/')?.split_once('/') {
        None => (path.strip_prefix('/')?, None),
        Some((kind, rest)) => (kind, Some(rest)),
    };
    let checks: &[&'static str] = match kind {
        "health" if rest.is_none() => &[],
        "livez" => &LIVE,
        "readyz" => &READY,
        _ => return None,
    };
    let chosen: Vec<&'static str> = match rest {
        None => checks.to_vec(),
        Some(name) => vec![*checks.iter().find(|check| **check == name)?],
    };

    if method != Method::GET {
        let code = StatusCode::METHOD_NOT_ALLOWED.as_u16();
        match kind {
            "health" => log::warning!("/health error", "status-code" = code),
            _ => log::warning!("Health request error", "path" = path, "status-code" = code),
        }
        return Some(method_not_allowed("GET"));
    }

    let mut parameters = Parameters::parse(query);
    if rest.is_some() {
        // `exclude` does not apply to a check that is requested by its path.
        parameters.exclude.clear();
    }
    Some(match kind {
        "health" => health(member, &parameters).await,
        _ => run_checks(member, kind, path, chosen, &parameters).await,
    })
}

/// The supported query parameters.
#[derive(Debug, PartialEq)]
struct Parameters {
    exclude: Vec<String>,
    serializable: bool,
    verbose: bool,
    detailed: bool,
}

impl Parameters {
    /// Like Go's parser, ignores malformed pairs.
    fn parse(query: &str) -> Parameters {
        let pairs: Vec<(String, String)> = query
            .split('&')
            .filter(|pair| !pair.is_empty() && !pair.contains(';'))
            .filter_map(|pair| {
                let (key, value) = pair.split_once('=').unwrap_or((pair, ""));
                Some((unescape(key)?, unescape(value)?))
            })
            .collect();
        let values_of = |key: &'static str| pairs.iter().filter(move |(k, _)| k == key).map(|(_, v)| v);
        let is_true = |key| values_of(key).next().is_some_and(|v| v == "true");
        Parameters {
            exclude: values_of("exclude").filter(|name| !name.is_empty()).cloned().collect(),
            serializable: is_true("serializable"),
            verbose: values_of("verbose").next().is_some(),
            detailed: is_true("detailed"),
        }
    }

    fn excludes(&self, name: &str) -> bool {
        self.exclude.iter().any(|excluded| excluded == name)
    }

    /// Returns the excluded names that match no check, in quotes.
    fn unknown_excludes(&self, checks: &[&str]) -> Vec<String> {
        let mut names: Vec<String> = Vec::new();
        for name in self.exclude.iter().filter(|name| !checks.contains(&name.as_str())) {
            let quoted = golang::quote(name);
            if !names.contains(&quoted) {
                names.push(quoted);
            }
        }
        names
    }
}

async fn health(member: &Arc<Member>, parameters: &Parameters) -> Response<Body> {
    let reason = unhealthy(member, parameters).await;
    member.stats().count_health_request(reason.is_none());
    let plain = match &reason {
        None => typed_response(StatusCode::OK, TEXT, r#"{"health":"true","reason":""}"#),
        Some(reason) => {
            let body = serde_json::json!({"health": "false", "reason": reason}).to_string();
            log::warning!("/health error", "output" = body.clone(), "status-code" = 503_u16);
            text_response(StatusCode::SERVICE_UNAVAILABLE, format!("{body}\n"))
        }
    };

    if !parameters.detailed {
        return plain;
    }

    // A member with a degraded disk still serves from memory, so only the detailed page reports it as unhealthy.
    let reason = reason.or_else(|| health_details::degradation(member));
    let status = if reason.is_some() { StatusCode::SERVICE_UNAVAILABLE } else { StatusCode::OK };
    typed_response(status, "application/json", health_details::page(member, reason.as_deref()).await)
}

/// Returns the reason why `/health` fails, if it does.
async fn unhealthy(member: &Arc<Member>, parameters: &Parameters) -> Option<String> {
    for alarm in member.store().alarms().list(AlarmType::None.into()) {
        let (name, text) = match alarm.alarm() {
            AlarmType::Nospace => ("NOSPACE", "ALARM NOSPACE"),
            AlarmType::Corrupt => ("CORRUPT", "ALARM CORRUPT"),
            AlarmType::None => ("", "ALARM UNKNOWN"),
        };
        if !parameters.excludes(name) {
            let alarm_text = format!("memberID:{} alarm:{name}", alarm.member_id);
            log::warning!("serving /health false due to an alarm", "alarm" = alarm_text);
            return Some(text.into());
        }
    }

    if parameters.serializable {
        // Supervisors use this form as a liveness probe, and a restart mends none of the problems below.
        return unreadable(member, parameters).await;
    }

    if let Err(reason) = check_data(member) {
        return Some(format!("DAMAGED: {reason}"));
    }
    if let Some(problem) = member.features.iter().find_map(|feature| feature.problem())
        && !parameters.excludes(problem.name)
    {
        return Some(problem.to_string());
    }

    tokio::select! {
        biased;
        cause = wait_sick(member) => Some(format!("SICK: {}", cause.problem())),
        reason = unreadable(member, parameters) => reason,
    }
}

/// Returns as soon as this member cannot serve although another can.
async fn wait_sick(member: &Member) -> Cause {
    let mut changes = member.leadership().subscribe_sickness();
    loop {
        if let Some(sickness) = changes.borrow_and_update().filter(|sickness| sickness.others_serve) {
            return sickness.ailment.into();
        }
        // `member` owns the sender, so the wait cannot fail.
        let _ = changes.changed().await;
    }
}

/// Returns the reason why a read fails, if it does.
async fn unreadable(member: &Arc<Member>, parameters: &Parameters) -> Option<String> {
    if !parameters.serializable {
        member.leadership().wait_for_early_election().await;
    }
    if !parameters.serializable && !member.leadership().expects_leader() {
        log::warning!("serving /health false; no leader");
        return Some("RAFT NO LEADER".into());
    }

    let consistency =
        if parameters.serializable { Consistency::Serializable } else { Consistency::Linearizable };
    let status = read(member, consistency).await.err()?;
    // In etcd, only this check has a deadline of its own, which expires before the timeout of the request.
    let text =
        if status == grpc_status::TIMEOUT { grpc_status::DEADLINE } else { status }.message.into_owned();
    log::warning!("serving /health false; Range fails", "error" = text.clone());
    Some(format!("RANGE ERROR:{text}"))
}

/// Reads a key without permission checks, because a denied read does not mean that the server is unhealthy.
async fn read(member: &Arc<Member>, consistency: Consistency) -> Result<(), Status> {
    let start = Instant::now();
    let _span = member.root_span(&RangeRequest { keys_only: true, limit: 1, ..Default::default() });
    let result = read_key(member, consistency).await;
    member.stats().observe_range(start, result.is_ok());
    result
}

async fn read_key(member: &Arc<Member>, consistency: Consistency) -> Result<(), Status> {
    if consistency == Consistency::Linearizable {
        member.linearize().await?;
    }
    member.stats().count_reads(1);
    let query = RangeQuery { limit: 1, ..RangeQuery::key("health") };
    member.store().kv().range(&query).map(|_| ()).or_status()
}

async fn check(member: &Arc<Member>, name: &str) -> Result<(), String> {
    match name {
        "data_corruption" if member.store().alarms().is_active(AlarmType::Corrupt) => {
            Err("alarm activated: CORRUPT".into())
        }
        "data_corruption" => {
            let unready = member.features.iter().find(|feature| feature.is_unready());
            if let Some(problem) = unready.and_then(|feature| feature.problem()) {
                return Err(problem.to_string());
            }
            // A member with unreadable data still serves its other keys, so it stays ready unless a peer is intact.
            if member.database().is_wrong() || member.has_intact_peer() { check_data(member) } else { Ok(()) }
        }
        "serializable_read" => {
            read(member, Consistency::Serializable).await.map_err(|status| status.message.into())
        }
        "linearizable_read" => tokio::select! {
            biased;
            cause = wait_sick(member) => Err(format!("this member cannot serve, but others can: {}", cause.problem())),
            result = read(member, Consistency::Linearizable) => result.map_err(|status| status.message.into()),
        },
        "non_learner" if member.is_learner() => Err("not supported for learner".into()),
        _ => Ok(()),
    }
}

/// Runs the checks of `/livez` or `/readyz`, and returns the page with their results.
async fn run_checks(
    member: &Arc<Member>,
    kind: &str,
    path: &str,
    checks: Vec<&'static str>,
    parameters: &Parameters,
) -> Response<Body> {
    let unknown = parameters.unknown_excludes(&checks);
    if !unknown.is_empty() {
        log::warning!("some health checks cannot be excluded", "missing-health-checks" = unknown.join(","));
    }

    let mut lines = String::new();
    let mut failed = false;
    for name in checks.into_iter().filter(|name| !parameters.excludes(name)) {
        let result = check(member, name).await;
        member.stats().count_health_check(kind, name, result.is_ok());
        match result {
            Ok(()) => lines.push_str(&format!("[+]{name} ok\n")),
            Err(reason) => {
                lines.push_str(&format!("[-]{name} failed: {reason}\n"));
                failed = true;
            }
        }
    }

    if failed {
        log::error!("Health check error", "path" = path, "reason" = lines.clone(), "status-code" = 503_u16);
        return text_response(StatusCode::SERVICE_UNAVAILABLE, format!("{lines}\n"));
    }

    let detail = if parameters.verbose { lines } else { String::new() };
    // Go sends `X-Content-Type-Options` with successful responses, too.
    text_response(StatusCode::OK, format!("{detail}ok\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn query_is_unescaped_like_in_go_without_invalid_pairs() {
        let exclude = |query| Parameters::parse(query).exclude;
        assert_eq!(exclude("exclude=%4eOSPACE&exclude=a+b&e%78clude=%C3%A9"), ["NOSPACE", "a b", "é"]);
        assert!(exclude("exclude=a%zz&exclude=b%4&exclude=c;d&exclude=&exclude&exclude=%+1").is_empty());
        let parameters = Parameters::parse("verbose&serializable=%74rue&&=");
        assert_eq!(
            parameters,
            Parameters { exclude: vec![], serializable: true, verbose: true, detailed: false }
        );
    }

    #[test]
    fn unknown_check_names_are_listed_once() {
        let parameters = Parameters::parse("exclude=x&exclude=non_learner&exclude=y&exclude=x");
        assert_eq!(parameters.unknown_excludes(&READY), ["\"x\"", "\"y\""]);
    }
}
