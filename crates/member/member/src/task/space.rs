//! The tasks that defragment, clear this member's NOSPACE alarm, and tell what fills the quota.

use std::sync::Arc;
use std::time::{Duration, Instant};

use disk::OsDisk;
use futures_util::future::join_all;
use logging as log;
use replica::{OriginFile, OwnAlarm, SpaceAction, SpaceKeeper, SpaceLimits, SpaceState, Turn};
use tokio::task::JoinSet;

use crate::member::Member;
use crate::{peer, status};

const INTERVAL: Duration = Duration::from_millis(500);
/// Interval while this member waits for its turn or has it.
const TURN_INTERVAL: Duration = Duration::from_millis(200);
/// Share of the quota from which its use is logged, and the interval of that line.
const REPORT_PERCENT: u64 = 80;
const REPORT_INTERVAL: Duration = Duration::from_secs(600);
const REPORTED_PREFIXES: usize = 5;

/// Runs until the member stops.
pub async fn run(member: Arc<Member>) {
    tokio::select! {
        () = keep(&member), if member.config.auto_defrag => {}
        () = record_origin(&member) => {}
        () = report(&member) => {}
        () = member.wait_stopping() => {}
    }
}

/// Executes the decisions of the [`SpaceKeeper`]. Never waits for the disk, so that a hung disk does not keep the turn.
async fn keep(member: &Arc<Member>) {
    let limits = SpaceLimits::new(member.store.quota_bytes(), member.config.max_request_bytes);
    let (mut keeper, start, mut work) = (SpaceKeeper::new(member.id, limits), Instant::now(), JoinSet::new());
    let now_ms = || start.elapsed().as_millis() as u64;
    let mut last_error = None;
    loop {
        tokio::time::sleep(if keeper.turn() == Turn::Idle { INTERVAL } else { TURN_INTERVAL }).await;
        work.try_join_next();
        let is_defragmenting = !work.is_empty() || member.is_defragmenting();
        let must_ask = keeper.observe(now_ms(), SpaceState::of(&member.store, member.id, is_defragmenting));
        *member.space.turn.lock() = keeper.turn();
        if !must_ask {
            continue;
        }
        let others = ask_turns(member).await;
        match keeper.decide(now_ms(), &others) {
            None => {}
            Some(SpaceAction::Defragment) => drop(work.spawn(defragment(member.clone()))),
            Some(SpaceAction::ClearAlarm(alarm)) => {
                let error = clear_alarm(member, alarm).await.err();
                if let Some(error) = error.clone().filter(|_| error != last_error) {
                    log::warning!(
                        "the leader has not cleared this member's alarm NOSPACE; if it stays, run `etcdctl alarm disarm`",
                        "error" = error
                    );
                }
                last_error = error;
            }
        }
    }
}

async fn ask_turns(member: &Member) -> Vec<(u64, Turn)> {
    let members = member.store.members();
    let others: Vec<_> = members.list.values().filter(|other| other.id != member.id).collect();
    let turns = join_all(others.iter().map(|other| peer::space::turn(&member.peers, other))).await;
    others.iter().map(|other| other.id).zip(turns).collect()
}

/// Keeps the [`OriginFile`] current, also without `--auto-defrag`, which the next start may have.
async fn record_origin(member: &Arc<Member>) {
    let (mut saved, mut has_failed) = (None, false);
    loop {
        let alarm = OwnAlarm::of(&member.store, member.id);
        if std::mem::replace(&mut saved, alarm) != alarm || has_failed {
            let file = origin_file(member);
            let Some(result) = member.background.run(move || file.save(alarm)).await else { return };
            if !std::mem::replace(&mut has_failed, result.is_err()) {
                result.unwrap_or_else(log_unsaved);
            }
        }
        let _ = tokio::time::timeout(INTERVAL, member.space.raised.notified()).await;
    }
}

/// Updates the [`OriginFile`] at the stop. Blocks on disk I/O.
pub fn finish(member: &Member) {
    origin_file(member).save(OwnAlarm::of(&member.store, member.id)).unwrap_or_else(log_unsaved);
}

fn origin_file(member: &Member) -> OriginFile {
    OriginFile::new(Arc::new(OsDisk), member.config.member_dir())
}

fn log_unsaved(error: std::io::Error) {
    log::warning!(
        "failed to record who has raised the alarm NOSPACE; after a restart, it may need `etcdctl alarm disarm`",
        "error" = error.to_string()
    );
}

async fn clear_alarm(member: &Member, alarm: OwnAlarm) -> Result<(), String> {
    let members = member.store.members();
    let leader =
        members.list.get(&member.leadership.soft_state().leader.0).ok_or(status::NO_LEADER.message)?;
    if leader.id == member.id {
        member.clear_nospace(alarm).await.map_err(|status| status.message)?;
    } else {
        peer::space::clear_alarm(&member.peers, leader, alarm.index).await?;
    }
    log::info!(
        "cleared the alarm NOSPACE of this member, because the database has room again",
        "current-db-size" = golang::size(member.store.size_bytes())
    );
    Ok(())
}

/// Unlike a defragmentation that a client requests, this one is not reported to the gRPC health service.
async fn defragment(member: Arc<Member>) {
    let (start, before) = (Instant::now(), member.store.size_bytes());
    log::info!(
        "starting automatic defragmentation",
        "current-db-size" = golang::size(before),
        "current-db-size-in-use" = golang::size(member.store.size_in_use_bytes())
    );
    let Ok(result) = member.defragment().await else { return };
    if let Err(error) = result {
        log::warning!("postponed automatic defragmentation", "error" = error.to_string());
        return;
    }
    member.stats.metrics.etcd_disk_backend_defrag_duration_seconds.observe_time(start.elapsed());
    let after = member.store.size_bytes();
    log::info!(
        "finished automatic defragmentation",
        "current-db-size" = golang::size(after),
        "released" = golang::size(before.saturating_sub(after)),
        "took" = start.elapsed()
    );
}

/// Logs what fills the database while it is close to its quota.
async fn report(member: &Member) {
    let Some(quota) = member.store.quota_bytes() else { return std::future::pending().await };
    let mut reported: Option<Instant> = None;
    loop {
        tokio::time::sleep(INTERVAL).await;
        if member.store.size_bytes() < quota / 100 * REPORT_PERCENT {
            reported = None;
        } else if reported.is_none_or(|at| at.elapsed() >= REPORT_INTERVAL) {
            reported = Some(Instant::now());
            let kv = member.store.kv().clone();
            let Some(usage) = member.background.run(move || kv.usage(REPORTED_PREFIXES)).await else {
                return;
            };
            log_usage(member, quota, &usage);
        }
    }
}

fn log_usage(member: &Member, quota: u64, usage: &mvcc::Usage) {
    let (size, in_use) = (member.store.size_bytes(), member.store.size_in_use_bytes());
    let (live, history, free) =
        (usage.bytes, in_use.saturating_sub(usage.bytes), size.saturating_sub(in_use));
    let defragments = member.config.auto_defrag && SpaceLimits::new(Some(quota), 0).quota_bytes.is_some();
    let advice = if live >= history.max(free) {
        "most is live data: delete keys and compact, or raise --quota-backend-bytes"
    } else if history >= free {
        "most is history: run `etcdctl compact REVISION`, and set or lower --auto-compaction-retention"
    } else if defragments {
        "most is free pages: nothing to do; writes reuse them, and the member defragments by itself"
    } else {
        "most is free pages: run `etcdctl defrag`"
    };
    let describe =
        |(prefix, bytes): &(Vec<u8>, u64)| format!("{}: {}", prefix.escape_ascii(), golang::size(*bytes));
    log::warning!(
        "database is close to its quota",
        "quota-size" = golang::size(quota),
        "current-db-size" = golang::size(size),
        "live-data" = golang::size(live),
        "history" = golang::size(history),
        "free-pages" = golang::size(free),
        "largest-prefixes" = log::Value::list(usage.prefixes.iter().map(describe)),
        "advice" = advice
    );
}
