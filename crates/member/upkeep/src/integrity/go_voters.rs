//! Compares the keys of this member with those of Go voters, which take no part in the comparisons of `task`. The member
//! judges only itself, and raises no alarm.
//!
//! A Go member applies no writes while it hashes. So a learner compares regularly (docs/evaluate.md), but a voter only
//! after an entry that may have had another result there. Both ask one Go voter, if possible a follower, and ask the
//! others only if that one does not confirm the hash.

use std::time::Duration;

use engine::Engine;
use engine::peer::rpc_client::{self, RequestError};
use logging as log;
use proto::etcdserverpb::RangeRequest;
use rand::seq::SliceRandom as _;
use replica::{Condition, DataStatus};
use tokio::time::sleep;

use super::Integrity;
use super::survey::{Survey, digest_timeout};

/// Interval at which the member checks whether it has caught up.
const POLL: Duration = Duration::from_secs(1);
/// The pause between two comparisons doubles each time, within these limits.
const PAUSE_MIN: Duration = Duration::from_secs(5);
const PAUSE_MAX: Duration = Duration::from_secs(3600);
/// The pause lasts at least one second for this much data.
const PAUSE_BYTES_PER_SECOND: u64 = 1 << 20;
/// Longest delay of the first comparison. A learner that replaces a voter is promoted meanwhile, and so does not
/// stall a Go voter that the quorum needs.
const FIRST_DELAY_MAX: Duration = Duration::from_secs(60);
/// Time after which a difference is checked again. A hash during a compaction can differ although the data is equal.
const RECHECK_DELAY: Duration = Duration::from_secs(3);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outcome {
    /// The hashes at this revision are equal.
    Equal(i64),
    /// A majority of the voters agrees on another hash at this revision.
    Differs(i64),
    /// The reason appears on the health page, so it has no names or addresses.
    Undecided(&'static str),
}

/// What a Go voter has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Answer {
    /// This hash of the same revisions.
    Hash(u32),
    /// Fewer revisions than this member, although it has applied at least the same entries.
    FewerRevisions,
    /// More revisions than this member, which has applied at least the same entries.
    MoreRevisions,
}

/// Never returns.
pub async fn run(integrity: &Integrity) {
    run_as_learner(integrity).await;
    run_as_voter(integrity).await;
}

async fn run_as_learner(integrity: &Integrity) {
    let engine = &*integrity.engine;
    let mut pause = Duration::ZERO;
    while !is_voter(engine) {
        if !engine.is_learner() || engine.linearize().await.is_err() {
            sleep(POLL).await;
            continue;
        }
        if pause.is_zero() {
            let delay = Duration::from_secs(engine.store().size_in_use_bytes() / PAUSE_BYTES_PER_SECOND);
            sleep(delay.min(FIRST_DELAY_MAX)).await;
        }
        compare_learner(integrity).await;
        pause = next_pause(pause, engine.store().size_in_use_bytes());
        sleep(pause).await;
    }
}

/// Compares after each entry that may have had another result on the Go voters. Never returns.
async fn run_as_voter(integrity: &Integrity) {
    let store = integrity.engine.store();
    let mut pause = Duration::ZERO;
    let mut is_due = false;
    let mut seen_revision = store.revision();
    let mut seen_auth_revision = 0;
    let mut roles_may_diverge = false;
    loop {
        sleep(pause.max(POLL)).await;
        let auth = store.auth();
        if auth.revision != seen_auth_revision {
            seen_auth_revision = auth.revision;
            roles_may_diverge = auth.may_diverge();
        }

        is_due |= store.take_divergence_risk();
        let revision = store.revision();
        if roles_may_diverge && revision != seen_revision {
            seen_revision = revision;
            is_due = true;
        }
        if !is_due {
            pause = Duration::ZERO;
            continue;
        }

        is_due = match compare_voter(integrity).await {
            None | Some(Outcome::Differs(_)) => false,
            // An additional revision of the Go voters could have hidden behind a concurrent write.
            Some(Outcome::Equal(compared)) => compared == revision && store.revision() != revision,
            Some(Outcome::Undecided(_)) => true,
        };
        pause = next_pause(pause, store.size_in_use_bytes());
    }
}

/// Returns `None` if this member is damaged already, or if Go voters are no quorum by themselves.
async fn compare_voter(integrity: &Integrity) -> Option<Outcome> {
    let engine = &*integrity.engine;
    if engine.database().data_status().is_damaged() {
        return None;
    }

    let (voters, silent_count) = go_voters(engine).await;
    let is_quorum = |count| count > engine.store().members().voters().count() / 2;
    if is_quorum(voters.len()) {
        return Some(compare(integrity, &voters).await);
    }
    is_quorum(voters.len() + silent_count).then_some(Outcome::Undecided("a voter does not respond"))
}

/// A member that joins is neither a voter nor a learner until it has applied its own addition.
fn is_voter(engine: &Engine) -> bool {
    engine.store().members().list.get(&engine.id()).is_some_and(|own| !own.is_learner)
}

fn next_pause(last: Duration, size_bytes: u64) -> Duration {
    (last * 2).max(Duration::from_secs(size_bytes / PAUSE_BYTES_PER_SECOND)).clamp(PAUSE_MIN, PAUSE_MAX)
}

/// Compares once and records the result, if this member is an undamaged learner beside Go voters.
pub async fn compare_learner(integrity: &Integrity) {
    let engine = &*integrity.engine;
    if !engine.is_learner() || engine.database().data_status().is_damaged() {
        return;
    }

    let (voters, _) = go_voters(engine).await;
    if voters.is_empty() {
        if let Some(results) = integrity.go_comparisons.lock().as_mut() {
            results.problem = Some("no Go voter responds".to_owned());
        }
        return;
    }
    compare(integrity, &voters).await;
}

/// Compares, again if the keys differ, and records the result.
async fn compare(integrity: &Integrity, voters: &[store::Member]) -> Outcome {
    let engine = &*integrity.engine;
    let before = engine.database().data_status();
    let mut outcome = compare_hashes(engine, voters).await;
    if matches!(outcome, Outcome::Differs(_)) {
        sleep(RECHECK_DELAY).await;
        outcome = compare_hashes(engine, voters).await;
    }

    if matches!(outcome, Outcome::Differs(_)) {
        mark_wrong(integrity, before).await;
    }
    report(integrity, outcome);
    outcome
}

/// Returns the Go voters that respond, in random order, but with the leader last. Also counts the voters that are silent.
async fn go_voters(engine: &Engine) -> (Vec<store::Member>, usize) {
    let survey = Survey::new(engine.peers().dialer(), engine.peers().identity(), &[]).await;
    let members = engine.store().members();
    let mut voters = Vec::new();
    let mut silent_count = 0;
    for member in members.list.values().filter(|member| !member.is_learner && member.id != engine.id()) {
        match survey.is_go_etcd(&member.peer_urls).await {
            Some(true) => voters.push(member.clone()),
            Some(false) => {}
            None => silent_count += 1,
        }
    }

    let leader = engine.leadership().soft_state().leader.0;
    voters.shuffle(&mut rand::rng());
    voters.sort_by_key(|voter| voter.id == leader);
    (voters, silent_count)
}

async fn compare_hashes(engine: &Engine, voters: &[store::Member]) -> Outcome {
    let kv = engine.store().kv().clone();
    let Some(Ok(own)) = engine.background().run(move || kv.hash_kv(0)).await else {
        return Outcome::Undecided("the member cannot hash its keys");
    };

    let mut answers = Vec::new();
    for voter in voters {
        match ask(engine, voter, own).await {
            Ok(answer) => answers.extend(answer),
            Err(error) => log::info!(
                "a Go voter has returned no hash",
                "remote-peer-id" = golang::hex(voter.id),
                "error" = error.to_string()
            ),
        }
        if answers == [Answer::Hash(own.hash)] {
            break;
        }
    }

    let voter_count = engine.store().members().voters().count();
    match judge(own.hash_revision, own.hash, &answers, voter_count) {
        // Without a live key, etcd's hash includes whatever a running compaction has not deleted yet.
        Outcome::Differs(revision)
            if matches!(answers[0], Answer::Hash(_))
                && own.compact_revision > 0
                && !has_keys(engine, revision).await =>
        {
            Outcome::Undecided("the hashes differ, but that of a compacted store without keys proves nothing")
        }
        outcome => outcome,
    }
}

/// Returns `None` if the voter has hashed other revisions than `own`.
async fn ask(
    engine: &Engine,
    voter: &store::Member,
    own: mvcc::HashKv,
) -> Result<Option<Answer>, RequestError> {
    let dialer = engine.peers().dialer();
    let timeout = digest_timeout(engine.store().size_in_use_bytes());
    // All releases answer this after a linearizable read, so the voter has then applied all that this member has hashed.
    rpc_client::downgrade_enabled(dialer, &voter.peer_urls, timeout).await?;

    // For the compact revision, Go etcd returns an error or an old hash. For 0, it hashes its latest revision.
    let revision = if own.hash_revision == own.compact_revision { 0 } else { own.hash_revision };
    let theirs =
        match rpc_client::hash_kv(dialer, &voter.peer_urls, engine.cluster_id(), revision, timeout).await {
            Err(RequestError::Refused(_, text)) if text.contains("future revision") => {
                return Ok(Some(Answer::FewerRevisions));
            }
            theirs => theirs?,
        };

    let has_more = || theirs.revision() > engine.store().revision();
    if has_more() && engine.linearize().await.is_ok() && has_more() {
        return Ok(Some(Answer::MoreRevisions));
    }
    let is_same_revision = revision != 0 || theirs.revision() == own.hash_revision;
    Ok((is_same_revision && theirs.compact_revision == own.compact_revision)
        .then_some(Answer::Hash(theirs.hash)))
}

async fn has_keys(engine: &Engine, revision: i64) -> bool {
    let kv = engine.store().kv().clone();
    let all = RangeRequest {
        key: "\0".into(),
        range_end: "\0".into(),
        revision,
        count_only: true,
        ..Default::default()
    };
    let count = move || kv.range(&store::range::query(&all)).is_ok_and(|found| found.count > 0);
    engine.background().run(count).await == Some(true)
}

fn judge(revision: i64, own: u32, answers: &[Answer], voter_count: usize) -> Outcome {
    let own = Answer::Hash(own);
    let count = |answer: Answer| answers.iter().filter(|other| **other == answer).count();
    if answers.is_empty() {
        Outcome::Undecided("no Go voter has returned a hash of the same revisions")
    } else if count(own) == answers.len() {
        Outcome::Equal(revision)
    } else if answers.iter().any(|answer| *answer != own && count(*answer) > voter_count / 2) {
        Outcome::Differs(revision)
    } else {
        Outcome::Undecided("a Go voter has another hash, which no majority confirms")
    }
}

/// Ends the reads and the backup of this member, unless a snapshot has replaced its database since `before`.
async fn mark_wrong(integrity: &Integrity, before: DataStatus) {
    let engine = &integrity.engine;
    let database = engine.database().clone();
    let after = DataStatus { condition: Condition::Wrong, ..before.clone() };
    let saved = engine.background().run(move || database.record_status(&before, after)).await;

    if let Some(Err(error)) = saved {
        log::warning!(
            "failed to save the result of a comparison; check the disk",
            "error" = error.to_string()
        );
    }
    engine.publish_status();
    integrity.update_metrics();
}

fn report(integrity: &Integrity, outcome: Outcome) {
    let engine = &integrity.engine;
    let role = if engine.is_learner() { "learner" } else { "member" };
    let mut slot = integrity.go_comparisons.lock();
    let results = slot.get_or_insert_default();
    match outcome {
        Outcome::Equal(revision) => {
            results.equal += 1;
            results.revision = results.revision.max(revision);
            results.problem = None;
            log::info!(format!("the keys of this {role} equal those of a Go voter"), "revision" = revision);
        }
        Outcome::Differs(revision) => {
            results.problem =
                Some(format!("the keys differ from those of the voters at revision {revision}"));
            let text = if engine.is_learner() {
                "the keys of this learner differ from those of the Go voters; do not promote it. Run \
                 'etcdctl endpoint hashkv --cluster --explain', and then remove the learner"
                    .into()
            } else {
                format!(
                    "the keys of this member differ from those of the Go voters, so it serves none. Replace it before you \
                     switch another member: stop it, move its data directory away, and run '{}' on the endpoints of the \
                     others. See docs/differences.md#requests-that-split-a-mixed-cluster",
                    replica::replace_command(&engine.config().name)
                )
            };
            log::error!(text, "revision" = revision);
        }
        Outcome::Undecided(reason) => {
            results.problem = Some(reason.to_owned());
            log::warning!(
                format!(
                    "failed to compare this {role} with the Go voters; if this recurs, run \
                     'etcdctl endpoint hashkv --cluster --explain'"
                ),
                "reason" = reason.to_owned()
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_voter_confirms_a_member_but_only_a_majority_refutes_it() {
        use Answer::{FewerRevisions, Hash, MoreRevisions};
        assert_eq!(judge(9, 1, &[Hash(1)], 3), Outcome::Equal(9));
        assert_eq!(judge(9, 1, &[Hash(2)], 1), Outcome::Differs(9));
        assert_eq!(judge(9, 1, &[Hash(2), Hash(1), Hash(2)], 3), Outcome::Differs(9));
        assert_eq!(judge(9, 1, &[MoreRevisions; 2], 3), Outcome::Differs(9));
        for answers in [
            vec![],
            vec![Hash(2)],
            vec![Hash(2), Hash(3)],
            vec![Hash(2), Hash(1), Hash(1)],
            vec![FewerRevisions, MoreRevisions],
        ] {
            assert!(matches!(judge(9, 1, &answers, 3), Outcome::Undecided(_)), "{answers:?}");
        }
    }

    #[test]
    fn pause_doubles_up_to_an_hour_and_grows_with_the_database() {
        let seconds = |last_s, size_bytes| next_pause(Duration::from_secs(last_s), size_bytes).as_secs();
        assert_eq!([0, 5, 2560].map(|last_s| seconds(last_s, 0)), [5, 10, 3600]);
        assert_eq!([100 << 20, 8 << 30].map(|size_bytes| seconds(0, size_bytes)), [100, 3600]);
    }
}
