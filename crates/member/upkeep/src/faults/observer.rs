//! Finds faults in values that the engine keeps anyway. Periods are counted in observations, so that a member whose own
//! process was paused does not blame its peers.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use engine::Engine;
use engine::stats::fault_cause::Cause;
use raft::{Index, MemberId};

use super::{Fault, INTERVAL};

/// Observations without a byte after which a peer is silent. An idle stream carries a keep-alive every 1.7 s.
const SILENT_ROUNDS: u32 = 7;
/// Observations for which a slow probe counts. A lossy link lets some probes pass.
const LOSSY_ROUNDS: u32 = 16;
/// A follower lags if it lacks an entry that was committed this many observations ago.
const LAG_ROUNDS: usize = 6;
/// Time for which lost appends are reported. A former leader sends none, so it cannot observe their recovery.
const LOST_APPENDS_PERIOD: Duration = Duration::from_secs(60);
/// Time for which a snapshot without room is reported. The leader repeats it sooner.
const NO_ROOM_PERIOD: Duration = Duration::from_secs(30);

#[derive(Default)]
struct Link {
    received_bytes: u64,
    silent_rounds: u32,
    lossy_rounds_left: u32,
}

impl Link {
    fn observe(&mut self, received_bytes: u64, is_probe_slow: bool) -> Option<Cause> {
        let is_silent = received_bytes == self.received_bytes;
        self.received_bytes = received_bytes;
        self.silent_rounds = if is_silent { self.silent_rounds.saturating_add(1) } else { 0 };
        self.lossy_rounds_left =
            if is_probe_slow { LOSSY_ROUNDS } else { self.lossy_rounds_left.saturating_sub(1) };

        if self.silent_rounds >= SILENT_ROUNDS {
            Some(Cause::SilentPeer)
        } else if self.lossy_rounds_left > 0 {
            Some(Cause::LossyLink)
        } else {
            None
        }
    }
}

#[derive(Default)]
pub(super) struct Observer {
    peers: BTreeMap<MemberId, Cause>,
    links: BTreeMap<u64, Link>,
    /// The commit index at the last observations as the leader, oldest first.
    commits: VecDeque<Index>,
}

impl Observer {
    pub(super) async fn observe_peers(&mut self, engine: &Engine) {
        let mut peers = self.lagging_peers(engine).await;
        // A bad link explains the lag, and replaces it.
        peers.extend(self.bad_links(engine));
        self.peers = peers;
    }

    pub(super) fn faults(&self, engine: &Engine) -> BTreeSet<Fault> {
        let unfit = *engine.stats().unfit_snapshot.lock();
        let no_room = unfit
            .filter(|(index, at)| engine.store().applied_index() < index.0 && at.elapsed() < NO_ROOM_PERIOD)
            .map(|_| Cause::NoRoom);
        let sick = engine.leadership().sickness().map(|sickness| match Cause::from(sickness.ailment) {
            Cause::MissingEntries => no_room.unwrap_or(Cause::MissingEntries),
            cause => cause,
        });

        let lost_at = *engine.stats().appends_lost_at.lock();
        let lost = lost_at.filter(|at| at.elapsed() < LOST_APPENDS_PERIOD).map(|_| Cause::LostAppends);
        let leader = engine.leadership().soft_state().leader;
        let own = [sick, no_room, lost, engine.stats().disk_fault(engine.config().election_ms)]
            .into_iter()
            .flatten()
            .map(|cause| Fault {
                cause,
                peer: (cause == Cause::MissingEntries && !leader.is_none()).then_some(leader),
                is_sick: sick == Some(cause),
            });

        let wrong_mtu = engine.peers().with_small_segments().into_iter().map(|id| (id, Cause::WrongMtu));
        let of_peers = self.peers.iter().map(|(&id, &cause)| (id, cause)).chain(wrong_mtu);
        own.chain(of_peers.map(|(id, cause)| Fault { cause, peer: Some(id), is_sick: false })).collect()
    }

    fn bad_links(&mut self, engine: &Engine) -> Vec<(MemberId, Cause)> {
        let members = engine.store().members();
        let probe_max = Duration::from_millis(engine.config().election_ms / 2).max(INTERVAL);
        self.links.retain(|id, _| members.list.contains_key(id));
        let peers = members.list.keys().filter_map(|id| engine.peers().get(MemberId(*id)));
        let bad = peers.filter_map(|peer| {
            let is_probe_slow = peer.last_probe() > probe_max;
            let link = self.links.entry(peer.id.0).or_default();
            let cause = link.observe(peer.received_bytes.get(), is_probe_slow);
            Some((peer.id, peer.tls_failure().map(|_| Cause::PeerTls).or(cause)?))
        });
        bad.collect()
    }

    async fn lagging_peers(&mut self, engine: &Engine) -> BTreeMap<MemberId, Cause> {
        if self.links.is_empty() || !engine.leadership().is_leader() {
            self.commits.clear();
            return BTreeMap::new();
        }
        let Ok(Ok(status)) = tokio::time::timeout(INTERVAL, engine.node_status()).await else {
            return BTreeMap::new();
        };

        self.commits.push_back(status.committed);
        let due = if self.commits.len() > LAG_ROUNDS { self.commits.pop_front() } else { None };
        let lagging = status.peers.iter().filter(|peer| peer.id != status.id && Some(peer.matched) < due);
        lagging.map(|peer| (peer.id, Cause::LaggingPeer)).collect()
    }
}
