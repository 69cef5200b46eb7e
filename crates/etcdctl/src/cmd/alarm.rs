//! `etcdctl alarm`
use proto::etcdserverpb::alarm_request::AlarmAction;
use proto::etcdserverpb::{AlarmRequest, AlarmResponse};

use crate::call::Call;
use crate::command::{Command, DEFAULTS};
use crate::failure::Failure;
use crate::help;
use crate::print::Output;

pub static COMMAND: Command = Command {
    usage: "alarm",
    group: help::MAINTENANCE,
    about: "List or clear alarms",
    subcommands: &[&DISARM, &LIST],
    ..DEFAULTS
};

static DISARM: Command = Command {
    usage: "disarm",
    about: "Clear all alarms",
    run: Some(|call| Box::pin(disarm(call))),
    ..DEFAULTS
};

static LIST: Command =
    Command { usage: "list", about: "List all alarms", run: Some(|call| Box::pin(list(call))), ..DEFAULTS };

async fn disarm(mut call: Call) -> Result<(), Failure> {
    if !call.args.is_empty() {
        return Err(Failure::args("alarm disarm command accepts no arguments"));
    }

    let session = call.session().await?;
    let active = session.client.alarm(AlarmRequest::default()).await?;
    // The result combines several responses, so it has no header.
    let mut cleared = AlarmResponse::default();
    for alarm in active.alarms {
        let action = AlarmAction::Deactivate.into();
        let request = AlarmRequest { action, member_id: alarm.member_id, alarm: alarm.alarm };
        cleared.alarms.extend(session.client.alarm(request).await?.alarms);
    }

    session.show(&Output::Alarms(&cleared))
}

async fn list(mut call: Call) -> Result<(), Failure> {
    if !call.args.is_empty() {
        return Err(Failure::args("alarm list command accepts no arguments"));
    }
    let session = call.session().await?;
    let response = session.client.alarm(AlarmRequest::default()).await?;
    session.show(&Output::Alarms(&response))
}
