//! `etcdctl downgrade`
use proto::etcdserverpb::DowngradeRequest;
use proto::etcdserverpb::downgrade_request::DowngradeAction;

use crate::call::Call;
use crate::command::{Command, DEFAULTS};
use crate::failure::Failure;
use crate::help;
use crate::print::Output;

pub static COMMAND: Command = Command {
    usage: "downgrade <TARGET_VERSION>",
    group: help::MAINTENANCE,
    about: "Manage a downgrade of the cluster, for a rollback to older binaries",
    subcommands: &[&CANCEL, &ENABLE, &VALIDATE],
    ..DEFAULTS
};

static VALIDATE: Command = Command {
    usage: "validate <TARGET_VERSION>",
    about: "Check whether a downgrade is possible",
    run: Some(|call| Box::pin(downgrade(call, DowngradeAction::Validate, "validate"))),
    ..DEFAULTS
};

static ENABLE: Command = Command {
    usage: "enable <TARGET_VERSION>",
    about: "Start a downgrade",
    run: Some(|call| Box::pin(downgrade(call, DowngradeAction::Enable, "enable"))),
    ..DEFAULTS
};

static CANCEL: Command = Command {
    usage: "cancel",
    about: "Cancel the running downgrade",
    run: Some(|call| Box::pin(downgrade(call, DowngradeAction::Cancel, "cancel"))),
    ..DEFAULTS
};

async fn downgrade(mut call: Call, action: DowngradeAction, name: &str) -> Result<(), Failure> {
    let version = match (action, &call.args[..]) {
        (DowngradeAction::Cancel, _) => String::new(),
        (_, []) => return Err(Failure::args("TARGET_VERSION not provided")),
        (_, [version]) if version.is_empty() => return Err(Failure::args("target version not provided")),
        (_, [_]) => call.text(0)?,
        _ => return Err(Failure::args("too many arguments")),
    };

    let session = call.session().await?;
    let response = session.client.downgrade(DowngradeRequest { action: action.into(), version }).await?;
    session.show(&Output::Downgrade { action: name, response: &response })
}
