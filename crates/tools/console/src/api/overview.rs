//! The state of the members, or the properties of a snapshot.
use diagnosis::collect::{self, HASH_TIMEOUT, MemberReport, Options};
use diagnosis::findings::{self, BACKUP_LAG_MAX_S, Finding};
use diagnosis::members;
use diagnosis::sample::{MemberSample, Sample};
use serde_json::{Value, json};

use crate::monitor::{Monitor, State, unix_seconds};
use crate::problem::Result;
use crate::source::{Cluster, Source};

/// A metric that all members of Balsa have, also without a backup.
const BACKUP_LAG: &str = "balsa_backup_lag_seconds";

pub async fn show(source: &Source, monitor: &Monitor) -> Result<Value> {
    let Source::Snapshot(snapshot) = source else {
        source.trusted().await?;
        return Ok(monitor.read(cluster).await.into());
    };

    let mut members = snapshot.members()?;
    members.sort_by(|left, right| left.name.cmp(&right.name));
    let members = members.iter().map(|member| {
        json!({
            "id": format!("{:x}", member.id),
            "name": member.name,
            "peerUrls": member.peer_urls,
            "isLearner": member.is_learner,
        })
    });
    Ok(json!({
        "kind": "snapshot",
        "isIntact": snapshot.file.is_intact,
        "revision": snapshot.file.kv.current_revision(),
        "oldestRevision": snapshot.file.kv.compact_revision().max(1),
        "keys": source.count(b"").await?,
        "size": snapshot.file.tx.size(),
        "used": snapshot.file.tx.size_in_use(),
        "members": Value::from_iter(members),
    }))
}

fn cluster(state: &State) -> Value {
    json!({
        "kind": "cluster",
        "age": state.sample.time.elapsed().unwrap_or_default().as_secs(),
        "members": Value::from_iter(state.sample.members.iter().map(|sample| member(state, sample))),
        "findings": Value::from_iter(findings::find(&state.report).iter().map(finding)),
        "areFindingsStale": state.is_report_stale,
        "backup": backup(&state.sample),
        "points": state.points,
    })
}

fn member(State { sample, report, .. }: &State, member: &MemberSample) -> Value {
    let metrics = member.metrics.as_ref().ok();
    let committed =
        sample.members.iter().flat_map(|member| &member.status).map(|status| status.raft_index).max();
    let reports = report.members.iter().filter(|report| report.member.id == member.id);
    let certificates =
        reports.flat_map(|report| &report.responses).flat_map(|responses| &responses.certificates);
    let certificate = certificates.min_by(|left, right| left.1.total_cmp(&right.1));

    let status = member.status.as_ref().ok().map(|status| {
        json!({
            "role": members::role(member.id, status),
            "product": metrics.map(|metrics| metrics.sum(BACKUP_LAG).map_or("Go etcd", |_| "Balsa")),
            "version": status.version,
            "term": status.raft_term,
            "revision": status.header.unwrap_or_default().revision,
            "lag": committed.unwrap_or(0).saturating_sub(status.raft_applied_index),
            "size": status.db_size,
            "used": status.db_size_in_use,
            "quota": members::quota(status, metrics),
            "certificate": certificate.map(|(file, left_s)| json!({"file": file, "end": unix_seconds(report.time) + left_s})),
        })
    });
    json!({
        "id": format!("{:x}", member.id),
        "name": member.name,
        "endpoint": member.endpoint,
        "status": status,
        "error": member.status.as_ref().err(),
    })
}

fn finding(Finding { severity, problem, advice }: &Finding) -> Value {
    json!({"severity": format!("{severity:?}").to_lowercase(), "problem": problem, "advice": advice})
}

fn backup(sample: &Sample) -> Value {
    let metrics = || sample.members.iter().flat_map(|member| &member.metrics);
    let max = |name: &str| metrics().filter_map(|metrics| metrics.sum(name)).fold(0.0, f64::max);
    let lag_s = max(BACKUP_LAG);
    let failures = max("balsa_backup_failures_total");
    let base = max("balsa_backup_last_base_timestamp_seconds");

    let state = match () {
        () if metrics().next().is_none() => "unknown",
        () if metrics().all(|metrics| metrics.sum(BACKUP_LAG).is_none()) => "unsupported",
        () if lag_s > BACKUP_LAG_MAX_S || (base == 0.0 && failures > 0.0) => "failing",
        () if max("balsa_backup_problem") > 0.0 => "failing",
        () if base > 0.0 => "running",
        () if lag_s > 0.0 => "starting",
        () => "off",
    };
    json!({"state": state, "lag": lag_s, "base": base, "failures": failures})
}

/// Hashes the data of all members, which the monitor leaves out. Returns the findings that this adds.
pub async fn compare(cluster: &Cluster) -> Value {
    let options = Options {
        metrics_urls: cluster.metrics_urls.clone(),
        probes_writes: false,
        proves_sync: false,
        hash_timeout: Some(HASH_TIMEOUT),
    };
    let mut report = collect::collect(&cluster.client, &options, None).await;
    let all = findings::find(&report);
    let take_hash = |member: &mut MemberReport| member.responses.as_mut().ok()?.hash.take()?.ok();
    let hashed = report.members.iter_mut().filter_map(take_hash).count();
    let known = findings::find(&report);
    let added: Value = all.iter().filter(|finding| !known.contains(finding)).map(finding).collect();
    json!({"revision": report.hash_revision, "members": hashed, "findings": added})
}
