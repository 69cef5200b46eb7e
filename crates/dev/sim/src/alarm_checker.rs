//! Checks in the committed log that only an operator clears the NOSPACE alarm of an operator.

use std::collections::BTreeSet;

use proto::etcdserverpb::InternalRaftRequest;
use proto::etcdserverpb::alarm_request::AlarmAction;
use store::alarm::QUOTA_USER;

#[derive(Default)]
pub(crate) struct AlarmChecker {
    /// Members whose alarm an operator has raised.
    held: BTreeSet<u64>,
}

impl AlarmChecker {
    pub fn record(&mut self, request: &InternalRaftRequest) -> Result<(), String> {
        let Some(alarm) = &request.alarm else { return Ok(()) };
        let id = alarm.member_id;
        let is_operator = request.header.as_ref().is_none_or(|header| header.username != QUOTA_USER);
        if alarm.action() == AlarmAction::Activate && is_operator {
            self.held.insert(id);
        } else if alarm.action() == AlarmAction::Deactivate && self.held.remove(&id) && !is_operator {
            return Err(format!("an alarm that an operator has raised for member {id} is cleared"));
        }
        Ok(())
    }
}
