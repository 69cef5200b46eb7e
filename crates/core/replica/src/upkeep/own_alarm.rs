//! The proof that a NOSPACE alarm is a member's own, and not an operator's.
//!
//! The database does not record who has raised an alarm. A member knows it at some index, and that knowledge holds at
//! another index only if all entries in between are at hand, and none of them is an operator's alarm.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use disk::{Disk, Open};
use node::{Precondition, ReadSet};
use prost::Message;
use proto::etcdserverpb::alarm_request::AlarmAction;
use proto::etcdserverpb::{AlarmRequest, AlarmType, RequestHeader};
use raft::{Entry, Index, Term};
use store::alarm::QUOTA_USER;
use store::{Store, StoreReader};

use crate::data::database::FILE_PERMISSIONS;
use crate::{InjectedMutation, Mutation};

/// A NOSPACE alarm that only its member has raised.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct OwnAlarm {
    /// Id of the member.
    pub member: u64,
    /// Index up to which that is known.
    pub index: Index,
}

impl OwnAlarm {
    /// Returns the alarm of the member that `store` belongs to.
    pub fn of(store: &StoreReader, member: u64) -> Option<OwnAlarm> {
        // The index is read first, so that an entry that is applied meanwhile counts as a later one.
        let index = Index(store.applied_index());
        store.owns_nospace().then_some(OwnAlarm { member, index })
    }

    /// Returns the request with which the leader of `term` clears the alarm, and the condition for appending it.
    pub fn clear_request(self, term: Term) -> (AlarmRequest, Precondition) {
        let action = AlarmAction::Deactivate.into();
        let alarm = AlarmType::Nospace.into();
        let request = AlarmRequest { action, member_id: self.member, alarm };
        (request, Precondition { term, read_set: Some(Arc::new(self)) })
    }

    fn holds_at(self, index: Index, log: &[Entry]) -> bool {
        let low = self.index.min(index);
        let high = self.index.max(index);
        let between = log.iter().filter(|entry| low < entry.index && entry.index <= high);
        between.filter(|entry| !self.conflicts_with(entry)).count() as u64 == high.0 - low.0
    }
}

/// The fields of `InternalRaftRequest` about alarms. Decoding skips the others, which can be large.
#[derive(Message)]
struct AlarmFields {
    #[prost(message, optional, tag = "10")]
    alarm: Option<AlarmRequest>,
    #[prost(message, optional, tag = "100")]
    header: Option<RequestHeader>,
}

impl ReadSet for OwnAlarm {
    fn applied(&self) -> Index {
        self.index
    }

    fn conflicts_with(&self, entry: &Entry) -> bool {
        let Ok(AlarmFields { alarm, header }) = AlarmFields::decode(&entry.data[..]) else { return true };
        let request =
            alarm.filter(|request| (request.member_id, request.alarm()) == (self.member, AlarmType::Nospace));
        request.is_some_and(|request| match request.action() {
            AlarmAction::Get => false,
            AlarmAction::Activate => header.is_none_or(|header| header.username != QUOTA_USER),
            AlarmAction::Deactivate => true,
        })
    }
}

/// The file that keeps an [`OwnAlarm`] for the next start. If it is missing or outdated, the alarm stays.
#[derive(Clone)]
pub struct OwnAlarmFile {
    disk: Arc<dyn Disk>,
    path: PathBuf,
}

impl OwnAlarmFile {
    /// Describes the file in the directory `member`. Does not access the disk.
    pub fn new(disk: Arc<dyn Disk>, dir: PathBuf) -> OwnAlarmFile {
        OwnAlarmFile { disk, path: dir.join("nospace.quota") }
    }

    /// Writes the file durably, or removes it.
    pub fn save(&self, alarm: Option<OwnAlarm>) -> io::Result<()> {
        let exists = self.disk.exists(&self.path);
        let Some(OwnAlarm { member, index }) = alarm else {
            return if exists { self.disk.remove(&self.path) } else { Ok(()) };
        };
        let file = self.disk.open(&self.path, Open::create(FILE_PERMISSIONS))?;
        file.write_at([member, index.0].map(u64::to_be_bytes).as_flattened(), 0)?;
        file.sync()?;
        if exists { Ok(()) } else { self.disk.sync_dir(disk::parent(&self.path)) }
    }

    fn load(&self) -> io::Result<OwnAlarm> {
        let mut numbers = [[0; 8]; 2];
        self.disk.open(&self.path, Open::read())?.read_exact_at(numbers.as_flattened_mut(), 0)?;
        let [member, index] = numbers.map(u64::from_be_bytes);
        Ok(OwnAlarm { member, index: Index(index) })
    }

    /// Tells a store that was just opened that its alarm is its own, if the file and the log prove that.
    pub(crate) fn recover(&self, store: &mut Store, log: &[Entry], mutation: InjectedMutation) {
        let Ok(alarm) = self.load() else { return };
        if alarm.holds_at(Index(store.consistent_index()), log)
            || mutation.is(Mutation::OutdatedOriginTrusted)
        {
            store.claim_nospace(alarm.member);
        }
    }
}

#[cfg(test)]
mod tests {
    use proto::etcdserverpb::InternalRaftRequest;

    use super::*;

    #[test]
    fn proof_ends_at_an_alarm_of_an_operator_and_at_a_gap_in_the_log() {
        let log = [(5, 1, QUOTA_USER), (6, 2, "root"), (7, 1, "root")].map(|(index, member_id, user)| {
            let (action, alarm) = (AlarmAction::Activate.into(), AlarmType::Nospace.into());
            let request = InternalRaftRequest {
                header: Some(RequestHeader { username: user.into(), ..Default::default() }),
                alarm: Some(AlarmRequest { action, member_id, alarm }),
                ..Default::default()
            };
            Entry { index: Index(index), data: request.encode_to_vec().into(), ..Entry::default() }
        });
        let holds = |known, at| OwnAlarm { member: 1, index: Index(known) }.holds_at(Index(at), &log);
        assert!(holds(4, 6) && holds(6, 4) && holds(2, 2));
        assert!(!holds(4, 7) && !holds(3, 6) && !holds(7, 8));
    }
}
