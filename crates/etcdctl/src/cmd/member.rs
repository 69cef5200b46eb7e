//! `etcdctl member`
pub mod name;
mod ok_to_stop;
mod replace;

use cli::Format;
use client::Client;
use proto::etcdserverpb::{
    Member, MemberAddRequest, MemberListRequest, MemberPromoteRequest, MemberRemoveRequest,
    MemberUpdateRequest,
};
use usage::health::DataState;

use super::{CONSISTENCY, is_linearizable};
use crate::call::Call;
use crate::command::{Command, DEFAULTS};
use crate::failure::{Failure, code};
use crate::flag::{Kind, flag};
use crate::help;
use crate::print::Output;

pub static COMMAND: Command = Command {
    usage: "member",
    group: help::MAINTENANCE,
    about: "Manage the members of the cluster",
    subcommands: &[&ADD, &LIST, &ok_to_stop::COMMAND, &PROMOTE, &REMOVE, &replace::COMMAND, &UPDATE],
    ..DEFAULTS
};

static LIST: Command = Command {
    usage: "list",
    about: "List all members",
    details: "List all members. The simple format has: ID, status, name, peer addresses, client addresses, is learner.",
    flags: &[CONSISTENCY],
    run: Some(|call| Box::pin(list(call))),
    ..DEFAULTS
};

async fn list(mut call: Call) -> Result<(), Failure> {
    // As in Go's etcdctl, the error message shows the default value instead of the given one.
    let linearizable = is_linearizable(call.flags.text("consistency"), "l")?;
    let session = call.session().await?;
    let response = session.client.member_list(MemberListRequest { linearizable }).await?;
    session.show(&Output::MemberList(&response))
}

static ADD: Command = Command {
    usage: "add <memberName> [options]",
    about: "Add a member",
    flags: &[
        flag("learner", Kind::Bool, "false", "add the member as a learner, which has no vote"),
        flag("peer-urls", Kind::Text, "", "peer URLs of the member, comma separated"),
    ],
    run: Some(|call| Box::pin(add(call))),
    ..DEFAULTS
};

static REMOVE: Command = Command {
    usage: "remove <name or ID>",
    about: "Remove a member",
    run: Some(|call| Box::pin(remove(call))),
    ..DEFAULTS
};

static UPDATE: Command = Command {
    usage: "update <name or ID> [options]",
    about: "Replace the peer URLs of a member",
    flags: &[flag("peer-urls", Kind::Text, "", "new peer URLs of the member, comma separated")],
    run: Some(|call| Box::pin(update(call))),
    ..DEFAULTS
};

static PROMOTE: Command = Command {
    usage: "promote <name or ID>",
    about: "Make a learner a voting member",
    run: Some(|call| Box::pin(promote(call))),
    ..DEFAULTS
};

async fn add(mut call: Call) -> Result<(), Failure> {
    match call.args.len() {
        0 => return Err(Failure::args("member name not provided")),
        1 => {}
        count => {
            let args = (0..count).filter_map(|at| call.text(at).ok());
            let urls = args.filter(|arg| arg.to_lowercase().starts_with("http"));
            let hints: String = urls.map(|url| format!(", did you mean --peer-urls={url}")).collect();
            return Err(Failure::args(format!("too many arguments{hints}")));
        }
    }

    let name = call.text(0)?;
    let urls = peer_urls(&call)?;
    let session = call.session().await?;
    let request = MemberAddRequest { peer_ur_ls: urls.clone(), is_learner: call.flags.is_on("learner") };
    let response = session.client.member_add(request).await?;
    session.show(&Output::MemberAdd(&response))?;
    if session.style.format != Format::Simple {
        return Ok(());
    }

    let added = response.member.map_or(0, |member| member.id);
    print_settings(&response.members, added, &name, &urls);
    Ok(())
}

/// Prints the environment variables with which the member `added` joins the cluster.
fn print_settings(members: &[Member], added: u64, name: &str, urls: &[String]) {
    let mut cluster = Vec::new();
    for member in members {
        let name = if member.id == added { name } else { &member.name };
        cluster.extend(member.peer_ur_ls.iter().map(|url| format!("{name}={url}")));
    }
    println!("\nETCD_NAME={}", golang::quote(name.as_bytes()));
    println!("ETCD_INITIAL_CLUSTER={}", golang::quote(cluster.join(",").as_bytes()));
    println!("ETCD_INITIAL_ADVERTISE_PEER_URLS={}", golang::quote(urls.join(",").as_bytes()));
    println!("ETCD_INITIAL_CLUSTER_STATE=\"existing\"");
}

async fn remove(mut call: Call) -> Result<(), Failure> {
    let given = member_argument(&call)?;
    let session = call.session().await?;
    let id = member_id(&session.client, &given).await?;
    let response = session.client.member_remove(MemberRemoveRequest { id }).await?;
    session.show(&Output::MemberRemove { id, response: &response })
}

async fn update(mut call: Call) -> Result<(), Failure> {
    let given = member_argument(&call)?;
    let urls = peer_urls(&call)?;
    let session = call.session().await?;
    let id = member_id(&session.client, &given).await?;
    let response = session.client.member_update(MemberUpdateRequest { id, peer_ur_ls: urls }).await?;
    session.show(&Output::MemberUpdate { id, response: &response })
}

async fn promote(mut call: Call) -> Result<(), Failure> {
    let given = member_argument(&call)?;
    let session = call.session().await?;
    let id = member_id(&session.client, &given).await?;

    // The leader only checks the log of the learner. A firewall may hide the learner, so silence does not stop the promotion.
    let state =
        tokio::time::timeout(session.command_timeout / 2, learner_data_state(&session.client, id)).await;
    if state.is_err() {
        eprintln!(
            "Warning: the learner has not reported the state of its data in time; check it with \
             `etcdctl endpoint hashkv --cluster --explain`"
        );
    }
    if matches!(state, Ok(Some(DataState::Damaged | DataState::Disputed))) {
        let text = "the data of this learner is damaged or differs from that of the voters; run \
                    `etcdctl endpoint hashkv --cluster --explain`";
        return Err(Failure::new(code::GENERAL, text));
    }

    let response = session.client.member_promote(MemberPromoteRequest { id }).await?;
    session.show(&Output::MemberPromote { id, response: &response })
}

/// Returns `None` unless `id` is a Balsa learner that responds.
async fn learner_data_state(client: &Client, id: u64) -> Option<DataState> {
    let members = client.member_list(MemberListRequest { linearizable: false }).await.ok()?.members;
    let learner = members.into_iter().find(|member| member.id == id && member.is_learner)?;
    for url in &learner.client_ur_ls {
        if let Some(data) = diagnosis::collect::data_health(&client.for_endpoint(url)).await {
            return Some(data.state);
        }
    }
    None
}

fn member_argument(call: &Call) -> Result<String, Failure> {
    if call.args.len() != 1 {
        return Err(Failure::args("member ID is not provided"));
    }
    call.text(0)
}

async fn member_id(client: &Client, given: &str) -> Result<u64, Failure> {
    name::resolve(client, given, |error| format!("bad member ID arg ({error}), expecting ID in Hex")).await
}

const PEER_URLS: &str =
    "give --peer-urls with scheme, host and port, such as --peer-urls=http://10.0.0.2:2380";

/// Returns the peer URLs as given. Invalid ones are rejected before a request is sent.
fn peer_urls(call: &Call) -> Result<Vec<String>, Failure> {
    let urls = match call.flags.text("peer-urls") {
        "" => return Err(Failure::args("member peer urls not provided").with_hint(PEER_URLS)),
        urls => urls.split(',').map(str::to_owned).collect::<Vec<_>>(),
    };
    for url in &urls {
        golang::Url::parse(url).map_err(|text| Failure::new(code::GENERAL, text).with_hint(PEER_URLS))?;
    }
    Ok(urls)
}
