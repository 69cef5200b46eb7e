//! Asks the members of the running cluster, with the files in `admin` as they are before this run.
use std::time::Duration;

use client::{Client, ClientFiles, Options};
use proto::etcdserverpb as pb;
use usage::connections::{Report, exclusive_clients};

use super::texts::{CLIENT_PORT, PEER_PORT};
use super::{Folder, Member, Plan, Result};

const TIMEOUT: Duration = Duration::from_secs(5);

pub enum Answer {
    /// The report of a member, and the members that it knows.
    Report(Box<Report>, Vec<pb::Member>),
    /// The member runs Go etcd or an earlier Balsa, or does not serve yet.
    NoReport,
    /// The member is reachable, but the TLS handshake or the call has failed with this error.
    Refused(String),
    Unreachable(String),
}

fn connect(folder: &Folder, members: &[Member]) -> std::result::Result<Client, client::Error> {
    let file = |name: &str| folder.path("admin").join(name).display().to_string();
    let mut options = Options::new(members.iter().map(|member| member.url(CLIENT_PORT)));
    options.dial_timeout = TIMEOUT;
    options.tls = Some(ClientFiles {
        ca_file: file("ca.pem"),
        cert_file: file("root.pem"),
        key_file: file("root.key"),
        ..ClientFiles::default()
    });
    Client::connect_lazily(options)
}

fn block_on<T>(future: impl Future<Output = T>) -> Result<T> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let output = runtime.block_on(future);
    // A name lookup can outlast the timeout.
    runtime.shutdown_background();
    Ok(output)
}

/// Returns the answer of each member, in their order.
pub fn ask(folder: &Folder, members: &[Member]) -> Result<Vec<Answer>> {
    let ask = async |member: &Member| {
        let client = match connect(folder, std::slice::from_ref(member)) {
            Ok(client) => client,
            Err(error) => return Answer::Unreachable(error.to_string()),
        };
        let connection = tokio::time::timeout(TIMEOUT, client.check_connection()).await;
        match connection.unwrap_or(Err(client::Error::Deadline)) {
            Ok(()) => report(&client).await.unwrap_or_else(|error| Answer::Refused(error.to_string())),
            Err(client::Error::Tls(fault)) => Answer::Refused(fault.to_string()),
            Err(error) => Answer::Unreachable(error.to_string()),
        }
    };
    block_on(futures_util::future::join_all(members.iter().map(ask)))
}

async fn report(client: &Client) -> Result<Answer> {
    let Some(json) = client.connections_report().await? else { return Ok(Answer::NoReport) };
    let list = client.member_list(pb::MemberListRequest { linearizable: false }).await?;
    Ok(Answer::Report(serde_json::from_str(&json)?, list.members))
}

/// Names the clients that are connected only to the members that `plan` has just removed, and those of them that give
/// no report.
pub fn stranded_clients(folder: &Folder, plan: &Plan, removed: &[String]) -> Result<Vec<String>> {
    let is_leaving = |member: &Member| removed.contains(&member.name);
    let asked = Vec::from_iter(
        plan.members.iter().chain(plan.removed.iter().filter(|member| is_leaving(member))).cloned(),
    );
    let answers = ask(folder, &asked)?;

    let mut leaving = Vec::new();
    let mut staying = Vec::new();
    let mut lines = Vec::new();
    for (member, answer) in asked.iter().zip(&answers) {
        match answer {
            Answer::Report(report, _) if is_leaving(member) => leaving.push(&report.clients),
            Answer::Report(report, _) => staying.push(&report.clients),
            _ if is_leaving(member) => {
                lines.push(format!("{} does not tell which clients are connected to it.", member.name))
            }
            _ => {}
        }
    }

    let stranded = exclusive_clients(&leaving, &staying);
    if !stranded.is_empty() {
        lines.push(
            "Warning: these clients are connected only to leaving members. Before you install the files, make sure that they \
             have the endpoint of a member that stays:"
                .into(),
        );
        lines.extend(stranded.iter().map(|connection| format!("  {}", cli::printable(&connection.client()))));
    }
    Ok(lines)
}

/// Returns the name of a member, or its peer URLs if it has never started.
pub fn label(member: &pb::Member) -> String {
    if member.name.is_empty() { member.peer_ur_ls.join(",") } else { member.name.clone() }
}

/// Fails unless the cluster has exactly the members of `plan`. With a members file, the leader would undo any difference.
pub fn compare_members(folder: &Folder, plan: &Plan) -> Result<()> {
    let list = block_on(async {
        connect(folder, &plan.members)?.member_list(pb::MemberListRequest { linearizable: true }).await
    })?;
    let running = list
        .map_err(|error| {
            format!("cannot list the members of the cluster: {error}; --convert needs a quorum, so check 'etcdctl status'")
        })?
        .members;

    let mut differences = Vec::new();
    for member in &running {
        let name = label(member);
        let urls = member.peer_ur_ls.join(",");
        match plan.member(&member.name).map(|known| known.url(PEER_PORT)) {
            _ if member.is_learner || member.name.is_empty() => {
                differences.push(format!("{name} is still joining; start and promote it, or remove it"));
            }
            None => differences.push(format!("{name} ({urls}) is only in the cluster; name it as {name}=ADDRESS")),
            Some(known) if known != urls => differences.push(format!(
                "{name} has {urls} in the cluster, and {known} here; delete its folder, and use --forget={name} {name}=ADDRESS"
            )),
            Some(_) => {}
        }
    }

    for known in &plan.members {
        let url = known.url(PEER_PORT);
        if !running.iter().any(|member| member.name == known.name || member.peer_ur_ls.contains(&url)) {
            let name = &known.name;
            differences.push(format!(
                "{name} is only in this directory; delete its folder, and use --forget={name}"
            ));
        }
    }

    for (known, answer) in plan.members.iter().zip(ask(folder, &plan.members)?) {
        if matches!(answer, Answer::NoReport) {
            differences.push(format!("{} runs Go etcd or an earlier Balsa; upgrade it first", known.name));
        }
    }

    if differences.is_empty() {
        return Ok(());
    }
    Err(format!(
        "the cluster does not fit this directory, so nothing is converted:\n  {}",
        Vec::from_iter(differences.iter().map(|line| cli::printable(line))).join("\n  ")
    )
    .into())
}
