//! Runs the server's [`Detector`] in each member, as `engine/src/peer/failure_detector.rs` does.

use std::collections::BTreeMap;
use std::time::Duration;

use link::{Detector, Knock, Review, Suspicion, Watch};
use node::{Input, TURNS_PER_TICK};
use raft::{MemberId, Term};

use super::world::{TICK_MS, World};
use crate::Mutation;
use crate::process::ELECTION_TICKS;

const TURN_MS: u64 = TICK_MS / TURNS_PER_TICK as u64;
/// Most runs outlast it, but ten restarts of a proxy do not.
const FIRST_PAUSE: Duration = Duration::from_secs(15);

/// The failure detector of one process, with its timers.
pub(super) struct Lookout {
    detector: Detector,
    /// The time of the next call of [`Detector::watch`], or of the end of the knock.
    due_ms: u64,
    /// The leader whose host has not answered so far, and the time at which it was dialed.
    knock: Option<(u64, Knock, u64)>,
    /// The members whose ports are checked, each until a tick after it has last led.
    recent_leaders: BTreeMap<u64, u64>,
    elections: Vec<Election>,
}

/// An early election against `leader`, which has led in `term`.
struct Election {
    leader: u64,
    term: Term,
    suspicion: Suspicion,
    turn: u32,
    due_ms: u64,
}

impl Lookout {
    pub fn new(mutation: Option<Mutation>, now_ms: u64) -> Lookout {
        let tick = Duration::from_millis(TICK_MS);
        let first_pause =
            if mutation == Some(Mutation::FalseEvidenceTrusted) { Duration::ZERO } else { FIRST_PAUSE };
        Lookout {
            detector: Detector::new(tick, tick * ELECTION_TICKS, first_pause),
            due_ms: now_ms,
            knock: None,
            recent_leaders: BTreeMap::new(),
            elections: Vec::new(),
        }
    }
}

impl World {
    /// Restarts a proxy that carries all connections of a member. Its port refuses them meanwhile.
    pub fn restart_proxy(&mut self, id: u64, down_ms: u64) {
        self.trace(id, || format!("its proxy is down for {down_ms} ms"));
        self.network.refuse_until(id, self.now_ms() + down_ms);
        for other in self.running_members().into_iter().filter(|other| *other != id) {
            self.transport.break_streams(id, other);
            self.transport.break_streams(other, id);
        }
    }

    /// Runs the timers of the detectors in the members that are awake.
    pub fn detect_failures(&mut self) {
        let now_ms = self.now_ms();
        let mut lookouts = std::mem::take(&mut self.lookouts);
        for (&id, lookout) in &mut lookouts {
            let member = self.members.get(&id).filter(|member| member.paused_until_ms <= now_ms);
            let Some(process) = member.and_then(|member| member.process.as_ref()) else { continue };
            let soft = process.node().raft().soft_state();
            let leader = Some(soft.leader.0).filter(|leader| ![0, id].contains(leader));

            self.take_turns(id, lookout, soft.term);
            let found =
                self.check_ports(id, lookout, leader).or_else(|| self.watch_host(id, lookout, leader));
            if let Some((peer, suspicion)) = found {
                self.trace(id, || format!("has evidence against m{peer}: {:?}", suspicion.evidence));
                self.input(id, Input::PeerDown { peer: MemberId(peer), turn: 0 });
                if leader == Some(peer) {
                    let due_ms = now_ms + TURN_MS;
                    lookout.elections.push(Election {
                        leader: peer,
                        term: soft.term,
                        suspicion,
                        turn: 1,
                        due_ms,
                    });
                }
            }
        }
        self.lookouts = lookouts;
    }

    fn check_ports(&self, id: u64, lookout: &mut Lookout, leader: Option<u64>) -> Option<(u64, Suspicion)> {
        let now_ms = self.now_ms();
        let now = Duration::from_millis(now_ms);
        // The server checks a port only once for each end of the streams.
        let connected = leader.filter(|leader| self.transport.has_stream(id, *leader));
        lookout.recent_leaders.extend(connected.map(|leader| (leader, now_ms + TICK_MS)));
        lookout.recent_leaders.retain(|_, until_ms| now_ms <= *until_ms);

        let refuses = |peer: u64| {
            !self.is_apart(id, peer) && (!self.is_process_running(peer) || self.network.refuses(peer, now_ms))
        };
        let (peer, suspicion) =
            lookout.recent_leaders.keys().filter(|peer| refuses(**peer)).find_map(|&peer| {
                Some((peer, lookout.detector.judge_refusal(now, &self.transport.observe(id, peer, now)?)?))
            })?;
        lookout.recent_leaders.remove(&peer);
        Some((peer, suspicion))
    }

    fn watch_host(&self, id: u64, lookout: &mut Lookout, leader: Option<u64>) -> Option<(u64, Suspicion)> {
        let now_ms = self.now_ms();
        let now = Duration::from_millis(now_ms);
        let lateness = Duration::from_millis(now_ms.checked_sub(lookout.due_ms)?);
        let after = |time: Duration| now_ms + time.as_millis() as u64;
        lookout.due_ms = after(lookout.detector.patience());

        if let Some((peer, knock, dialed_ms)) = lookout.knock.take() {
            let elapsed = Duration::from_millis(now_ms - dialed_ms);
            let observation = self.transport.observe(id, peer, now)?;
            return Some((peer, lookout.detector.judge_silence(now, knock, elapsed, &observation)?));
        }

        let leader = leader?;
        match lookout.detector.watch(now, lateness, &self.transport.observe(id, leader, now)?) {
            Watch::Wait(time) => lookout.due_ms = after(time),
            // The streams of a process that has ended stay open only if its machine has lost power.
            Watch::Knock(knock) if self.is_apart(id, leader) || !self.is_process_running(leader) => {
                lookout.knock = Some((leader, knock, now_ms));
                lookout.due_ms = after(knock.timeout);
            }
            Watch::Knock(_) => {}
        }
        None
    }

    fn take_turns(&mut self, id: u64, lookout: &mut Lookout, term: Term) {
        let now_ms = self.now_ms();
        let now = Duration::from_millis(now_ms);
        lookout.elections.retain_mut(|election| {
            if now_ms < election.due_ms {
                return true;
            }

            let leader = self.transport.observe(id, election.leader, now).unwrap_or_default();
            let review =
                lookout.detector.review(now, &mut election.suspicion, term != election.term, &leader);
            if review == Review::Campaign {
                self.input(id, Input::PeerDown { peer: MemberId(election.leader), turn: election.turn });
            }
            election.turn += 1;
            election.due_ms = now_ms + TURN_MS;
            matches!(review, Review::Campaign | Review::Wait)
        });
    }

    fn is_apart(&self, one: u64, other: u64) -> bool {
        self.network.is_cut(one, other) || self.network.is_cut(other, one)
    }

    fn is_process_running(&self, id: u64) -> bool {
        self.members.get(&id).is_some_and(|member| member.process.is_some())
    }
}
