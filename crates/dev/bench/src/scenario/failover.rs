//! Kills, freezes or loses the leader under writes, again and again, and checks that no acknowledged write is lost.
//!
//! The probes do not wait for each other. A put that a follower has forwarded to the dead leader may be stuck until its
//! timeout, and would hide that the cluster accepts writes again.
use std::collections::HashMap;
use std::sync::mpsc;
use std::time::{Duration, Instant};

use benchmark::load::histogram;
use benchmark::report::Figure;
use benchmark::request;
use benchmark::wire::{Client, Event, Target};
use bytes::Bytes;
use fastrand::Rng;
use hdrhistogram::Histogram;
use prost::Message;
use proto::etcdserverpb::{PutRequest, PutResponse, RangeRequest, RangeResponse};
use proto::mvccpb::KeyValue;

use super::{Env, cluster, quantile_ms};
use crate::Result;
use crate::member::Member;

const PREFIX: &str = "failover/";
const KILLS: u64 = 50;
/// Fewer, because each takes an election timeout.
const FREEZES: u64 = 11;
const LOSSES: u64 = 100;
const PROBE_INTERVAL: Duration = Duration::from_millis(5);
/// Time under load before a kill. The restarted member connects to all peers meanwhile, and the random part spreads the
/// kills over the heartbeat interval.
const LOAD_MS: std::ops::Range<u64> = 300..400;
const OUTAGE_MAX: Duration = Duration::from_secs(60);

/// The revision of each acknowledged put by its key. Each key is written once.
type Acknowledged = HashMap<Bytes, i64>;

/// The kernel closes the connections of a killed process, so its followers know at once.
pub fn killed_process(env: &mut Env<'_>) -> Result<Vec<Figure>> {
    let (outages, acknowledged) = fail_over(env, PREFIX, KILLS, Member::kill)?;
    Ok(vec![
        Figure::less("from the kill to the next write, p50, ms", quantile_ms(&outages, 0.5)),
        Figure::less("from the kill to the next write, p99, ms", quantile_ms(&outages, 0.99)),
        Figure::less("from the kill to the next write, longest, ms", quantile_ms(&outages, 1.0)),
        Figure::neither("kills", outages.len() as f64),
        Figure::neither("acknowledged writes, all found on every member", acknowledged as f64),
    ])
}

/// A lost machine closes no connection, and answers no packet.
pub fn lost_machine(env: &mut Env<'_>) -> Result<Vec<Figure>> {
    let (outages, _) = fail_over(env, &format!("{PREFIX}lost/"), LOSSES, Member::vanish)?;
    Ok(vec![
        Figure::less("from the loss to the next write, p50, ms", quantile_ms(&outages, 0.5)),
        Figure::less("from the loss to the next write, p99, ms", quantile_ms(&outages, 0.99)),
        Figure::neither("losses", outages.len() as f64),
    ])
}

/// The kernel of a frozen process still accepts connections, so its followers wait for the election timeout.
pub fn frozen_process(env: &mut Env<'_>) -> Result<Vec<Figure>> {
    let (outages, _) = fail_over(env, &format!("{PREFIX}frozen/"), FREEZES, Member::freeze)?;
    Ok(vec![
        Figure::less("from the freeze to the next write, p50, ms", quantile_ms(&outages, 0.5)),
        Figure::less("from the freeze to the next write, longest, ms", quantile_ms(&outages, 1.0)),
    ])
}

/// What happens to the leader.
type Fault = fn(&mut Member) -> Result<()>;

/// Returns the outages of `rounds` faults, and the number of acknowledged writes.
fn fail_over(env: &mut Env<'_>, prefix: &str, rounds: u64, fault: Fault) -> Result<(Histogram<u64>, usize)> {
    let mut outages = histogram()?;
    let mut acknowledged = Acknowledged::new();
    let mut random = Rng::with_seed(1);
    let (at_leader, acknowledged_by_leaders) = mpsc::channel();

    for round in 0..env.options.scaled(rounds) {
        cluster::find_leader(env)?;
        let mut probes = Probes::open(&env.followers, format!("{prefix}{round}/probe/"))?;
        let leader = Client::connect(env.member.port, 1, true)?;
        let keys = format!("{prefix}{round}/leader/");
        // Nobody waits for this thread, because its last put to a lost leader may only end with a timeout.
        let at_leader = at_leader.clone();
        std::thread::spawn(move || put_until_error(leader, &keys, &at_leader));

        let outage =
            probes.measure_outage(&mut env.member, fault, Duration::from_millis(random.u64(LOAD_MS)))?;
        outages.saturating_record(outage.as_nanos() as u64);

        env.member.kill()?;
        acknowledged.extend(probes.acknowledged);
        env.member.restart()?;
        // The health check includes a linearizable read, so a healthy member has caught up.
        env.member.wait_healthy()?;
    }

    acknowledged.extend(acknowledged_by_leaders.try_iter());
    for member in env.members() {
        verify(&acknowledged, &stored(member)?)?;
    }
    Ok((outages, acknowledged.len()))
}

/// Returns a put whose value is its key.
fn put(prefix: &str, number: u32) -> PutRequest {
    let key = Bytes::from(format!("{prefix}{number}"));
    PutRequest { value: key.clone(), key, ..PutRequest::default() }
}

fn revision(response: &[u8]) -> Result<i64> {
    request::revision(PutResponse::decode(response)?.header)
}

/// Puts without a pause, so that the leader acknowledges a write just before it is killed.
fn put_until_error(mut client: Client, prefix: &str, acknowledged: &mpsc::Sender<(Bytes, i64)>) {
    let acknowledge = |put: PutRequest| {
        let response = client.unary(request::PUT, &put).ok()?;
        acknowledged.send((put.key, revision(&response).ok()?)).ok()
    };
    (0..).map(|number| put(prefix, number)).try_for_each(acknowledge);
}

/// Puts that are sent to the followers in turn, at a fixed interval.
struct Probes {
    client: Client,
    prefix: String,
    due: Instant,
    sent: u32,
    acknowledged: Acknowledged,
}

impl Probes {
    fn open(followers: &[Member], prefix: String) -> Result<Probes> {
        let targets: Vec<Target> = followers.iter().map(|member| member.port.into()).collect();
        let client = Client::connect_all(&targets, targets.len(), true)?;
        Ok(Probes { client, prefix, due: Instant::now(), sent: 0, acknowledged: Acknowledged::new() })
    }

    /// Gives the leader its fault after `delay`. Returns the time from then until a later probe is acknowledged.
    fn measure_outage(&mut self, leader: &mut Member, fault: Fault, delay: Duration) -> Result<Duration> {
        let start = Instant::now();
        while start.elapsed() < delay {
            self.step()?;
        }

        let failed = Instant::now();
        let first = self.sent;
        fault(leader)?;
        while self.step()?.is_none_or(|number| number < first) {
            if failed.elapsed() > OUTAGE_MAX {
                return Err(format!("no write succeeded for {OUTAGE_MAX:?} after the fault").into());
            }
        }
        Ok(failed.elapsed())
    }

    /// Sends a probe if one is due, and waits for responses. Returns the latest probe that they acknowledge.
    fn step(&mut self) -> Result<Option<u32>> {
        if self.due <= Instant::now() {
            let request = put(&self.prefix, self.sent).encode_to_vec();
            self.client.call(self.sent as usize, request::PUT, self.sent, &request, true);
            self.sent += 1;
            self.due = Instant::now() + PROBE_INTERVAL;
        }

        let mut events = Vec::new();
        let mut latest = None;
        self.client.poll_until(self.due, &mut events)?;
        for event in events {
            // Errors are expected, and leave open whether the put is applied.
            let Event::Message { call, body, .. } = event else { continue };
            self.acknowledged.insert(put(&self.prefix, call).key, revision(&body)?);
            latest = latest.max(Some(call));
        }
        Ok(latest)
    }
}

fn stored(member: &Member) -> Result<Vec<KeyValue>> {
    let (key, range_end) = client::range::prefix(PREFIX.as_bytes());
    let all = RangeRequest { key, range_end, ..RangeRequest::default() };
    Ok(RangeResponse::decode(&*Client::connect(member.port, 1, true)?.unary(request::RANGE, &all)?)?.kvs)
}

/// Fails unless each acknowledged put is stored with its value and revision, and no put was applied twice.
fn verify(acknowledged: &Acknowledged, stored: &[KeyValue]) -> Result<()> {
    if let Some(kv) = stored.iter().find(|kv| kv.version != 1) {
        return Err(format!("the put of {} was applied {} times", kv.key.escape_ascii(), kv.version).into());
    }
    let is_intact =
        |kv: &&KeyValue| kv.value == kv.key && acknowledged.get(&kv.key) == Some(&kv.mod_revision);
    match acknowledged.len() - stored.iter().filter(is_intact).count() {
        0 => Ok(()),
        lost => Err(format!("a member has lost {lost} of {} acknowledged writes", acknowledged.len()).into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lost_moved_and_repeated_writes_are_detected() {
        let kv = |key: &'static str, mod_revision, version| KeyValue {
            key: key.into(),
            value: key.into(),
            mod_revision,
            version,
            ..KeyValue::default()
        };
        let acknowledged = Acknowledged::from([("a".into(), 2)]);
        assert!(verify(&acknowledged, &[kv("a", 2, 1), kv("unacknowledged", 3, 1)]).is_ok());
        for wrong in [&[kv("b", 2, 1)][..], &[kv("a", 3, 1)], &[kv("a", 2, 1), kv("b", 4, 2)]] {
            assert!(verify(&acknowledged, wrong).is_err(), "{wrong:?}");
        }
    }
}
