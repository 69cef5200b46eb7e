//! Alarm requests.

use std::sync::Arc;
use std::sync::atomic::Ordering::Release;

use proto::etcdserverpb as pb;
use proto::etcdserverpb::alarm_request::AlarmAction;

use crate::alarm::QUOTA_USER;
use crate::{Outcome, Response, Store};

impl Store {
    /// Records that this member has raised its NOSPACE alarm itself, rather than an operator. The claim holds only if
    /// `member` is this member and has that alarm.
    pub fn claim_nospace(&mut self, member: u64) {
        let owns = self.has_nospace(member) && member == self.options.member_id;
        self.shared.owns_nospace.store(owns, Release);
    }

    pub(crate) fn has_nospace(&self, member: u64) -> bool {
        self.alarms.list(pb::AlarmType::Nospace.into()).iter().any(|alarm| alarm.member_id == member)
    }

    pub(super) fn alarm(&mut self, r: &pb::AlarmRequest, user: &str, outcome: &mut Outcome) -> Response {
        let member = pb::AlarmMember { member_id: r.member_id, alarm: r.alarm };
        let is_none = r.alarm == i32::from(pb::AlarmType::None);
        let alarms = match AlarmAction::try_from(r.action) {
            Ok(AlarmAction::Get) => self.alarms.list(r.alarm),
            Ok(AlarmAction::Activate) if !is_none => {
                outcome.alarms_changed = Arc::make_mut(&mut self.alarms).raise(&member, &mut self.backend);
                vec![member]
            }
            Ok(AlarmAction::Deactivate) => {
                outcome.alarms_changed = Arc::make_mut(&mut self.alarms).clear(&member, &mut self.backend);
                if outcome.alarms_changed { vec![member] } else { Vec::new() }
            }
            _ => Vec::new(),
        };

        if r.alarm() == pb::AlarmType::Nospace && r.member_id == self.options.member_id {
            self.update_nospace_owner(r.action(), user, outcome);
        }
        if outcome.alarms_changed {
            self.publish_alarms();
        }
        Response::Alarm(pb::AlarmResponse { header: self.header(), alarms })
    }

    /// Tracks whether this member or an operator is responsible for the NOSPACE alarm of this member.
    fn update_nospace_owner(&self, action: AlarmAction, user: &str, outcome: &Outcome) {
        let owns = &self.shared.owns_nospace;
        match action {
            AlarmAction::Activate if user != QUOTA_USER => owns.store(false, Release),
            AlarmAction::Activate if outcome.alarms_changed => owns.store(true, Release),
            AlarmAction::Deactivate => owns.store(false, Release),
            AlarmAction::Activate | AlarmAction::Get => {}
        }
    }
}
