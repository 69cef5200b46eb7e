//! The log of the restored member.

use std::path::Path;
use std::sync::Arc;

use disk::OsDisk;
use raft::{ConfState, Index, MemberId, Snapshot, Term};
use store::{Member, Members, v2};
use wal::{SnapshotRecord, Wal};

use crate::Error;

/// Creates a log in `dir` whose entries add the members, and a snapshot in `snap` after these entries.
pub fn create(
    options: &crate::Options,
    members: &[Member],
    metadata: &[u8],
    dir: &Path,
    snap: &Path,
) -> Result<(), Error> {
    let mut wal = Wal::create(Arc::new(OsDisk), dir, metadata, wal::Options::default())?;
    let voters: Vec<MemberId> = members.iter().map(|member| MemberId(member.id)).collect();
    replica::bootstrap::seed(&mut wal, members, voters[0])?;

    let list = members.iter().map(|member| (member.id, member.clone())).collect();
    let snapshot = Snapshot {
        index: Index(voters.len() as u64),
        term: Term(1),
        conf_state: ConfState { voters, ..ConfState::default() },
        data: v2::encode(&Members { list, removed: options.removed().collect(), ..Members::default() }),
    };
    wal::snap::save(&OsDisk, snap, &snapshot)?;
    wal.save_snapshot(&SnapshotRecord::from_snapshot(&snapshot))?;
    Ok(wal.close()?)
}
