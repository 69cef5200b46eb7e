//! Compares the data of this member with that of the others: after its start, after compactions, and every hour. Unlike
//! the checks in `corruption`, this is always on and writes nothing to the Raft log (docs/integrity.md).
use std::sync::atomic::Ordering;
use std::time::Duration;

use engine::unix_seconds;
use logging as log;
use proto::etcdserverpb::AlarmType;
use replica::{Comparison, Duty, Schedule, Verdict};
use tokio::time::{Instant, sleep};

use super::compaction::Tally;
use super::survey::digest_timeout;
use super::{Integrity, POLL};

/// Runs comparisons until the member stops, or must stop for a repair.
pub async fn run(integrity: &Integrity) {
    let engine = &integrity.engine;
    let last_repair_s = engine.database().last_repair_s().unwrap_or(0);
    integrity.metrics.balsa_data_last_repair_timestamp_seconds.set(last_repair_s as f64);
    if engine.database().data_status().is_damaged() {
        log::error!(
            "the data of this member is marked as damaged; repair or replace the member, or \
             restore a backup. If the cause is gone, delete the marker",
            "marker" = log::Value::text(engine.config().snap_path().join("db.needs-repair").display())
        );
    }

    let poll = async {
        loop {
            sleep(POLL).await;
            integrity.release_expired();
            notice_damage(integrity).await;
        }
    };

    let schedule =
        Schedule::new(engine.id(), engine.config().auto_repair.then_some(integrity.repair_delay_ms));
    tokio::select! {
        () = follow_until_repair(integrity, schedule) => integrity.needs_repair.notify_one(),
        () = check_compactions(integrity) => {}
        () = compare_after_alarms(integrity), if engine.config().auto_repair => {}
        () = super::go_voters::run(integrity) => {}
        () = super::unreadable::run(integrity) => {}
        () = poll => {}
        finding = super::members::watch(integrity) => engine.failure().contradict(finding),
        () = engine.wait_stopping() => {}
    }
}

/// Requests a comparison for each new alarm CORRUPT. The id in the alarm is ignored, because a damaged leader names an
/// intact member.
async fn compare_after_alarms(integrity: &Integrity) {
    let mut known = Vec::new();
    loop {
        sleep(POLL).await;
        let raised = integrity.engine.store().alarms().list(AlarmType::Corrupt.into());
        if raised.iter().any(|alarm| !known.contains(alarm)) {
            integrity.request_comparison();
        }
        known = raised;
    }
}

/// Records damage that a request has met. A comparison then confirms or clears it.
async fn notice_damage(integrity: &Integrity) {
    let engine = &integrity.engine;
    let database = integrity.engine.database().clone();
    let damage = engine.store().kv().peek_damage();
    let met = damage.as_ref().filter(|_| !database.data_status().is_damaged());
    let needs_comparison = database.take_comparison_request();
    record_loss(integrity, damage.as_ref()).await;

    if let Some(error) = met {
        log_damage(integrity, &error.to_string());
        // The comparison reports an error.
        let _ = engine.background().run(move || database.mark_unreadable()).await;
        engine.publish_status();
    }

    // Until the data status records the damage, only the store's own record of it keeps writes from running into it.
    if damage.is_some() {
        let latest = engine.store().kv().take_damage();
        record_loss(integrity, latest.as_ref()).await;
    }
    integrity.update_metrics();
    if needs_comparison || met.is_some() {
        integrity.request_comparison();
    }
}

/// Saves that a record is lost, if that is the `damage`. No check could find it again after a restart.
async fn record_loss(integrity: &Integrity, damage: Option<&mvcc::Error>) {
    let database = integrity.engine.database().clone();
    if damage.is_some_and(mvcc::Error::is_lost_record) && !database.data_status().lacks_records {
        // The comparison reports an error.
        let _ = integrity.engine.background().run(move || database.mark_incomplete()).await;
    }
}

fn log_damage(integrity: &Integrity, reason: &str) {
    let engine = &integrity.engine;
    let text = format!("the data of this member is damaged; {}", engine.remedy_for_damage());
    log::error!(text, "reason" = reason.to_owned(), "auto-repair" = engine.config().auto_repair);
}

/// Carries out the duties of `schedule`. Returns when the member must stop for a repair.
async fn follow_until_repair(integrity: &Integrity, mut schedule: Schedule) {
    let engine = &integrity.engine;
    let started = Instant::now();
    let now_ms = || started.elapsed().as_millis() as u64;
    let mut requests = integrity.requested.subscribe();
    let mut logged = String::new();
    loop {
        let requested = *requests.borrow_and_update();
        if requested > *integrity.served.borrow() {
            schedule.request();
        }
        if integrity.is_confirmed.swap(false, Ordering::Relaxed) {
            schedule.confirmed(now_ms(), engine.store().size_in_use_bytes());
        }
        match schedule.next(now_ms(), &engine.database().data_status()) {
            Some(Duty::Compare) => {
                let comparison = compare(integrity, schedule.must_read(now_ms())).await;
                schedule.compared(now_ms(), &comparison, engine.store().size_in_use_bytes());
                if comparison.has_read(engine.id()) {
                    // A base of the backup may be waiting for the result.
                    let is_requested = requested > *integrity.served.borrow();
                    if is_requested {
                        super::go_voters::compare_learner(integrity).await;
                    }
                    integrity.served.send_replace(requested);
                }
            }
            Some(Duty::Survey) => {
                let database = engine.database().clone();
                // The next comparison reports an error.
                let _ = engine.background().run(move || database.load_status()).await;
                engine.publish_status();
                schedule.surveyed(&integrity.survey().await.roster(Some(&integrity.status())));
            }
            Some(Duty::Repair) => match prepare_repair(integrity).await {
                Ok(()) => return,
                Err(error) if error == logged => {}
                Err(error) => {
                    log::error!("cannot repair the database yet; the member goes on", "error" = &error);
                    logged = error;
                }
            },
            None => {
                let pause = Duration::from_millis(schedule.next_comparison_ms().saturating_sub(now_ms()));
                let _ = tokio::time::timeout(pause.min(POLL), requests.changed()).await;
            }
        }
    }
}

/// Compares the data before the member serves. Returns whether it now knows that it is intact, or that it must serve no keys.
pub(super) async fn settle_difference(integrity: &Integrity) -> bool {
    // The member may have to catch up first.
    const ATTEMPTS: usize = 3;
    let engine = &integrity.engine;
    for _ in 0..ATTEMPTS {
        let verdict = compare(integrity, false).await.verdict(engine.id());
        if verdict == Verdict::Intact || engine.database().is_wrong() {
            return true;
        }
        sleep(POLL).await;
    }
    false
}

async fn compare(integrity: &Integrity, must_read: bool) -> Comparison {
    let engine = &integrity.engine;
    let survey = integrity.survey().await;
    let database = engine.database().clone();
    let before = database.data_status();
    let mut comparison = survey.compare(Some(integrity)).await;

    if must_read
        && !comparison.has_digest(engine.id())
        && let Some(digest) = integrity.digest_alone().await
    {
        comparison = Comparison::alone(comparison.roster().clone(), engine.id(), digest);
    }

    let damage = engine.store().kv().peek_damage();
    record_loss(integrity, damage.as_ref()).await;
    let after = comparison.status_after(engine.id());
    if let Some(Err(error)) = engine.background().run(move || database.record_status(&before, after)).await {
        log::warning!(
            "failed to save the result of a comparison; check the disk",
            "error" = error.to_string()
        );
    }

    engine.publish_status();
    integrity.update_metrics();
    if comparison.has_digest(engine.id()) {
        report(integrity, &comparison);
    }
    survey.alert(&comparison).await;
    comparison
}

/// Checks that a repair can succeed, and that the cluster can do without this member.
async fn prepare_repair(integrity: &Integrity) -> Result<(), String> {
    let engine = &integrity.engine;
    let before = integrity.survey().await;
    if !before.roster(Some(&integrity.status())).can_spare(engine.id()) {
        let advice = "start all members. With two voters, remove this one and add a new one";
        return Err(format!("the others are no quorum without this member; {advice}"));
    }

    let database = engine.database().clone();
    let size_bytes = before.size_bytes();
    let checked = engine.background().run(move || database.check_repair(unix_seconds(), size_bytes)).await;
    checked.ok_or("the member stops")?.map_err(|error| error.to_string())?;

    // Each member claims the turn before it looks, so of two that do so at once, at least one sees the other.
    integrity.claims_turn.store(true, Ordering::SeqCst);
    let survey = integrity.survey().await;
    let has_turn = survey.roster(Some(&integrity.status())).can_spare(engine.id())
        && !survey.statuses().any(|status| status.claims_turn);
    integrity.claims_turn.store(has_turn, Ordering::SeqCst);
    if !has_turn {
        return Err("another member is down or repairs itself; start all members".into());
    }
    Ok(())
}

/// Requests a comparison when a compaction has a hash that no quorum confirms. A compaction hashes the records anyway,
/// so the usual case reads nothing.
async fn check_compactions(integrity: &Integrity) {
    let engine = &integrity.engine;
    let mut compacted = engine.store().compaction_done();
    loop {
        sleep(POLL).await;
        let before = compacted;
        compacted = engine.store().compaction_done();
        if compacted == before {
            continue;
        }
        if engine.database().data_status().condition == replica::Condition::Unreadable {
            // The compaction may have deleted the damage. The check reads the file, so it must follow the commit.
            let _ = engine.flush().await;
            integrity.request_comparison();
        } else if !is_confirmed(integrity, compacted).await {
            integrity.request_comparison();
        }
    }
}

async fn is_confirmed(integrity: &Integrity, revision: i64) -> bool {
    let engine = &integrity.engine;
    // A compaction that began during another has no hash. A member that is so far behind must not make all members read
    // their files.
    let Some(own) = integrity.status().compactions.remove(&revision) else { return true };
    // The others may still be compacting, which reads as much as a digest.
    let deadline = Instant::now() + digest_timeout(engine.store().size_bytes());
    while Instant::now() < deadline {
        let survey = integrity.survey().await;
        let members = engine.store().members();
        let hash_of = |id| survey.statuses().find(|status| status.id == id)?.compactions.get(&revision);
        let hashes =
            members.voters().map(|id| (id, if id == engine.id() { Some(own) } else { hash_of(id).copied() }));
        // Beside members of Go etcd, a comparison would only read the file again.
        let is_alone = survey.statuses().next().is_none();
        if is_alone || Tally::new(own, hashes).is_confirmed() {
            return true;
        }
        if survey.statuses().all(|status| status.compactions.range(revision..).next().is_some()) {
            break;
        }
        sleep(POLL).await;
    }
    false
}

fn report(integrity: &Integrity, comparison: &Comparison) {
    let engine = &integrity.engine;
    let index = comparison.index();
    let verdict = comparison.verdict(engine.id());
    match &verdict {
        Verdict::Undecided => return,
        Verdict::Intact if engine.store().members().list.len() == 1 => {
            log::info!("checked all pages and records", "index" = index.0)
        }
        Verdict::Intact => log::info!("the data of this member equals that of a quorum", "index" = index.0),
        Verdict::Damaged(reason) => log_damage(integrity, reason),
        Verdict::Split(_) => log::warning!(
            "members have different data, and no quorum agrees; start all members and run 'etcdctl diagnostic'",
            "index" = index.0
        ),
    }
    integrity.record_result(index, verdict == Verdict::Intact);
}
