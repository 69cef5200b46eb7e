//! `etcdctl user`
use diagnosis::password::{self, NewPassword};
use proto::authpb::UserAddOptions;
use proto::etcdserverpb::*;
use terminal::prompt;

use crate::call::Call;
use crate::command::{Command, DEFAULTS};
use crate::failure::Failure;
use crate::flag::{Kind, flag};
use crate::print::Output;
use crate::{help, log};

pub static COMMAND: Command = Command {
    usage: "user",
    group: help::AUTHENTICATION,
    about: "Manage users and their roles (RBAC)",
    subcommands: &[&ADD, &DELETE, &GET, &GRANT_ROLE, &LIST, &PASSWD, &REVOKE_ROLE],
    ..DEFAULTS
};

static ADD: Command = Command {
    usage: "add <user name or user:password> [options]",
    about: "Create a user",
    flags: &[
        flag("interactive", Kind::Bool, "true", "prompt for the password; =false reads standard input"),
        flag("new-user-password", Kind::Text, "", "password of the new user"),
        flag("no-password", Kind::Bool, "false", "the user can log in only with a certificate"),
    ],
    run: Some(|call| Box::pin(add(call))),
    ..DEFAULTS
};

static DELETE: Command = Command {
    usage: "delete <user name>",
    about: "Delete a user",
    run: Some(|call| Box::pin(delete(call))),
    ..DEFAULTS
};

static GET: Command = Command {
    usage: "get <user name> [options]",
    about: "Show the roles of a user",
    flags: &[flag("detail", Kind::Bool, "false", "also show the permissions of the roles")],
    run: Some(|call| Box::pin(get(call))),
    ..DEFAULTS
};

static LIST: Command =
    Command { usage: "list", about: "List all users", run: Some(|call| Box::pin(list(call))), ..DEFAULTS };

static PASSWD: Command = Command {
    usage: "passwd <user name> [options]",
    about: "Change the password of a user",
    flags: &[flag("interactive", Kind::Bool, "true", "prompt for the password; =false reads standard input")],
    run: Some(|call| Box::pin(passwd(call))),
    ..DEFAULTS
};

static GRANT_ROLE: Command = Command {
    usage: "grant-role <user name> <role name>",
    about: "Give a role to a user",
    run: Some(|call| Box::pin(grant_role(call))),
    ..DEFAULTS
};

static REVOKE_ROLE: Command = Command {
    usage: "revoke-role <user name> <role name>",
    about: "Take a role from a user",
    run: Some(|call| Box::pin(revoke_role(call))),
    ..DEFAULTS
};

fn user_name_arg(call: &Call, command: &str) -> Result<String, Failure> {
    match call.args.len() {
        1 => call.text(0),
        _ => Err(Failure::args(format!("user {command} command requires user name as its argument"))),
    }
}

async fn add(mut call: Call) -> Result<(), Failure> {
    let given = user_name_arg(&call, "add")?;
    let new_password = call.flags.text("new-user-password").to_owned();
    let (name, password) = match given.split_once(':') {
        _ if call.flags.is_on("no-password") => (given.as_str(), Some(String::new())),
        _ if !new_password.is_empty() => (given.as_str(), Some(new_password)),
        Some(("", _)) => return Err(Failure::args("empty user name is not allowed")),
        Some((name, password)) => (name, Some(password.to_owned())),
        None => (given.as_str(), None),
    };
    let password = match password {
        Some(password) => password,
        None => choose_password(name, call.flags.is_on("interactive"))?,
    };

    let session = call.waiting_session().await?;
    let request = AuthUserAddRequest {
        name: name.to_owned(),
        password,
        options: Some(UserAddOptions { no_password: call.flags.is_on("no-password") }),
        ..AuthUserAddRequest::default()
    };
    let response = session.client.user_add(request).await?;
    session.show(&Output::UserAdd { user: name, response: &response })
}

/// Prompts for the password twice, or reads it as the first word of stdin.
fn choose_password(user: &str, interactive: bool) -> Result<String, Failure> {
    if !interactive {
        let (password, end) = prompt::word()?;
        if !matches!(end, None | Some('\r' | '\n')) {
            let text =
                "the password ends at the first blank; omit --interactive=false to read the whole line";
            log::line::<&str>("warn", None, "cmd/user.rs", text, &[]);
        }
        return Ok(password);
    }

    let read_password = |question: String| prompt::password(&question, std::io::stdout());
    let first = read_password(format!("Password of {user}: "))?;
    if first.is_empty() {
        return Err(Failure::args("empty password"));
    }
    if first != read_password(format!("Type password of {user} again for confirmation: "))? {
        return Err(Failure::args("given passwords are different"));
    }
    Ok(first)
}

async fn delete(mut call: Call) -> Result<(), Failure> {
    let name = user_name_arg(&call, "delete")?;
    let session = call.waiting_session().await?;
    let response = session.client.user_delete(AuthUserDeleteRequest { name: name.clone() }).await?;
    session.show(&Output::UserDelete { user: &name, response: &response })
}

async fn get(mut call: Call) -> Result<(), Failure> {
    let name = user_name_arg(&call, "get")?;
    let session = call.waiting_session().await?;
    let response = session.client.user_get(AuthUserGetRequest { name: name.clone() }).await?;
    if !call.flags.is_on("detail") {
        return session.show(&Output::UserGet { user: &name, response: &response });
    }
    println!("User: {name}");
    for role in &response.roles {
        println!();
        let response = session.client.role_get(AuthRoleGetRequest { role: role.clone() }).await?;
        session.show(&Output::RoleGet { role, response: &response })?;
    }
    Ok(())
}

async fn list(mut call: Call) -> Result<(), Failure> {
    if !call.args.is_empty() {
        return Err(Failure::args("user list command requires no arguments"));
    }
    let session = call.waiting_session().await?;
    let response = session.client.user_list(AuthUserListRequest {}).await?;
    session.show(&Output::UserList(&response))
}

async fn passwd(mut call: Call) -> Result<(), Failure> {
    let name = user_name_arg(&call, "passwd")?;
    let password = choose_password(&name, call.flags.is_on("interactive"))?;
    let session = call.waiting_session().await?;
    let request = AuthUserChangePasswordRequest {
        name: name.clone(),
        password: password.clone(),
        ..Default::default()
    };
    let response = session.client.user_change_password(request).await?;

    match password::try_new(&session.client, &name, &password).await {
        NewPassword::Dropped => {
            let step = match name.as_str() {
                "root" => "add another user with a password, and grant it the role root",
                _ => {
                    "note its roles with 'user get', then run 'user delete', 'user add' and 'user grant-role'"
                }
            };
            let text = format!(
                "this user was created with --no-password, and etcd stores none for such a user; {step}"
            );
            return Err(Failure::new(cli::failure::code::GENERAL, text));
        }
        NewPassword::Untried => eprintln!(
            "Hint: a user who was created with --no-password keeps none; that cannot be checked while authentication is off"
        ),
        NewPassword::Stored | NewPassword::Unknown => {}
    }
    session.show(&Output::UserPassword(&response))
}

async fn grant_role(mut call: Call) -> Result<(), Failure> {
    if call.args.len() != 2 {
        return Err(Failure::args("user grant command requires user name and role name as its argument"));
    }
    let user = call.text(0)?;
    let role = call.text(1)?;
    let session = call.waiting_session().await?;
    let request = AuthUserGrantRoleRequest { user: user.clone(), role: role.clone() };
    let response = session.client.user_grant_role(request).await?;
    session.show(&Output::UserGrantRole { user: &user, role: &role, response: &response })
}

async fn revoke_role(mut call: Call) -> Result<(), Failure> {
    if call.args.len() != 2 {
        return Err(Failure::args("user revoke-role requires user name and role name as its argument"));
    }
    let user = call.text(0)?;
    let role = call.text(1)?;
    let session = call.waiting_session().await?;
    let request = AuthUserRevokeRoleRequest { name: user.clone(), role: role.clone() };
    let response = session.client.user_revoke_role(request).await?;
    session.show(&Output::UserRevokeRole { user: &user, role: &role, response: &response })
}
