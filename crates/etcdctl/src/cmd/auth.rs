//! `etcdctl auth`
use client::{Client, Error};
use proto::etcdserverpb::*;

use crate::call::Call;
use crate::command::{Command, DEFAULTS};
use crate::failure::Failure;
use crate::help;
use crate::print::Output;

pub static COMMAND: Command = Command {
    usage: "auth <enable or disable>",
    group: help::AUTHENTICATION,
    about: "Turn authentication on or off",
    subcommands: &[&DISABLE, &ENABLE, &STATUS],
    ..DEFAULTS
};

static ENABLE: Command = Command {
    usage: "enable",
    about: "Turn authentication on",
    run: Some(|call| Box::pin(enable(call))),
    ..DEFAULTS
};

static DISABLE: Command = Command {
    usage: "disable",
    about: "Turn authentication off",
    run: Some(|call| Box::pin(disable(call))),
    ..DEFAULTS
};

static STATUS: Command = Command {
    usage: "status",
    about: "Show whether authentication is on",
    run: Some(|call| Box::pin(status(call))),
    ..DEFAULTS
};

const ROOT_LACKS_ROLE: &str = "etcdserver: root user does not have root role";

fn no_arguments(call: &Call, command: &str) -> Result<(), Failure> {
    if call.args.is_empty() {
        return Ok(());
    }
    Err(Failure::args(format!("auth {command} command does not accept any arguments")))
}

async fn enable(mut call: Call) -> Result<(), Failure> {
    no_arguments(&call, "enable")?;
    let session = call.session().await?;

    loop {
        match session.client.auth_enable(AuthEnableRequest {}).await {
            Ok(_) => break,
            Err(Error::Server(status)) if status.message() == ROOT_LACKS_ROLE => {
                grant_root_role(&session.client).await?;
            }
            Err(error) => return Err(error.into()),
        }
    }

    println!("Authentication Enabled");
    Ok(())
}

/// Grants role root to user root, which enabling authentication requires. Creates the role if it is missing.
async fn grant_root_role(client: &Client) -> Result<(), Failure> {
    let root = || "root".to_owned();
    if client.role_get(AuthRoleGetRequest { role: root() }).await.is_err() {
        client.role_add(AuthRoleAddRequest { name: root() }).await?;
    }
    client.user_grant_role(AuthUserGrantRoleRequest { user: root(), role: root() }).await?;
    Ok(())
}

async fn disable(mut call: Call) -> Result<(), Failure> {
    no_arguments(&call, "disable")?;
    let session = call.session().await?;
    session.client.auth_disable(AuthDisableRequest {}).await?;
    println!("Authentication Disabled");
    Ok(())
}

async fn status(mut call: Call) -> Result<(), Failure> {
    no_arguments(&call, "status")?;
    let session = call.session().await?;
    let response = session.client.auth_status(AuthStatusRequest {}).await?;
    session.show(&Output::AuthStatus(&response))
}
