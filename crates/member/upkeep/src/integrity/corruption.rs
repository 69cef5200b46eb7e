//! Corruption checks: compare the hashes of all members before the first request is served, periodically, and after
//! compactions. If a member differs, a CORRUPT alarm is raised.
//!
//! The functions [`find_corrupt_member`] and [`compare`] decide without I/O which member is corrupt.

use std::sync::Arc;
use std::time::Duration;

use engine::peer::rpc_client::{self, Hash, RequestError};
use engine::{AuthInfo, Engine, Field};
use golang::hex;
use http::StatusCode;
use logging as log;
use mvcc::HashKv;
use proto::etcdserverpb as pb;
use replica::DataStatus;

use super::compaction::{ALL_MEMBERS, HashComparison, Tally};
use super::survey::Survey;

/// Another member and its hash, if it responded.
#[derive(Clone, Debug)]
struct Peer {
    id: u64,
    urls: Vec<String>,
    hash: Option<Hash>,
}

/// Lowest speed at which a member is expected to hash its database. It may have to read the records from disk.
const HASHED_BYTES_PER_SECOND: u64 = 100 << 20;

/// Compares hashes with the other members before the first request is served.
///
/// # Errors
/// Another member with the same compact revision has a different hash, and does not know that its data is wrong.
pub async fn initial_check(engine: &Arc<Engine>) -> Result<(), String> {
    let local = hex(engine.id());
    log::info!(
        "starting initial corruption check",
        "local-member-id" = local.clone(),
        "timeout" = hash_timeout(engine.request_timeout(), engine.store().size_in_use_bytes())
    );

    let failed = |reason: &str| format!("{local} failed to fetch hash ({reason})");
    let kv = engine.store().kv().clone();
    let own = match engine.background().run(move || kv.hash_kv(0)).await {
        Some(Ok(own)) => own,
        // The hash has reported the damage. An exit would withhold the intact keys, or keep a repair from beginning.
        Some(Err(error)) if error.is_damage() && (engine.is_only_voter() || engine.config().auto_repair) => {
            return Ok(());
        }
        Some(Err(error)) if error.is_damage() => {
            return Err(failed(&format!("{error}; {}", engine.remedy_for_damage())));
        }
        Some(Err(error)) => return Err(failed(&error.to_string())),
        None => return Err(failed("the member is stopping")),
    };

    let mut differ = false;
    for peer in peer_hashes(engine, own.hash_revision).await {
        let Some(theirs) = peer.hash.filter(|theirs| theirs.hash != own.hash) else { continue };
        let same_compaction = theirs.compact_revision == own.compact_revision;
        if same_compaction && admits_wrong_data(engine, peer.id).await {
            log::warning!(
                "ignored the hash of a peer that reports its data as damaged",
                "remote-peer-id" = hex(peer.id)
            );
            continue;
        }
        differ |= same_compaction;
        log::warning!(
            if same_compaction {
                "found different hash values from remote peer"
            } else {
                "found different compact revision values from remote peer"
            },
            "local-member-id" = local.clone(),
            "local-member-revision" = own.hash_revision,
            "local-member-compact-revision" = own.compact_revision,
            "local-member-hash" = own.hash,
            "remote-peer-id" = hex(peer.id),
            "remote-peer-endpoints" = log::Value::list(&peer.urls),
            "remote-peer-revision" = theirs.revision(),
            "remote-peer-compact-revision" = theirs.compact_revision,
            "remote-peer-hash" = theirs.hash
        );
    }

    if differ {
        return Err(format!("{local} found data inconsistency with peers"));
    }
    log::info!("initial corruption checking passed; no corruption", "local-member-id" = local);
    Ok(())
}

async fn admits_wrong_data(engine: &Engine, id: u64) -> bool {
    let peer = Vec::from_iter(engine.store().members().list.get(&id).cloned());
    let survey = Survey::new(engine.peers().dialer(), engine.peers().identity(), &peer).await;
    survey
        .statuses()
        .any(|status| status.id == id && status.data_status.as_ref().is_some_and(DataStatus::is_wrong))
}

/// Runs the enabled checks until the member stops. Only the leader compares hashes.
pub async fn run(engine: Arc<Engine>) {
    let periodic = Some(engine.config().corrupt_check_time).filter(|interval| !interval.is_zero());
    let compact =
        engine.config().features.compact_hash_check.then_some(engine.config().compact_hash_check_time);
    if let Some(interval) = periodic {
        log::info!(
            "enabled corruption checking",
            "local-member-id" = hex(engine.id()),
            "interval" = interval
        );
    }

    let check_all = async {
        while wait_as_leader(&engine, periodic).await {
            if let Err(reason) = periodic_check(&engine).await {
                log::warning!("failed to check hash KV", "error" = reason);
            }
        }
    };
    let check_compactions = async {
        let mut checked_revision = 0;
        while wait_as_leader(&engine, compact).await {
            compact_check(&engine, &mut checked_revision).await;
        }
    };
    tokio::join!(check_all, check_compactions);
}

/// Waits until this member leads at the end of an interval. Returns false if there is none, or if the member stops.
async fn wait_as_leader(engine: &Engine, interval: Option<Duration>) -> bool {
    let Some(interval) = interval else { return false };
    while tokio::time::timeout(interval, engine.wait_stopping()).await.is_err() {
        if engine.leadership().is_leader() {
            return true;
        }
    }
    false
}

async fn periodic_check(engine: &Engine) -> Result<(), String> {
    let before = hash(engine, 0).await?;
    let peers = peer_hashes(engine, before.hash_revision).await;
    engine.linearize().await.map_err(|status| status.message.into_owned())?;
    let after = hash(engine, 0).await?;

    if let Some((id, reason)) = find_corrupt_member(engine.id(), &before, &after, &peers) {
        log::warning!(
            reason,
            "corrupted-member-id" = hex(id),
            "leader-revision" = after.revision,
            "leader-compact-revision" = after.compact_revision,
            "leader-hash" = before.hash
        );
        raise_alarm(engine, id).await;
    }
    let checked = peers.iter().filter(|peer| peer.hash.is_some()).count();
    log::info!("finished peer corruption check", "number-of-peers-checked" = checked);
    Ok(())
}

/// Returns the first corrupt member, and why it is considered corrupt. `before` and `after` are hashes of the leader,
/// computed before and after the hashes of the other members were requested.
fn find_corrupt_member(
    own_id: u64,
    before: &HashKv,
    after: &HashKv,
    peers: &[Peer],
) -> Option<(u64, &'static str)> {
    let same_point =
        (before.hash_revision, before.compact_revision) == (after.hash_revision, after.compact_revision);
    if same_point && before.hash != after.hash {
        return Some((own_id, "found hash mismatch"));
    }
    peers.iter().find_map(|peer| {
        let theirs = peer.hash?;
        let reason = if theirs.revision() > after.revision {
            "revision from follower must be less than or equal to leader's"
        } else if theirs.compact_revision > after.compact_revision {
            "compact revision from follower must be less than or equal to leader's"
        } else if theirs.compact_revision == before.compact_revision && theirs.hash != before.hash {
            "same compact revision then hashes must match"
        } else {
            return None;
        };
        Some((peer.id, reason))
    })
}

/// Compares the hashes that were stored by compactions, newest first, until one is equal on all members or differs.
/// `checked_revision` is the newest revision whose hash was equal on all members. Hashes up to it are skipped.
async fn compact_check(engine: &Engine, checked_revision: &mut i64) {
    log::info!(
        "starting compact hash check",
        "local-member-id" = hex(engine.id()),
        "timeout" = hash_timeout(engine.request_timeout(), engine.store().size_in_use_bytes())
    );

    let mut hashes = engine.store().kv().compaction_hashes();
    hashes.retain(|hash| hash.hash_revision > *checked_revision);
    hashes.sort_by_key(|hash| std::cmp::Reverse(hash.hash_revision));

    let mut compared = 0;
    for own in &hashes {
        compared += 1;
        let peers = peer_hashes(engine, own.hash_revision).await;
        if peers.is_empty() {
            continue;
        }
        match compare(engine.id(), own, &peers) {
            HashComparison::AllEqual => {
                log::info!(
                    "successfully checked hash on whole cluster",
                    "number-of-peers-checked" = peers.len(),
                    "revision" = own.hash_revision,
                    "compactRevision" = own.compact_revision
                );
                *checked_revision = own.hash_revision;
                break;
            }
            HashComparison::Incomplete => log::warning!(
                "skipped revision in compaction hash check; was not able to check all peers",
                "number-of-peers" = peers.len(),
                "revision" = own.hash_revision,
                "compactRevision" = own.compact_revision
            ),
            HashComparison::Differ(ids) => {
                log::error!(
                    "Detected compaction hash mismatch",
                    "leader-id" = hex(engine.id()),
                    "leader-revision" = own.hash_revision,
                    "leader-compact-revision" = own.compact_revision,
                    "leader-hash" = own.hash,
                    "peer-ids" = ids.iter().map(|id| hex(*id).to_string()).collect::<Vec<_>>().join(","),
                    "quorum-exist" = ids != [ALL_MEMBERS]
                );
                for id in ids {
                    raise_alarm(engine, id).await;
                }
                break;
            }
        }
    }
    log::info!("finished compaction hash check", "number-of-hashes-checked" = compared);
}

/// Compares the hashes of a compaction: the leader's with those of the other members.
fn compare(own_id: u64, own: &HashKv, peers: &[Peer]) -> HashComparison {
    let own = (own.compact_revision, own.hash);
    let others = peers.iter().map(|peer| (peer.id, peer.hash.map(|kv| (kv.compact_revision, kv.hash))));
    Tally::new(own, std::iter::once((own_id, Some(own))).chain(others)).verdict()
}

async fn hash(engine: &Engine, revision: i64) -> Result<HashKv, String> {
    let kv = engine.store().kv().clone();
    let hashed = engine.background().run(move || kv.hash_kv(revision)).await;
    hashed.ok_or("the member is stopping")?.map_err(|error| error.to_string())
}

/// Returns how long to wait for another member's hash of a database with `size_bytes` in use.
fn hash_timeout(request_timeout: Duration, size_bytes: u64) -> Duration {
    request_timeout + Duration::from_secs(size_bytes / HASHED_BYTES_PER_SECOND)
}

/// Requests the hashes of all other members at a revision. Omits Balsa learners, which withhold theirs.
async fn peer_hashes(engine: &Engine, revision: i64) -> Vec<Peer> {
    let mut peers = Vec::new();
    for other in engine.store().members().list.values().filter(|other| other.id != engine.id()) {
        let request = rpc_client::hash_kv(
            engine.peers().dialer(),
            &other.peer_urls,
            engine.cluster_id(),
            revision,
            hash_timeout(engine.request_timeout(), engine.store().size_in_use_bytes()),
        );
        let response = request.await;
        if other.is_learner && matches!(response, Err(RequestError::Refused(StatusCode::CONFLICT, _))) {
            continue;
        }

        let hash = response.inspect_err(|error| {
            log::warning!(
                "failed hash kv request",
                "local-member-id" = hex(engine.id()),
                "requested-revision" = revision,
                "remote-peer-endpoint" = other.peer_urls.join(","),
                "error" = error.to_string()
            );
        });
        peers.push(Peer { id: other.id, urls: other.peer_urls.clone(), hash: hash.ok() });
    }
    peers
}

/// Raises a CORRUPT alarm for a member, after which the cluster accepts no more writes.
async fn raise_alarm(engine: &Engine, id: u64) {
    let request = pb::AlarmRequest {
        member_id: id,
        action: pb::alarm_request::AlarmAction::Activate.into(),
        alarm: pb::AlarmType::Corrupt.into(),
    };
    if let Err(status) = engine.propose(&AuthInfo::default(), Field::Alarm, &request).await {
        log::warning!("failed to raise alarm", "error" = status.message.as_ref());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn own(hash: u32, compact_revision: i64, revision: i64) -> HashKv {
        HashKv { hash, compact_revision, hash_revision: revision, revision }
    }

    fn peer(id: u64, response: Option<(u32, i64, i64)>) -> Peer {
        let json = response.map(|(hash, compacted, revision)| {
            format!(r#"{{"header":{{"revision":{revision}}},"hash":{hash},"compact_revision":{compacted}}}"#)
        });
        Peer { id, urls: Vec::new(), hash: json.map(|json| serde_json::from_str(&json).unwrap()) }
    }

    #[test]
    fn follower_with_another_hash_at_the_same_compact_revision_is_corrupt() {
        let leader = own(1, 5, 10);
        let found = |peers: &[Peer]| find_corrupt_member(9, &leader, &leader, peers).map(|(id, _)| id);
        assert_eq!(found(&[peer(2, Some((1, 5, 10))), peer(3, None)]), None);
        assert_eq!(found(&[peer(2, Some((1, 5, 10))), peer(3, Some((7, 5, 10)))]), Some(3));
        // Hashes at different compact revisions cannot be compared.
        assert_eq!(found(&[peer(2, Some((7, 4, 10)))]), None);
        // A follower cannot have a higher revision or compact revision than its leader.
        assert_eq!(found(&[peer(2, Some((1, 5, 11)))]), Some(2));
        assert_eq!(found(&[peer(2, Some((1, 6, 10)))]), Some(2));
        assert_eq!(find_corrupt_member(9, &leader, &own(2, 5, 10), &[]).map(|(id, _)| id), Some(9));
        assert_eq!(find_corrupt_member(9, &leader, &own(2, 5, 11), &[]), None);
    }

    #[test]
    fn minority_is_corrupt_and_without_a_majority_all_members_are() {
        let leader = own(1, 5, 10);
        let compared = |peers: &[Peer]| compare(9, &leader, peers);
        let (same, other) = (Some((1, 5, 10)), Some((7, 5, 10)));
        assert_eq!(compared(&[peer(2, same), peer(3, same)]), HashComparison::AllEqual);
        assert_eq!(compared(&[peer(2, same), peer(3, None)]), HashComparison::Incomplete);
        assert_eq!(compared(&[peer(2, same), peer(3, Some((7, 4, 10)))]), HashComparison::Incomplete);
        assert_eq!(compared(&[peer(2, same), peer(3, other)]), HashComparison::Differ(vec![3]));
        assert_eq!(compared(&[peer(2, other), peer(3, other)]), HashComparison::Differ(vec![9]));
        assert_eq!(
            compared(&[peer(2, other), peer(3, Some((8, 5, 10)))]),
            HashComparison::Differ(vec![ALL_MEMBERS])
        );
        assert_eq!(compared(&[peer(2, other)]), HashComparison::Differ(vec![ALL_MEMBERS]));
    }

    #[test]
    fn wait_for_a_hash_grows_with_the_database() {
        let seconds = |size_bytes| hash_timeout(Duration::from_secs(7), size_bytes).as_secs();
        assert_eq!([1 << 20, 2 << 30, 20 << 30].map(seconds), [7, 27, 211]);
    }
}
