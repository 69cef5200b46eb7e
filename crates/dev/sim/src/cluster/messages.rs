//! Passes the output of members to the transport and the network, and delivers what arrives.

use node::Input;
use raft::{MemberId, Message, MessageKind};

use super::network::Envelope;
use super::transport::Transport;
use super::wire::{Env, FAULT_MS_MAX};
use super::world::World;
use crate::process::Outgoing;

/// Time after which a snapshot that did not arrive is reported to its sender.
const TRANSFER_MS: u64 = 2000;

/// A snapshot in flight.
pub(super) struct Transfer {
    from: u64,
    to: u64,
    until_ms: u64,
}

impl World {
    /// Lets the transport work, and reports the losses that it has noticed to the senders.
    fn with_transport(&mut self, work: impl FnOnce(&mut Transport, &mut Env<'_>)) {
        let now_ms = self.now_ms();
        let mut env = Env { network: &mut self.network, rng: &mut self.rng, now_ms, losses: Vec::new() };
        work(&mut self.transport, &mut env);
        for (from, to) in env.losses {
            self.input(from, Input::Unreachable { peer: MemberId(to) });
        }
    }

    pub fn input(&mut self, id: u64, input: Input) {
        if let Some(process) = self.members.get_mut(&id).and_then(|member| member.process.as_mut()) {
            process.input(input);
        }
    }

    pub fn step_transport(&mut self) {
        self.with_transport(Transport::step);
    }

    pub fn inject_stream_fault(&mut self) {
        if let Some(line) = self.transport.inject_fault(self.now_ms(), &mut self.rng) {
            self.summary.stream_faults += 1;
            self.trace(0, || line);
        }
    }

    /// Ends the connections of a process. Its peers sometimes notice that late, as after a power loss.
    pub fn close_connections(&mut self, id: u64) {
        let is_silent = self.faults_enabled && self.rng.once_in(8);
        let delay_ms = if is_silent { self.rng.below(FAULT_MS_MAX) } else { 0 };
        self.transport.end(id, self.now_ms() + delay_ms);
    }

    /// Reports the snapshots that did not arrive to their senders.
    pub fn expire_transfers(&mut self) {
        let now_ms = self.now_ms();
        self.transfers.retain(|transfer| {
            if transfer.until_ms > now_ms {
                return true;
            }
            if let Some(process) = self.members.get_mut(&transfer.from).and_then(|m| m.process.as_mut()) {
                process.input(Input::SnapshotSent { peer: MemberId(transfer.to), ok: false });
            }
            false
        });
    }

    pub fn send(&mut self, from: u64, outgoing: Outgoing) {
        let now_ms = self.now_ms();
        match outgoing {
            Outgoing::Message(message) => self.with_transport(|transport, env| transport.send(message, env)),
            Outgoing::Snapshot(message, db) => {
                let to = message.to.0;
                let index = message.snapshot.as_ref().map(|snapshot| snapshot.index).unwrap_or_default();
                self.trace(from, || format!("sends m{to} a snapshot at {index}"));
                self.transfers.push(Transfer { from, to, until_ms: now_ms + TRANSFER_MS });
                self.network.send(message, Some(db), now_ms, &mut self.rng);
            }
            Outgoing::LinkCheck(to) => {
                if let Some(loses_large) = self.transport.check_link(from, to, &self.network) {
                    self.input(from, Input::LinkChecked { peer: MemberId(to), loses_large });
                }
            }
            Outgoing::Received { from: sender, ok } => {
                let is_received = |t: &Transfer| (t.from, t.to) == (sender, from);
                let Some(at) = self.transfers.iter().position(is_received) else { return };
                if self.network.is_cut(from, sender) {
                    return;
                }
                self.transfers.remove(at);
                self.input(sender, Input::SnapshotSent { peer: MemberId(from), ok });
            }
        }
    }

    /// Delivers a message that is due.
    pub fn deliver(&mut self) {
        let Some(envelope) = self.network.take(self.now_ms(), &mut self.rng) else { return };
        let Envelope { message, db, .. } = envelope;
        let from = message.from.0;
        let to = message.to.0;
        if self.network.is_cut(from, to) {
            return;
        }
        let Some(process) = self.members.get_mut(&to).and_then(|member| member.process.as_mut()) else {
            return;
        };
        if process.store().members().removed.contains(&from) {
            return;
        }
        let is_heartbeat = matches!(message.kind, MessageKind::Heartbeat | MessageKind::HeartbeatResp);
        let line = (self.traced && !is_heartbeat).then(|| describe(&message));
        match db {
            Some(db) => process.receive_snapshot(message, db),
            None => process.input(Input::Message(message)),
        }
        if let Some(line) = line {
            self.trace(to, || line);
        }
    }
}

fn describe(message: &Message) -> String {
    let Message { from, kind, term, index, log_term, commit, .. } = message;
    let entries = message.entries.len();
    let rejected = if message.reject { " rejected" } else { "" };
    format!(
        "<- m{} {kind:?} term {term} index {index}/{log_term} entries {entries} commit {commit}{rejected}",
        from.0
    )
}
