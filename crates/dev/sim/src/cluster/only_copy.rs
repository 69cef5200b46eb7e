//! A member meets a leader of another history, as after the other disks were reverted, and then loses power.
//!
//! The ledger knows only one history, so this is tried on a copy of the member's disk, and the leaders are imitated.

use disk::MemDisk;
use node::{Config, Input, Node};
use raft::{Entry, Index, MemberId, Message, MessageKind, Term};
use replica::{Consensus, Database, Finding, StartedMember, Work};

use crate::boot::{self, BootError, Identity};
use crate::rng::Rng;

/// Enough ticks for the member to conclude that the leader has another history.
const TICKS: u32 = 30;

/// The consensus stage of a member with its markers.
struct Follower {
    consensus: Consensus,
    database: Database,
    contradiction: Option<Finding>,
}

/// Checks that the member refuses snapshots until a leader continues its log.
///
/// Returns false without checking if the member knows no other voter, or has committed no entry after the first term.
pub(super) fn run_trial(disk: MemDisk, identity: Identity, rng: &mut Rng) -> Result<bool, BootError> {
    let mut follower = Follower::start(&disk, identity, rng)?;
    let Some(mut append) = follower.next_append(identity) else { return Ok(false) };
    append.log_term = append.term;
    for _ in 0..TICKS {
        follower.step(Input::Message(heartbeat(&append, Index(0))))?;
        follower.step(Input::Message(append.clone()))?;
        follower.step(Input::Tick)?;
    }
    if follower.contradiction != Some(Finding::OtherHistory) {
        return Err(format!("another history leads to {:?}", follower.contradiction).into());
    }

    let mut follower = Follower::start(&disk.crash(rng.next()), identity, rng)?;
    let append = follower.next_append(identity).ok_or("the log has changed")?;
    let leader = append.from.0;
    follower.step(Input::Message(heartbeat(&append, append.index)))?;
    if follower.database.data_status().admit_snapshot(leader) != Err(Finding::OnlyCopy) {
        return Err("after a restart, a snapshot may overwrite the only copy of some writes".into());
    }

    follower.step(Input::Message(append))?;
    if follower.database.stored_findings()?.contains(&Finding::OnlyCopy) {
        return Err("the conflict outlasts its cause".into());
    }
    Ok(true)
}

fn heartbeat(append: &Message, commit: Index) -> Message {
    let Message { from, to, term, .. } = *append;
    Message { kind: MessageKind::Heartbeat, from, to, term, commit, ..Message::default() }
}

impl Follower {
    fn start(disk: &MemDisk, identity: Identity, rng: &mut Rng) -> Result<Follower, BootError> {
        let StartedMember { mut restored, .. } = boot::boot(disk, identity, false, rng, None)?;
        // Nothing applies entries here.
        restored.hard_state.commit = restored.applied;
        restored.entries.retain(|entry| entry.index <= restored.applied);

        let node = Node::new(Config::new(MemberId(identity.member), 1), restored)
            .map_err(|error| error.to_string())?;
        let database = boot::database(disk);
        let consensus = Consensus::new(node, database.load_status()?.log_status);
        Ok(Follower { consensus, database, contradiction: None })
    }

    /// Returns an append with which a new leader continues the log, and commits its first entry.
    fn next_append(&self, identity: Identity) -> Option<Message> {
        let raft = self.consensus.node().raft();
        let own = MemberId(identity.member);
        let from = raft.conf_state().voters.into_iter().find(|voter| *voter != own)?;
        let index = raft.committed();
        let log_term = raft.term_at(index).filter(|term| *term > Term(1))?;
        let term = Term(raft.soft_state().term.0 + 1);
        let entries = vec![Entry { term, index: index.next(), ..Entry::default() }];
        let kind = MessageKind::App;
        Some(Message {
            kind,
            from,
            to: own,
            term,
            index,
            log_term,
            entries,
            commit: index.next(),
            ..Message::default()
        })
    }

    fn step(&mut self, input: Input) -> Result<(), BootError> {
        self.consensus.step(input);
        self.consensus.take_output();
        while let Some(work) = self.consensus.next_work() {
            match work {
                Work::OnlyCopy(has_only_copy) => {
                    self.database.update_log_status(|log_status| log_status.has_only_copy = has_only_copy)?;
                }
                Work::Contradicted(finding) => self.contradiction = Some(finding),
                _ => {}
            }
        }
        Ok(())
    }
}
