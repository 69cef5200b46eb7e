//! Explains the alarms that are raised.
use std::collections::BTreeSet;

use proto::etcdserverpb::AlarmType;
use usage::health::DataState;

use super::damage::LAST_REPAIR;
use super::remedy::{Remedy, offer};
use super::{Critical, Finding, finding, responding, space};
use crate::collect::{MemberResponses, Report};
use crate::members;
use crate::text::alarm_name;

const FULL: &str = "the database has reached its quota, and the cluster refuses writes";

pub(super) fn find(report: &Report) -> Vec<Finding> {
    let statuses = responding(report).map(|(_, responses)| &responses.status);
    let name_of = |id| Some(report.members.iter().find(|member| member.member.id == id)?.name.clone());
    let disarm = || offer(report, [Remedy::DisarmAlarm]);

    let raised = members::alarms(statuses, name_of).into_iter().map(|(alarm, names)| {
        let (effect, advice) = match AlarmType::try_from(alarm) {
            Ok(AlarmType::Corrupt) if is_repair_confirmed(report) => (
                "a member has repaired its database and all have the same data, but the alarm still blocks writes",
                format!("{} No member needs to be replaced.", disarm()),
            ),
            Ok(AlarmType::Corrupt) if have_equal_data(report) => (
                "it blocks writes, although all voters have the same keys now",
                format!("{} If it returns, read the log of the leader.", disarm()),
            ),
            Ok(AlarmType::Corrupt) => (
                "the data of members has differed, and the alarm may name an intact one",
                "Remove no member yet. Start all members, and follow the findings about their data. \
                 `etcdctl endpoint hashkv --cluster --explain` shows what differs. Once all have the same data, \
                 `etcdctl diagnostic` without --skip-hash says how to clear the alarm."
                    .to_owned(),
            ),
            Ok(AlarmType::Nospace) if space::has_room(report) => (
                FULL,
                format!(
                    "{} No member that responds is near its quota now. If the alarm returns, raise --quota-backend-bytes of \
                     the member that it names.",
                    disarm()
                ),
            ),
            Ok(AlarmType::Nospace) => (FULL, space::advice_for_database(report)),
            _ => ("see the log of the member", format!("Resolve its cause first. {}", disarm())),
        };

        let names = Vec::from_iter(names).join(", ");
        finding(Critical, format!("Alarm {} of {names}: {effect}.", alarm_name(alarm)), advice)
    });
    raised.collect()
}

/// Returns whether a quorum has confirmed a repair. That may have been long ago, so the data must also be equal now.
fn is_repair_confirmed(report: &Report) -> bool {
    let is_confirmed = |responses: &MemberResponses| {
        has_repaired(responses) && responses.health().data.state == DataState::Intact
    };
    responding(report).any(|(_, responses)| is_confirmed(responses)) && have_equal_data(report)
}

fn has_repaired(responses: &MemberResponses) -> bool {
    responses.metrics.as_ref().is_ok_and(|metrics| metrics.sum(LAST_REPAIR) > Some(0.0))
}

/// Returns whether all members respond without known damage, and all voters have the same revision and hash.
fn have_equal_data(report: &Report) -> bool {
    let mut states = BTreeSet::new();
    let has_go_member = responding(report).any(|(_, responses)| responses.details.is_null());

    for member in &report.members {
        let Ok(responses) = &member.responses else { return false };
        // A Balsa member also compares leases and users, which the hash leaves out. It cannot do that with Go members.
        match responses.health().data.state {
            DataState::Intact => {}
            DataState::Unknown if has_go_member && !has_repaired(responses) => {}
            _ => return false,
        }

        if !responses.status.is_learner {
            let Some(Ok(hash)) = &responses.hash else { return false };
            let revision = responses.status.header.unwrap_or_default().revision;
            states.insert((revision, hash.compact_revision, hash.hash));
        }
    }
    states.len() == 1 && report.list_error.is_none()
}
