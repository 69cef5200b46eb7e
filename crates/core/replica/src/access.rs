//! Finds changes of users, roles and members that a leader has committed before its own sync. Followers acknowledge
//! such a change first, and the leader must not check requests against the state before it.

use prost::encoding::{DecodeContext, decode_key, skip_field};
use raft::{Entry, Index, Raft, Role};

/// The fields of `InternalRaftRequest` that enable or disable auth, or change a user or a role.
const AUTH_FIELDS: [u32; 11] = [1000, 1011, 1100, 1101, 1103, 1104, 1105, 1200, 1201, 1203, 1204];

#[derive(Default)]
pub(crate) struct AccessChanges {
    seen: Index,
}

impl AccessChanges {
    /// Returns the index of the last such change since the previous call.
    pub(crate) fn find(&mut self, raft: &Raft) -> Option<Index> {
        let seen = std::mem::replace(&mut self.seen, raft.committed());
        let after = seen.max(raft.persisted_index());
        if after >= raft.committed() || raft.soft_state().role != Role::Leader {
            return None;
        }
        raft.committed_after(after).filter(|entry| changes_access(entry)).last().map(|entry| entry.index)
    }
}

fn changes_access(entry: &Entry) -> bool {
    if entry.changes_members() {
        return true;
    }

    let mut data = &entry.data[..];
    while !data.is_empty() {
        let Ok((number, wire_type)) = decode_key(&mut data) else { return false };
        if skip_field(wire_type, number, &mut data, DecodeContext::default()).is_err() {
            return false;
        }
        if AUTH_FIELDS.contains(&number) {
            return true;
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use prost::Message;
    use proto::etcdserverpb::InternalRaftRequest;

    use super::*;

    #[test]
    fn revoked_role_changes_access_but_a_put_or_a_login_does_not() {
        let changes = |fill: fn(&mut InternalRaftRequest)| {
            let mut request = InternalRaftRequest { header: Some(Default::default()), ..Default::default() };
            fill(&mut request);
            changes_access(&Entry { data: request.encode_to_vec().into(), ..Entry::default() })
        };
        assert!(changes(|request| request.auth_user_revoke_role = Some(Default::default())));
        assert!(!changes(|request| request.put = Some(Default::default())));
        assert!(!changes(|request| request.authenticate = Some(Default::default())));
    }
}
