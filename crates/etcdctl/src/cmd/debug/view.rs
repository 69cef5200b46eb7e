//! Computes what `debug` shows from two samples.
use diagnosis::changes::PrefixShares;
use diagnosis::load::{LATENCY, Method, SLOW_S, methods};
use diagnosis::members;
use diagnosis::metrics::Metrics;
use diagnosis::sample::{MemberSample, Sample, SlowRequest};
use diagnosis::text::rate;
use proto::etcdserverpb::StatusResponse;
use terminal::table::columns;

use crate::print::{alarm_name, date, seconds};

pub const MEMBER_HEADINGS: [&str; 12] = [
    "MEMBER", "ROLE", "TERM", "APPLIED", "COMMIT", "LAG", "DB SIZE", "IN USE", "QUOTA", "WATCH", "REQ/S",
    "SLOW",
];
pub const METHOD_HEADINGS: [&str; 5] = ["METHOD", "REQ/S", "MEDIAN", "99 %", "SLOW"];
pub const SLOW_HEADINGS: [&str; 4] = ["SLOW REQUEST", "TOOK", "CLIENT", "TIME"];
pub const CHANGE_HEADINGS: [&str; 2] = ["CHANGES", "BELOW"];

/// Number of slow requests to show for each member.
const SLOW_REQUESTS_MAX: usize = 5;

/// Texts to show, on the screen or as plain text. They have no control characters.
pub struct View {
    pub time: String,
    /// The leader, and active alarms.
    pub state: String,
    pub has_alarm: bool,
    pub members: Vec<MemberView>,
    /// Cells below [`CHANGE_HEADINGS`], if changes are watched.
    pub changes: Option<Vec<Vec<String>>>,
}

pub struct MemberView {
    pub name: String,
    pub endpoint: String,
    /// Cells below [`MEMBER_HEADINGS`].
    pub cells: Vec<String>,
    /// Why the member or its metrics are missing.
    pub error: Option<String>,
    /// Cells below [`METHOD_HEADINGS`], for each method with requests in the interval. The busiest comes first.
    pub methods: Vec<Vec<String>>,
    /// Cells below [`SLOW_HEADINGS`]. The latest one comes first.
    pub slow_requests: Vec<Vec<String>>,
}

impl View {
    /// Computes rates from the previous sample `before`; without it, they are missing.
    pub fn new(before: Option<&Sample>, now: &Sample) -> View {
        let before_of = |member: &MemberSample| before?.members.iter().find(|before| before.id == member.id);
        let committed =
            now.members.iter().flat_map(|member| &member.status).map(|status| status.raft_index).max();
        let members =
            now.members.iter().map(|member| view_of(before_of(member), member, committed.unwrap_or(0)));

        let leaders = now.members.iter().filter_map(|member| {
            let status = member.status.as_ref().ok().filter(|status| status.leader == member.id)?;
            Some((status.raft_term, &member.name))
        });
        // A leader that is cut off from the others does not know that they have a new one.
        let leader = leaders.max().map(|(_, name)| name);
        let leader = leader.map_or("no leader".to_owned(), |name| format!("leader {name}"));

        let name_of = |id| Some(now.members.iter().find(|member| member.id == id)?.name.clone());
        let alarms = members::alarms(now.members.iter().flat_map(|member| &member.status), name_of);
        let alarm_text = alarms.iter().map(|(alarm, names)| {
            format!(", ALARM {} of {}", alarm_name(*alarm), Vec::from_iter(names.iter().cloned()).join(", "))
        });
        let alarm_text: String = alarm_text.collect();

        View {
            time: date(now.time),
            state: leader + if alarm_text.is_empty() { ", no alarms" } else { &alarm_text },
            has_alarm: !alarms.is_empty(),
            members: members.collect(),
            changes: now.changes.as_ref().map(changes),
        }
        .printable()
    }

    /// Escapes control characters in all texts, because most come from servers or their users. The patterns name every
    /// field, so that a new one cannot be overlooked.
    fn printable(mut self) -> View {
        let View { time, state, has_alarm: _, members, changes } = &mut self;
        let mut texts: Vec<&mut String> = vec![time, state];
        texts.extend(changes.iter_mut().flatten().flatten());
        for MemberView { name, endpoint, cells, error, methods, slow_requests } in members {
            texts.extend([name, endpoint].into_iter().chain(cells).chain(error));
            texts.extend(methods.iter_mut().chain(slow_requests).flatten());
        }
        for text in texts {
            *text = cli::printable(text);
        }
        self
    }

    /// Returns the view as plain text.
    pub fn text(&self) -> String {
        let rows: Vec<Vec<String>> = self.members.iter().map(|member| member.cells.clone()).collect();
        let mut text = format!("{}  {}\n\n{}", self.time, self.state, columns(&MEMBER_HEADINGS, &rows));
        for member in &self.members {
            text += &format!("\n{} ({})\n", member.name, member.endpoint);
            if let Some(error) = &member.error {
                text += &format!("{error}\n");
            }
            if !member.methods.is_empty() {
                text += &columns(&METHOD_HEADINGS, &member.methods);
            }
            if !member.slow_requests.is_empty() {
                text += &format!("\n{}", columns(&SLOW_HEADINGS, &member.slow_requests));
            }
        }
        if let Some(changes) = &self.changes {
            text += &format!("\n{}", columns(&CHANGE_HEADINGS, changes));
        }
        text
    }
}

fn changes(shares: &PrefixShares) -> Vec<Vec<String>> {
    match shares {
        Ok(shares) => {
            shares.iter().map(|(prefix, share)| vec![percent(*share, 1.0), prefix.clone()]).collect()
        }
        Err(error) => vec![vec![empty_cell(), format!("not known: {error}")]],
    }
}

fn view_of(before: Option<&MemberSample>, now: &MemberSample, committed: u64) -> MemberView {
    let no_metrics = Metrics::default();
    let metrics = now.metrics.as_ref().unwrap_or(&no_metrics);
    let before = before
        .and_then(|before| Some((before.metrics.as_ref().ok()?, (now.time - before.time).as_secs_f64())));
    let methods = before.map_or(Vec::new(), |(before, interval_s)| methods(before, metrics, interval_s));

    let (cells, error) = match &now.status {
        Err(error) => (vec!["no reply".to_owned()], Some(format!("no response: {error}"))),
        Ok(status) => {
            let rate = before.map(|_| rate(methods.iter().map(|method| method.rate).sum()));
            let error =
                now.metrics.as_ref().err().map(|error| format!("no metrics: {error}; see --metrics-url"));
            (cells(now.id, status, metrics, before.map(|(before, _)| before), rate, committed), error)
        }
    };

    let cells = [now.name.clone()].into_iter().chain(cells);
    MemberView {
        name: now.name.clone(),
        endpoint: now.endpoint.clone(),
        cells: cells.chain(std::iter::repeat(String::new())).take(MEMBER_HEADINGS.len()).collect(),
        error,
        methods: methods.iter().map(method_cells).collect(),
        slow_requests: now.slow_requests.iter().rev().take(SLOW_REQUESTS_MAX).map(slow_request).collect(),
    }
}

fn slow_request(request: &SlowRequest) -> Vec<String> {
    vec![request.method.clone(), seconds(request.seconds), request.client.clone(), request.time.clone()]
}

/// Returns the cells of a member that responds, except for its name.
#[allow(clippy::cast_precision_loss)] // sizes are far below 2^52
fn cells(
    id: u64,
    status: &StatusResponse,
    metrics: &Metrics,
    before: Option<&Metrics>,
    rate: Option<String>,
    committed: u64,
) -> Vec<String> {
    let size = status.db_size as f64;
    let used = status.db_size_in_use as f64;

    let watchers = metrics.sum("etcd_debugging_mvcc_watcher_total").map(|all| {
        let slow = metrics.sum("etcd_debugging_mvcc_slow_watcher_total").unwrap_or(0.0);
        format_with_subset(all, slow)
    });

    let durations = metrics.histogram(LATENCY);
    let new = before.map_or(0.0, |before| durations.since(&before.histogram(LATENCY)).count_above(SLOW_S));
    let slow = (durations.count() > 0.0).then(|| format_with_subset(durations.count_above(SLOW_S), new));

    vec![
        members::role(id, status).to_owned(),
        status.raft_term.to_string(),
        status.raft_applied_index.to_string(),
        status.raft_index.to_string(),
        committed.saturating_sub(status.raft_applied_index).to_string(),
        golang::size(u64::try_from(status.db_size).unwrap_or(0)),
        percent(used, size),
        members::quota_share(status, Some(metrics)).map_or("-".to_owned(), |share| percent(share, 1.0)),
        watchers.unwrap_or_else(empty_cell),
        rate.unwrap_or_else(empty_cell),
        slow.unwrap_or_else(empty_cell),
    ]
}

fn empty_cell() -> String {
    "-".to_owned()
}

fn format_with_subset(all: f64, subset: f64) -> String {
    if subset > 0.0 { format!("{all} +{subset}") } else { all.to_string() }
}

fn percent(part: f64, whole: f64) -> String {
    if whole > 0.0 { format!("{:.0} %", part / whole * 100.0) } else { empty_cell() }
}

fn method_cells(method: &Method) -> Vec<String> {
    let (median, p99, slow) = match method.latency {
        Some((median, p99)) => (seconds(median), seconds(p99), method.slow.to_string()),
        None => (empty_cell(), empty_cell(), empty_cell()),
    };
    vec![method.name.clone(), rate(method.rate), median, p99, slow]
}

#[cfg(test)]
pub mod tests {
    use std::time::{Duration, Instant, SystemTime};

    use super::*;

    /// Returns two samples of a cluster whose second member does not respond, with a second between them.
    pub fn samples() -> (Sample, Sample) {
        let start = Instant::now();
        let page = |calls: u32, slow: u32| {
            let rpc = "grpc_server_msg_received_total";
            let took = "etcd_server_request_duration_seconds_bucket";
            Metrics::parse(&format!(
                "{rpc}{{grpc_method=\"Put\"}} {calls}\n{rpc}{{grpc_method=\"Txn\"}} {}\n\
                 {rpc}{{grpc_method=\"Range\"}} 5\n\
                 {took}{{type=\"Put\",le=\"0.002\"}} {calls}\n{took}{{type=\"Put\",le=\"+Inf\"}} {}\n\
                 etcd_debugging_mvcc_watcher_total 7\n\
                 etcd_debugging_mvcc_slow_watcher_total 2\n",
                calls * 2,
                calls + slow
            ))
        };
        let slow_request = |method: &str, seconds| SlowRequest {
            time: "11:23:54".to_owned(),
            method: method.to_owned(),
            seconds,
            client: "10.0.0.9:5".to_owned(),
        };
        let sample = |seconds: u32, metrics| {
            let status = StatusResponse {
                leader: 1,
                raft_term: 4,
                raft_index: 120,
                raft_applied_index: 117,
                db_size: 50_000_000,
                db_size_in_use: 25_000_000,
                db_size_quota: 2_000_000_000,
                errors: vec!["memberID:2 alarm:CORRUPT".to_owned()],
                ..StatusResponse::default()
            };
            let member = |id: u64, status, metrics| MemberSample {
                id,
                name: format!("m{id}"),
                endpoint: format!("10.0.0.{id}:2379"),
                time: start + Duration::from_secs(seconds.into()),
                status,
                metrics,
                slow_requests: match id {
                    1 => vec![slow_request("Txn", 0.3), slow_request("Put", 1.5)],
                    _ => Vec::new(),
                },
            };
            let refused = || "connection refused".to_owned();
            let members = vec![member(1, Ok(status), Ok(metrics)), member(2, Err(refused()), Err(refused()))];
            let changes = Some(Ok(vec![("/a/".to_owned(), 0.75), ("/b/".to_owned(), 0.25)]));
            Sample { time: SystemTime::UNIX_EPOCH, members, changes }
        };
        (sample(0, page(10, 3)), sample(1, page(110, 4)))
    }

    #[test]
    fn rates_and_latencies_are_those_of_the_interval() {
        let (before, now) = samples();
        let text = View::new(Some(&before), &now).text();
        let expected = "1970-01-01 00:00:00 UTC  leader m1, ALARM CORRUPT of m2\n\n\
            MEMBER  ROLE      TERM  APPLIED  COMMIT  LAG  DB SIZE  IN USE  QUOTA  WATCH  REQ/S  SLOW\n\
            m1      leader    4     117      120     3    50 MB    50 %    2 %    7 +2   300    4 +1\n\
            m2      no reply\n\n\
            m1 (10.0.0.1:2379)\n\
            METHOD  REQ/S  MEDIAN  99 %    SLOW\n\
            Txn     200    -       -       -\n\
            Put     100    1.0 ms  2.0 ms  1\n\n\
            SLOW REQUEST  TOOK    CLIENT      TIME\n\
            Put           1.5 s   10.0.0.9:5  11:23:54\n\
            Txn           300 ms  10.0.0.9:5  11:23:54\n\n\
            m2 (10.0.0.2:2379)\n\
            no response: connection refused\n\n\
            CHANGES  BELOW\n\
            75 %     /a/\n\
            25 %     /b/\n";
        assert_eq!(text, expected);
    }

    #[test]
    fn texts_of_servers_have_no_control_characters() {
        let (before, mut now) = samples();
        let text = || "\x1b\n\u{9b}\u{202e}".to_owned();
        now.changes = Some(Ok(vec![(text(), 1.0)]));
        now.members[1].status = Err(text());
        let member = &mut now.members[0];
        (member.name, member.endpoint) = (text(), text());
        member.slow_requests =
            vec![SlowRequest { time: text(), method: text(), seconds: 1.0, client: text() }];
        member.metrics = Ok(Metrics::parse("grpc_server_msg_received_total{grpc_method=\"\x1b\"} 1\n"));
        let shown = View::new(Some(&before), &now).text();
        assert_eq!(shown.matches(r"\u001b\u000a\u009b\u202e").count(), 9, "{shown}");
        assert!(shown.contains("\n\\u001b  1.0"), "{shown}");
    }

    #[test]
    fn first_sample_has_no_rates() {
        let (_, now) = samples();
        let view = View::new(None, &now);
        assert_eq!(view.members[0].cells[10], "-");
        assert!(view.members[0].methods.is_empty());
    }
}
