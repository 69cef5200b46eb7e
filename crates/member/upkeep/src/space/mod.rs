//! The tasks that give up history, defragment, clear this member's NOSPACE alarm, measure the volumes, and tell what fills
//! the quota.

mod history;
mod peer;
mod quorum_limit;
mod volumes;

use std::sync::Arc;
use std::time::{Duration, Instant};

use engine::feature::{Feature, Route, health_field};
use engine::metrics::Row;
use engine::{Engine, grpc_status};
use futures_util::future::{BoxFuture, join_all};
use logging as log;
use parking_lot::Mutex;
use replica::{OwnAlarm, OwnAlarmFile, SpaceAction, SpaceKeeper, SpaceLimits, SpaceState, Turn};
use tokio::task::JoinSet;

use crate::sender::serve_member;

const INTERVAL: Duration = Duration::from_millis(500);
/// Interval while this member waits for its turn or has it.
const TURN_INTERVAL: Duration = Duration::from_millis(200);
/// Interval at which the use of a nearly full database is logged.
const REPORT_INTERVAL: Duration = Duration::from_secs(600);

pub struct Space {
    engine: Arc<Engine>,
    /// The answer for other members.
    turn: Mutex<Turn>,
    /// The last measurement of the volume of the database.
    disk_free_bytes: Mutex<u64>,
    metrics: volumes::Metrics,
    history: history::History,
}

impl Space {
    pub fn new(engine: Arc<Engine>) -> Space {
        Space {
            engine,
            turn: Mutex::default(),
            disk_free_bytes: Mutex::default(),
            metrics: volumes::Metrics::default(),
            history: Default::default(),
        }
    }
}

impl Feature for Space {
    fn run(self: Arc<Self>) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let engine = &self.engine;
            tokio::select! {
                () = keep(&self), if engine.config().auto_defrag => {}
                () = self.history.keep(engine) => {}
                () = record_origin(engine) => {}
                () = report(engine) => {}
                () = volumes::measure(&self) => {}
                () = quorum_limit::ask_voters(engine) => {}
                () = engine.wait_stopping() => {}
            }
        })
    }

    fn metrics(&self) -> Vec<Row<'_>> {
        self.metrics.all().into_iter().chain(self.history.metrics.all()).collect()
    }

    fn health(&self) -> Option<String> {
        Some(health_field("history", self.history.health(&self.engine)))
    }

    fn finish(&self) {
        let engine = &self.engine;
        own_alarm_file(engine).save(OwnAlarm::of(engine.store(), engine.id())).unwrap_or_else(log_unsaved);
    }

    fn route<'a>(&'a self, request: &'a http::request::Parts) -> Route<'a> {
        let path = request.uri.path().strip_prefix(peer::PREFIX)?;
        Some(Box::pin(serve_member(&self.engine, request, move |from| peer::serve(self, from, path))))
    }
}

/// Executes the decisions of the [`SpaceKeeper`]. Never waits for the disk, so that a hung disk does not keep the turn.
async fn keep(Space { engine, turn, disk_free_bytes, .. }: &Space) {
    let mut keeper = SpaceKeeper::new(engine.id(), limits(engine));
    let start = Instant::now();
    let mut work = JoinSet::new();
    let now_ms = || start.elapsed().as_millis() as u64;
    let mut last_error = None;

    loop {
        tokio::time::sleep(if keeper.turn() == Turn::Idle { INTERVAL } else { TURN_INTERVAL }).await;
        work.try_join_next();
        keeper.set_limits(SpaceLimits { disk_free_bytes: *disk_free_bytes.lock(), ..limits(engine) });

        let is_defragmenting = !work.is_empty() || engine.is_defragmenting();
        let is_suspect = engine.database().data_status().is_suspect()
            || engine.store().alarms().is_active(proto::etcdserverpb::AlarmType::Corrupt);
        let state = SpaceState::of(engine.store(), engine.id(), is_defragmenting).suspect(is_suspect);
        let must_ask = keeper.observe(now_ms(), state);
        *turn.lock() = keeper.turn();
        if !must_ask {
            continue;
        }

        let others = ask_turns(engine).await;
        match keeper.decide(now_ms(), &others) {
            None => {}
            Some(SpaceAction::Defragment) => drop(work.spawn(defragment(engine.clone()))),
            Some(SpaceAction::ClearAlarm(alarm)) => {
                let error = clear_alarm(engine, alarm).await.err();
                if error != last_error
                    && let Some(error) = error.clone()
                {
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

fn limits(engine: &Engine) -> SpaceLimits {
    SpaceLimits::new(engine.store().quota_bytes(), engine.config().max_request_bytes)
}

async fn ask_turns(engine: &Engine) -> Vec<(u64, Turn)> {
    let members = engine.store().members();
    let others: Vec<_> = members.list.values().filter(|other| other.id != engine.id()).collect();
    let turns = join_all(others.iter().map(|other| peer::turn(engine.peers(), other))).await;
    others.iter().map(|other| other.id).zip(turns).collect()
}

/// Keeps the [`OwnAlarmFile`] current, also without `--auto-defrag`, which the next start may have.
async fn record_origin(engine: &Arc<Engine>) {
    let mut saved = None;
    let mut has_failed = false;
    loop {
        let alarm = OwnAlarm::of(engine.store(), engine.id());
        if engine.wait_synced(alarm.map_or(0, |alarm| alarm.index.0)).await.is_err() {
            continue;
        }
        if alarm != saved || has_failed {
            saved = alarm;
            let file = own_alarm_file(engine);
            let Some(result) = engine.background().run(move || file.save(alarm)).await else { return };

            // Only the first of consecutive failures is logged.
            let had_failed = has_failed;
            has_failed = result.is_err();
            if !had_failed && let Err(error) = result {
                log_unsaved(error);
            }
        }
        let _ = tokio::time::timeout(INTERVAL, engine.wait_nospace_raised()).await;
    }
}

fn own_alarm_file(engine: &Engine) -> OwnAlarmFile {
    OwnAlarmFile::new(engine.disk().clone(), engine.config().member_dir())
}

fn log_unsaved(error: std::io::Error) {
    log::warning!(
        "failed to record who has raised the alarm NOSPACE; after a restart, it may need `etcdctl alarm disarm`",
        "error" = error.to_string()
    );
}

async fn clear_alarm(engine: &Engine, alarm: OwnAlarm) -> Result<(), String> {
    let members = engine.store().members();
    let leader =
        members.list.get(&engine.leadership().soft_state().leader.0).ok_or(grpc_status::NO_LEADER.message)?;
    if leader.id == engine.id() {
        engine.clear_nospace(alarm).await.map_err(|status| status.message)?;
    } else {
        peer::clear_alarm(engine.peers(), leader, alarm.index).await?;
    }
    log::info!(
        "cleared the alarm NOSPACE of this member, because the database has room again",
        "current-db-size" = golang::size(engine.store().size_bytes())
    );
    Ok(())
}

/// Unlike a defragmentation that a client requests, this one is not reported to the gRPC health service.
async fn defragment(engine: Arc<Engine>) {
    let start = Instant::now();
    let before = engine.store().size_bytes();
    log::info!(
        "starting automatic defragmentation",
        "current-db-size" = golang::size(before),
        "current-db-size-in-use" = golang::size(engine.store().size_in_use_bytes())
    );
    let Ok(result) = engine.defragment().await else { return };
    if let Err(error) = result {
        log::warning!("postponed automatic defragmentation", "error" = error.to_string());
        return;
    }

    engine.stats().metrics.etcd_disk_backend_defrag_duration_seconds.observe_time(start.elapsed());
    let after = engine.store().size_bytes();
    log::info!(
        "finished automatic defragmentation",
        "current-db-size" = golang::size(after),
        "released" = golang::size(before.saturating_sub(after)),
        "took" = start.elapsed()
    );
}

/// Logs what fills the database while it is close to its quota.
async fn report(engine: &Engine) {
    let mut reported: Option<Instant> = None;
    loop {
        tokio::time::sleep(INTERVAL).await;
        let Some(quota) = engine.store().quota_bytes() else { return std::future::pending().await };
        if engine.store().size_bytes() < quota / 100 * usage::NEAR_QUOTA_PERCENT {
            reported = None;
        } else if reported.is_none_or(|at| at.elapsed() >= REPORT_INTERVAL) {
            reported = Some(Instant::now());
            let Some(usage) = engine.space_use().await else {
                return;
            };
            log_usage(engine, quota, &usage);
        }
    }
}

fn log_usage(engine: &Engine, quota: u64, usage: &usage::SpaceUse) {
    let describe =
        |(name, bytes): &(String, u64)| format!("{}: {}", name.escape_debug(), golang::size(*bytes));
    let mut advice = usage.filler().advice(engine.store().quota().setting());
    if usage.filler() == usage::Filler::History && history::minimum(engine).is_none() {
        advice = format!("{advice}. {}", usage::EARLY_COMPACTION_ADVICE);
    }
    log::warning!(
        "database is close to its quota",
        "quota-size" = golang::size(quota),
        "current-db-size" = golang::size(engine.store().size_bytes()),
        "live-data" = golang::size(usage.live_bytes),
        "history" = golang::size(usage.history_bytes),
        "free-pages" = golang::size(usage.free_bytes),
        "largest-prefixes" = log::Value::list(usage.largest_prefixes.iter().map(describe)),
        "advice" = advice
    );
}
