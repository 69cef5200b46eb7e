//! Defragmentation and the alarm NOSPACE.

use std::time::Duration;

use backend::DefragmentError;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::alarm_request::AlarmAction;
use replica::{ControlJob, OwnAlarm};
use store::Store;

use super::{AuthInfo, Engine, Field};
use crate::status::{self, Status};
use crate::thread::jobs;

fn quota_user() -> AuthInfo {
    AuthInfo { user: store::alarm::QUOTA_USER.to_owned(), revision: 0 }
}

impl Engine {
    /// Defragments the database, and waits for the last step. Writes continue in the meantime.
    pub async fn defragment(&self) -> Result<Result<(), DefragmentError>, Status> {
        self.apply.push(jobs::Apply::Step(ControlJob::Defragment.into())).map_err(|_| status::STOPPED)?;
        let ended =
            |store: &mut Store| (!store.is_defragmenting()).then(|| store.backend().defragment_error());
        loop {
            if let Some(error) = self.with_store(ended).await? {
                return Ok(error.map_or(Ok(()), Err));
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }

    /// Visits all keys on a background thread. Returns `None` if the member stops.
    pub async fn space_use(&self) -> Option<load::SpaceUse> {
        let store = self.store.clone();
        self.background().run(move || store.kv().usage(store.size_bytes(), store.size_in_use_bytes())).await
    }

    /// Proposes a NOSPACE alarm for this member. A failure is only logged, because the next write tries again.
    pub async fn raise_nospace(&self) {
        let (action, alarm) = (AlarmAction::Activate.into(), pb::AlarmType::Nospace.into());
        let (request, is_new) =
            (pb::AlarmRequest { member_id: self.id, action, alarm }, !self.store.owns_nospace());
        if let Err(status) = Box::pin(self.propose(&quota_user(), Field::Alarm, &request)).await {
            logging::warning!("failed to raise alarm", "error" = status.message.as_ref());
        } else if is_new && self.store.owns_nospace() {
            self.nospace_raised.notify_one();
        }
    }

    /// Waits until this member has raised its alarm. Only one task may wait.
    pub async fn wait_nospace_raised(&self) {
        self.nospace_raised.notified().await;
    }

    /// Clears the alarm of any member, unless an operator has raised it again. Fails if this member does not lead.
    pub async fn clear_nospace(&self, alarm: OwnAlarm) -> Result<(), Status> {
        let (request, precondition) = alarm.clear_request(self.leadership.soft_state().term);
        self.propose_as_leader(precondition, &(), &quota_user(), Field::Alarm, &request).await.map(drop)
    }
}
