//! `etcdctl clients`: the open connections and the failed handshakes of all members.
use std::time::{Duration, UNIX_EPOCH};

use cli::printable;
use diagnosis::error::QueryError;
use diagnosis::members::Target;
use futures_util::future::join_all;
use serde::Serialize;
use usage::connections::{Connection, FailedHandshakes, Port, Report};

use crate::call::Call;
use crate::command::{Command, DEFAULTS};
use crate::failure::{Failure, code};
use crate::flag::{Kind, flag};
use crate::{help, members};

pub static COMMAND: Command = Command {
    usage: "clients",
    group: help::MAINTENANCE,
    about: "List the open connections and the failed handshakes of all members",
    details: "List the open connections of all members, with user, address, age, and the issuer and expiry of the\n\
              client's certificate. The digits after an issuer identify its key, and tell CAs of one name apart.\n\
              Also lists the TLS handshakes with clients and peers that have failed in the last ten minutes.\n\n\
              If authentication is enabled, the user needs the role root. Members of Go etcd do not tell.",
    flags: &[flag(
        "peers",
        Kind::Bool,
        "false",
        "list the connections of other members instead of those of clients",
    )],
    run: Some(|call| Box::pin(clients(call))),
    ..DEFAULTS
};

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
    let (client, login_error) = members::connect(&mut call).await?;
    let (targets, list_error) = diagnosis::members::find(&client).await;
    let results = join_all(targets.iter().map(ask)).await;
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
    let mut lines = lines(&members, call.flags.is_on("peers"));
    lines.extend(list_error.map(|error| format!("Other members cannot be listed: {error}.")));
    lines.iter().for_each(|line| println!("{}", printable(line)));
    Ok(())
}

async fn ask(target: &Target) -> Result<Option<Report>, QueryError> {
    diagnosis::clients::report(target.client.as_ref().map_err(Clone::clone)?).await
}

fn failure(results: &[Result<Option<Report>, QueryError>], login_error: Option<String>) -> Failure {
    let mut errors = results.iter().filter_map(|result| result.as_ref().err());
    let text = match (errors.clone().find(|error| error.is_denial()), login_error) {
        (Some(_), Some(error)) => {
            format!("the cluster cannot check the password ({error}); run 'etcdctl diagnostic'")
        }
        (Some(error), None) => format!("clients needs a --user or --cert with the role root ({error})"),
        (None, _) => {
            let error = errors.next().map(ToString::to_string).unwrap_or_default();
            format!("no member responds ({error}); check --endpoints")
        }
    };
    Failure::new(code::GENERAL, printable(&text))
}

fn lines(members: &[Member], shows_peers: bool) -> Vec<String> {
    let (mut open, mut failed, mut notes) = (Vec::new(), Vec::new(), Vec::new());
    for Member { name, error, report, .. } in members {
        notes.extend(error.iter().map(|error| format!("{name} is not shown: {error}.")));
        let Some(Report { clients, peers }) = report else { continue };

        let Port { open: connections, omitted, .. } = if shows_peers { peers } else { clients };
        let mut rows = Vec::from_iter(connections.iter().map(|connection| connection_row(name, connection)));
        rows.sort();
        open.extend(rows);
        notes.extend((*omitted > 0).then(|| format!("{name} has {omitted} more connections.")));
        for (side, port) in [("client", clients), ("peer", peers)] {
            failed.extend(port.failed.iter().map(|failed| failure_row(name, side, failed)));
        }
    }

    let table = |headings: &[&str], rows: Vec<Vec<String>>, otherwise: &str| {
        // A line break in a name must not begin a row.
        let rows = Vec::from_iter(rows.iter().map(|row| row.iter().map(|cell| printable(cell)).collect()));
        if rows.is_empty() { otherwise.to_owned() } else { terminal::table::columns(headings, &rows) }
    };
    let mut lines = Vec::new();
    if members.iter().any(|member| member.report.is_some()) {
        lines.extend(table(&CONNECTION_HEADINGS, open, "No other connections.").lines().map(String::from));
        lines.push(String::new());
        let failed = table(&FAILURE_HEADINGS, failed, "No handshake has failed in the last ten minutes.");
        lines.extend(failed.lines().map(String::from));
    }
    [lines, notes].concat()
}

fn connection_row(member: &str, connection: &Connection) -> Vec<String> {
    let Connection { user, address, age_s, certificate } = connection;
    let (issuer, expiry) = certificate.as_ref().map_or(("-".into(), "-".into()), |certificate| {
        let key_id = String::from_iter(certificate.issuer_key_id.chars().take(KEY_ID_DIGITS));
        let end = UNIX_EPOCH.checked_add(Duration::from_secs(certificate.not_after.max(0).unsigned_abs()));
        (format!("{} {key_id}", certificate.issuer), end.map(crate::print::date).unwrap_or_default())
    });
    let user = if user.is_empty() { "-" } else { user };
    vec![member.into(), user.into(), address.clone(), age(*age_s), issuer, expiry]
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
