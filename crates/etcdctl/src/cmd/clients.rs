//! `etcdctl clients`: the open connections and the failed handshakes of all members.
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, UNIX_EPOCH};

use cli::printable;
use client::Client;
use diagnosis::deadline::{ANSWER_SHARE, shortened};
use diagnosis::error::QueryError;
use diagnosis::members::Target;
use futures_util::future::join_all;
use serde::Serialize;
use usage::connections::{Certificate, Connection, FailedHandshakes, Port, Report};

use crate::call::Call;
use crate::command::{Command, DEFAULTS};
use crate::failure::{Failure, code};
use crate::flag::{Flags, Kind, flag};
use crate::{help, members};

pub static COMMAND: Command = Command {
    usage: "clients",
    group: help::MAINTENANCE,
    about: "List the open connections and the failed handshakes of all members",
    details: "List the open connections of all members, with one row for each user and host. It has the age of the oldest\n\
              connection, the issuers of the client's certificates, and their first expiry. The digits after an issuer\n\
              identify its key, and tell CAs of one name apart.\n\
              Also lists the TLS handshakes with clients and peers that have failed in the last ten minutes.\n\n\
              If authentication is enabled, the user needs the role root. Members of Go etcd do not tell.\n\
              Answers within three seconds; for distant members, set a longer --command-timeout.",
    flags: &[
        flag("all", Kind::Bool, "false", "give each connection a row of its own"),
        flag(
            "peers",
            Kind::Bool,
            "false",
            "list the connections of other members instead of those of clients",
        ),
    ],
    run: Some(|call| Box::pin(clients(call))),
    ..DEFAULTS
};

const CLIENT_HEADINGS: [&str; 7] = ["USER", "HOST", "CONNECTIONS", "MEMBERS", "AGE", "ISSUER", "EXPIRES"];
const CONNECTION_HEADINGS: [&str; 6] = ["MEMBER", "USER", "ADDRESS", "AGE", "ISSUER", "EXPIRES"];
const FAILURE_HEADINGS: [&str; 6] = ["MEMBER", "SIDE", "ADDRESS", "FAILED HANDSHAKES", "LAST", "ERROR"];
/// Digits of an issuer's key ID in the table.
const KEY_ID_DIGITS: usize = 8;

#[derive(Serialize)]
struct Member {
    name: String,
    endpoint: String,
    /// Why there is no report.
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
    #[serde(flatten)]
    report: Option<Report>,
}

async fn clients(mut call: Call) -> Result<(), Failure> {
    if !call.args.is_empty() {
        return Err(Failure::args("clients command accepts no arguments"));
    }
    let is_json = crate::global::is_json(&call.flags)?;

    let (client, login_error) = members::connect_with_deadline(&mut call).await?;
    let (targets, list_error) = diagnosis::members::find(&shortened(&client, ANSWER_SHARE)).await;
    let results = join_all(targets.iter().map(|target| ask(&client, target))).await;
    if results.iter().all(Result::is_err) {
        return Err(failure(&results, login_error));
    }

    let members = Vec::from_iter(targets.iter().zip(results).map(|(target, result)| Member {
        name: target.name(),
        endpoint: target.endpoint.clone(),
        error: match &result {
            Ok(Some(_)) => None,
            Ok(None) => Some("Go etcd, and Balsa up to 0.1.7, do not report connections".into()),
            Err(error) => Some(error.to_string()),
        },
        report: result.ok().flatten(),
    }));

    if is_json {
        let json = serde_json::json!({"members": members, "list_error": list_error});
        println!("{}", printable(&json.to_string()));
        return Ok(());
    }

    let mut lines = lines(&members, &call.flags);
    lines.extend(list_error.map(|error| format!("Other members cannot be listed: {error}.")));
    for line in &lines {
        println!("{}", printable(line));
    }
    Ok(())
}

async fn ask(client: &Client, target: &Target) -> Result<Option<Report>, QueryError> {
    diagnosis::clients::report(&target.client.clone()?.with_deadline(client.deadline())).await
}

fn failure(results: &[Result<Option<Report>, QueryError>], login_error: Option<String>) -> Failure {
    let mut errors = results.iter().filter_map(|result| result.as_ref().err());
    let failed = |text: String| Failure::new(code::GENERAL, printable(&text));
    match (errors.clone().find(|error| error.is_denial()), login_error) {
        (Some(_), Some(error)) => {
            failed(format!("the cluster cannot check the password ({error}); run 'etcdctl diagnostic'"))
        }
        (Some(error), None) => {
            let failure = failed(format!("clients needs a --user or --cert with the role root ({error})"));
            crate::hints::quoting(failure, &error.text)
        }
        (None, _) => {
            let error = errors.next().map(ToString::to_string).unwrap_or_default();
            failed(format!("no member responds ({error}); check --endpoints"))
        }
    }
}

fn lines(members: &[Member], flags: &Flags) -> Vec<String> {
    let mut open = Vec::new();
    let mut failed = Vec::new();
    let mut notes = Vec::new();
    for Member { name, error, report, .. } in members {
        notes.extend(error.iter().map(|error| format!("{name} is not shown: {error}.")));
        let Some(Report { clients, peers }) = report else { continue };

        let Port { open: connections, omitted, .. } = if flags.is_on("peers") { peers } else { clients };
        open.extend(connections.iter().map(|connection| (name.as_str(), connection)));
        notes.extend((*omitted > 0).then(|| format!("{name} has {omitted} more connections.")));
        for (side, port) in [("client", clients), ("peer", peers)] {
            failed.extend(port.failed.iter().map(|failed| failure_row(name, side, failed)));
        }
    }
    if members.iter().all(|member| member.report.is_none()) {
        return notes;
    }

    let open = if flags.is_on("all") {
        table(&CONNECTION_HEADINGS, &connection_rows(&open))
    } else {
        table(&CLIENT_HEADINGS, &client_rows(&open))
    };
    let open = open.unwrap_or_else(|| "No other connections.".into());
    let failed = table(&FAILURE_HEADINGS, &failed);
    let failed = failed.unwrap_or_else(|| "No handshake has failed in the last ten minutes.".into());
    open.lines().chain([""]).chain(failed.lines()).map(String::from).chain(notes).collect()
}

fn table(headings: &[&str], rows: &[Vec<String>]) -> Option<String> {
    // A line break in a name must not begin a row.
    let rows = Vec::from_iter(rows.iter().map(|row| row.iter().map(|cell| printable(cell)).collect()));
    (!rows.is_empty()).then(|| terminal::table::columns(headings, &rows))
}

/// Returns a row for each user and host. `open` has each connection with the name of its member.
fn client_rows(open: &[(&str, &Connection)]) -> Vec<Vec<String>> {
    let mut clients: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for &(member, connection) in open {
        clients.entry((user(connection), connection.host())).or_default().push((member, connection));
    }

    let rows = clients.into_iter().map(|((user, host), connections)| {
        let members = BTreeSet::from_iter(connections.iter().map(|(member, _)| *member));
        let oldest_s = connections.iter().map(|(_, connection)| connection.age_s).max().unwrap_or(0);
        let certificates = connections.iter().map(|(_, connection)| connection.certificate.as_ref());
        let issuers = BTreeSet::from_iter(certificates.clone().map(issuer));
        let first_to_expire = certificates.flatten().min_by_key(|certificate| certificate.not_after);
        vec![
            user,
            host,
            connections.len().to_string(),
            Vec::from_iter(members).join(","),
            age(oldest_s),
            Vec::from_iter(issuers).join(", "),
            expiry(first_to_expire),
        ]
    });
    rows.collect()
}

fn connection_rows(open: &[(&str, &Connection)]) -> Vec<Vec<String>> {
    let mut rows = Vec::from_iter(open.iter().map(|&(member, connection)| {
        let certificate = connection.certificate.as_ref();
        let address = connection.address.clone();
        vec![
            member.into(),
            user(connection),
            address,
            age(connection.age_s),
            issuer(certificate),
            expiry(certificate),
        ]
    }));
    rows.sort();
    rows
}

fn user(connection: &Connection) -> String {
    if connection.user.is_empty() { "-".into() } else { connection.user.clone() }
}

fn issuer(certificate: Option<&Certificate>) -> String {
    let Some(certificate) = certificate else { return "-".into() };
    let key_id = String::from_iter(certificate.issuer_key_id.chars().take(KEY_ID_DIGITS));
    format!("{} {key_id}", certificate.issuer)
}

fn expiry(certificate: Option<&Certificate>) -> String {
    let Some(certificate) = certificate else { return "-".into() };
    let end = UNIX_EPOCH.checked_add(Duration::from_secs(certificate.not_after.max(0).unsigned_abs()));
    end.map(crate::print::date).unwrap_or_default()
}

fn failure_row(member: &str, side: &str, failed: &FailedHandshakes) -> Vec<String> {
    let FailedHandshakes { address, error, count, last_s_ago, .. } = failed;
    let last = format!("{} ago", age(*last_s_ago));
    vec![member.into(), side.into(), address.clone(), count.to_string(), last, error.clone()]
}

fn age(seconds: u64) -> String {
    match seconds {
        ..120 => format!("{seconds} s"),
        120..7200 => format!("{} min", seconds / 60),
        7200..172_800 => format!("{} h", seconds / 3600),
        _ => format!("{} d", seconds / 86_400),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connections_of_one_user_and_host_share_a_row() {
        let connection = |user: &str, address: &str, age_s| Connection {
            user: user.into(),
            address: address.into(),
            age_s,
            certificate: None,
        };
        let all = [
            connection("api", "10.0.0.9:1", 5),
            connection("api", "10.0.0.9:2", 60),
            connection("api", "[::1]:3", 7),
            connection("", "10.0.0.9:4", 8),
        ];
        let rows = client_rows(&[("m2", &all[0]), ("m1", &all[1]), ("m1", &all[2]), ("m1", &all[3])]);
        assert_eq!(
            Vec::from_iter(rows.iter().map(|row| row[..5].join(" "))),
            ["- 10.0.0.9 1 m1 8 s", "api 10.0.0.9 2 m1,m2 60 s", "api ::1 1 m1 7 s"]
        );
    }
}
