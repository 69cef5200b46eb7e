//! Compares the data of this member with that of the others: after its start, after compactions, and every hour. Unlike
//! the checks in `corruption`, this is always on and writes nothing to the Raft log (docs/repair.md).
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use logging as log;
use replica::{Comparison, Duty, Schedule, Verdict};
use tokio::time::{Instant, sleep};

use crate::bootstrap::unix_seconds;
use crate::member::Member;
use crate::peer::comparison::{Local, Survey};

/// Interval at which finished compactions and expired pins are noticed.
const POLL: Duration = Duration::from_secs(1);
/// Number of polls for which the others may still be compacting.
const COMPACTION_POLLS: usize = 30;

/// Runs comparisons until the member stops, or must stop for a repair, which it does not within `repair_hold_ms`.
pub async fn run(member: Arc<Member>, repair_hold_ms: u64) {
    let last_repair_s = member.integrity.database.last_repair_s().unwrap_or(0);
    member.stats.metrics.balsa_data_last_repair_timestamp_seconds.set(last_repair_s as f64);
    if member.integrity.database.standing().is_damaged {
        log::error!(
            "the data of this member is marked as damaged, so it gives no snapshot; repair or replace the member, or \
             restore a backup. If the cause is gone, delete the marker",
            "marker" = log::Value::text(member.config.snap_path().join("db.needs-repair").display())
        );
    }
    let release_pins = async {
        loop {
            sleep(POLL).await;
            member.integrity.release_expired();
        }
    };
    let schedule = Schedule::new(member.id, member.config.auto_repair.then_some(repair_hold_ms));
    tokio::select! {
        () = follow_until_repair(&member, schedule) => member.integrity.needs_repair.notify_one(),
        () = check_compactions(&member) => {}
        () = release_pins => {}
        () = member.wait_stopping() => {}
    }
}

async fn follow_until_repair(member: &Member, mut schedule: Schedule) {
    let (integrity, started) = (&member.integrity, Instant::now());
    let now_ms = || started.elapsed().as_millis() as u64;
    let (mut requests, mut logged) = (integrity.requested.subscribe(), String::new());
    loop {
        let requested = *requests.borrow_and_update();
        if requested > *integrity.served.borrow() {
            schedule.request();
        }
        match schedule.next(now_ms(), &integrity.database.standing()) {
            Some(Duty::Compare) => {
                let comparison = compare(member).await;
                schedule.compared(now_ms(), &comparison, member.store.size_in_use_bytes());
                integrity.served.send_replace(requested);
            }
            Some(Duty::Survey) => {
                let database = integrity.database.clone();
                // The next comparison reports an error.
                let _ = member.background.run(move || database.load_standing()).await;
                schedule.surveyed(&survey(member).await.roll(Some(&member.status())));
            }
            Some(Duty::Repair) => match prepare_repair(member).await {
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

async fn compare(member: &Member) -> Comparison {
    let (survey, database) = (survey(member).await, member.integrity.database.clone());
    let before = database.standing();
    let comparison = survey.compare(Some(member)).await;
    let after = comparison.standing_after(member.id);
    if let Some(Err(error)) = member.background.run(move || database.record_standing(&before, after)).await {
        log::warning!(
            "failed to save the result of a comparison; check the disk",
            "error" = error.to_string()
        );
    }
    member.publish_standing();
    if comparison.has_digest(member.id) {
        report(member, &comparison);
    }
    survey.alert(&comparison).await;
    comparison
}

/// Checks that a repair can succeed, and that the cluster can do without this member.
async fn prepare_repair(member: &Member) -> Result<(), String> {
    let before = survey(member).await;
    if !before.roll(Some(&member.status())).can_spare(member.id) {
        let advice = "start all members. With two voters, remove this one and add a new one";
        return Err(format!("the others are no quorum without this member; {advice}"));
    }
    let (database, size_bytes) = (member.integrity.database.clone(), before.size_bytes());
    let checked = member.background.run(move || database.check_repair(unix_seconds(), size_bytes)).await;
    checked.ok_or("the member stops")?.map_err(|error| error.to_string())?;
    // Each member claims the turn before it looks, so of two that do so at once, at least one sees the other.
    member.integrity.claims_turn.store(true, Ordering::SeqCst);
    let survey = survey(member).await;
    let has_turn = survey.roll(Some(&member.status())).can_spare(member.id)
        && !survey.statuses().any(|status| status.claims_turn);
    member.integrity.claims_turn.store(has_turn, Ordering::SeqCst);
    has_turn.then_some(()).ok_or_else(|| "another member is down or repairs itself; start all members".into())
}

async fn survey(member: &Member) -> Survey<'_> {
    Survey::new(member.peers.dialer(), member.peers.identity(), &member.status().members).await
}

/// Requests a comparison when a compaction has a hash that no quorum confirms. A compaction hashes the records anyway,
/// so the usual case reads nothing.
async fn check_compactions(member: &Member) {
    let mut compacted = member.store.compaction_done();
    loop {
        sleep(POLL).await;
        let before = std::mem::replace(&mut compacted, member.store.compaction_done());
        if compacted != before && !is_confirmed(member, compacted).await {
            member.integrity.request_comparison();
        }
    }
}

async fn is_confirmed(member: &Member, revision: i64) -> bool {
    let Some(own) = member.status().compactions.remove(&revision) else { return false };
    for _ in 0..COMPACTION_POLLS {
        let (survey, members) = (survey(member).await, member.store.members());
        let hash_of = |id| survey.statuses().find(|status| status.id == id)?.compactions.get(&revision);
        let equal = members.voters().filter(|id| *id == member.id || hash_of(*id) == Some(&own)).count();
        if equal > members.voters().count() / 2 {
            return true;
        }
        if survey.statuses().all(|status| status.compactions.range(revision..).next().is_some()) {
            break;
        }
        sleep(POLL).await;
    }
    false
}

fn report(member: &Member, comparison: &Comparison) {
    let (index, verdict) = (comparison.index(), comparison.verdict(member.id));
    match &verdict {
        Verdict::Undecided => return,
        Verdict::Intact => log::info!("the data of this member equals that of a quorum", "index" = index.0),
        Verdict::Damaged(reason) => log::error!(
            "the data of this member is damaged; --auto-repair or 'etcdctl member replace' restores it",
            "reason" = reason,
            "auto-repair" = member.config.auto_repair
        ),
        Verdict::Split(_) => log::warning!(
            "members have different data, and no quorum agrees; start all members and run 'etcdctl diagnostic'",
            "index" = index.0
        ),
    }
    member.stats.metrics.balsa_data_last_comparison_timestamp_seconds.set(unix_seconds() as f64);
    *member.integrity.compared.lock() = Some((index, verdict == Verdict::Intact));
}
