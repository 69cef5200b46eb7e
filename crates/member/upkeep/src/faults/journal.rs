//! Logs faults while they last, and their end.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use engine::Engine;
use logging as log;

use super::Fault;

/// Minimum time between two warnings of the same fault, even if it comes and goes.
const REPEAT: Duration = Duration::from_secs(30);

#[derive(Default)]
pub(super) struct Journal {
    warned_at: BTreeMap<Fault, Instant>,
    /// Faults that were logged, and whose end was not.
    open: BTreeSet<Fault>,
}

impl Journal {
    pub(super) fn write(&mut self, engine: &Engine, faults: &BTreeSet<Fault>, now: Instant) {
        let peer = |fault: &Fault| fault.peer.map(|id| id.to_string()).unwrap_or_default();
        let serves = !faults.iter().any(|fault| fault.is_sick);

        self.open.retain(|fault| {
            // A fault that has turned into another of the same member or link is not over.
            let lasts =
                if fault.is_sick { !serves } else { faults.iter().any(|other| other.peer == fault.peer) };
            if !lasts {
                log::info!(
                    if fault.is_sick { "member serves again" } else { "fault is no longer observed" },
                    "local-member-id" = golang::hex(engine.id()),
                    "remote-peer-id" = peer(fault),
                    "cause" = fault.cause.name()
                );
            }
            lasts
        });

        self.warned_at.retain(|_, at| now - *at < REPEAT);
        for fault in faults {
            if self.warned_at.contains_key(fault) {
                continue;
            }
            self.warned_at.insert(*fault, now);
            self.open.insert(*fault);
            let effect = if fault.is_sick { "member cannot serve" } else { "observed a fault" };
            log::warning!(
                format!("{effect}: {}", fault.cause.problem()),
                "local-member-id" = golang::hex(engine.id()),
                "remote-peer-id" = peer(fault),
                "cause" = fault.cause.name(),
                "sync-running" = engine.stats().wal_syncs.running().unwrap_or_default(),
                "advice" = fault.advice(engine)
            );
        }
    }
}
