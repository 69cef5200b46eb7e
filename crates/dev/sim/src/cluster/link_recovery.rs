//! Checks that links are as good as new after the faults: all suspicion ends, and then no write is lost.

use bytes::Bytes;
use proto::etcdserverpb as pb;

use super::world::World;
use crate::workload;

/// Limit on the changes of the leader or the membership that may interrupt the check.
const CHANGES_MAX: usize = 3;

impl World {
    /// Returns false if the cluster has lost its quorum for good.
    pub fn check_links_recover(&mut self) -> Result<bool, String> {
        let trusts_links =
            |world: &World| !world.transport.has_suspicion(&world.remaining_members(), world.now_ms());
        if !self.converge("on trusting their links", trusts_links)? {
            return Ok(false);
        }

        let changes = |world: &World| (world.ledger.leader_count(), world.ledger.conf_changes());
        for _ in 0..=CHANGES_MAX {
            let before = changes(self);
            let writes = self.write_through_each_member();
            let are_committed = |world: &World| writes.iter().all(|write| world.ledger.is_committed(write));
            // A handover or a removal can lose a write on intact links, so the check then begins again.
            if !self.converge("on a write through each member", |world| {
                are_committed(world) || changes(world) != before
            })? {
                return Ok(false);
            }
            if are_committed(self) {
                self.summary.writes_after_recovery += writes.len() as u64;
                return Ok(true);
            }
        }
        Err("the leader or the membership keeps changing after the faults".into())
    }

    /// Proposes large requests that change nothing, and returns them.
    fn write_through_each_member(&mut self) -> Vec<Bytes> {
        let mut writes = Vec::new();
        for member in self.remaining_members() {
            let id = self.clients.id();
            let delete =
                pb::DeleteRangeRequest { key: vec![b'x'; node::LARGE_BYTES].into(), ..Default::default() };
            let write = workload::encode(id, |request| request.delete_range = Some(delete));
            self.trace(member, || format!("receives write {id}"));
            if let Some(process) = self.members.get_mut(&member).and_then(|m| m.process.as_mut()) {
                process.propose(id, write.clone());
            }
            writes.push(write);
        }
        writes
    }
}
