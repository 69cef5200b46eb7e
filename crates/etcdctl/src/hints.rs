//! Next steps for common errors. The errors themselves keep the texts of etcd.

use std::io;

use cli::Failure;
use cli::flag::Invalid;

pub const MEMBER: &str =
    "give a name or an ID from 'etcdctl member list'; a member has no name until its first start";
pub const ROOT_ONLY: &str = "this command needs the role root, and no permission on keys replaces it; run it as root, \
                             or let root run 'etcdctl user grant-role NAME root'";
const DENIED: &str = "etcdserver: permission denied";
/// The commands that do not work on keys, so that only a user without the role root is denied.
const ROOT_COMMANDS: [&str; 11] = [
    "alarm",
    "auth",
    "compaction",
    "defrag",
    "downgrade",
    "endpoint",
    "member",
    "move-leader",
    "role",
    "snapshot",
    "user",
];
const DIAGNOSTIC: &str = "run 'etcdctl diagnostic', which looks for missing or slow members";
const VERSION: &str = "use 'etcdctl version'";

/// The errors of etcd's API, each with its next step. The protocol identifies them only by their texts.
const OF_SERVER: &[(&str, &str)] = &[
    ("etcdserver: user name is empty", "authentication is enabled; add --user=NAME, or set ETCDCTL_USER"),
    (
        "invalid user ID or password",
        "check --user, --password and ETCDCTL_USER; root can run 'etcdctl user passwd NAME'",
    ),
    (
        DENIED,
        "root can list a user's rights with 'etcdctl user get NAME --detail', and add some with \
         'etcdctl role grant-permission'",
    ),
    ("root user does not exist", "first run 'etcdctl user add root'"),
    ("role name not found", "see 'etcdctl role list', or create the role with 'etcdctl role add NAME'"),
    ("user name not found", "see 'etcdctl user list', or create the user with 'etcdctl user add NAME'"),
    (
        "requested lease not found",
        "the lease has ended or never existed, or its id is not in hexadecimal; see 'etcdctl lease list', or run \
         'etcdctl lease grant SECONDS'",
    ),
    ("required revision has been compacted", "that part of the history is deleted; give a later revision"),
    ("is a future revision", "'etcdctl endpoint status -w fields' shows the current revision"),
    ("database space exceeded", "run 'etcdctl diagnostic' to see how to free space"),
    (
        "request is too large",
        "split the data, or raise --max-request-bytes of all members (default: 1.5 MiB)",
    ),
    (
        "trying to send message larger than max",
        "split the data, or raise --max-request-bytes of etcdctl and of all members",
    ),
    ("key is not provided", "the key is empty; check the argument, which may be an unset variable"),
    ("etcdserver: no leader", DIAGNOSTIC),
    ("etcdserver: request timed out", DIAGNOSTIC),
    ("etcdserver: unhealthy cluster", DIAGNOSTIC),
    ("etcdserver: member not found", MEMBER),
    ("bad leader transferee", "give the name or ID of a voting member from 'etcdctl member list'"),
];

/// Returns the next step after a command has failed. `command` is its first word.
pub fn find(failure: &Failure, command: &str) -> Option<&'static str> {
    let error = failure.cause().map_or("", client::Error::server_message);
    // Go etcd passes on the error of its package `auth` in some calls.
    let is_denied = error.ends_with(DENIED) || error.ends_with("auth: permission denied");
    let of_role = (is_denied && ROOT_COMMANDS.contains(&command)).then_some(ROOT_ONLY);
    offline::hints::find(failure).or_else(|| of_files(failure)).or(of_role).or_else(|| of_server(error))
}

/// Returns the next step for an error that a server has sent, unless the server has added its own after a semicolon.
pub fn of_server(error: &str) -> Option<&'static str> {
    let lacks_advice = |part: &str| error.split_once(part).is_some_and(|(_, rest)| !rest.contains(';'));
    OF_SERVER.iter().find(|(part, _)| lacks_advice(part)).map(|(_, hint)| *hint)
}

/// Adds the next step for an error of a server that `failure` only quotes.
pub fn quoting(failure: Failure, error: &str) -> Failure {
    Failure { hint: failure.hint.or(of_server(error)), ..failure }
}

fn of_files(failure: &Failure) -> Option<&'static str> {
    let kind = match failure.cause().map(tls::Error::kind) {
        Some(tls::ErrorKind::IncompletePair) => {
            return Some("give both --cert and --key; the certificate of a CA goes in --cacert");
        }
        Some(tls::ErrorKind::File { kind, .. }) => *kind,
        _ => failure.cause::<io::Error>()?.kind(),
    };
    (kind == io::ErrorKind::PermissionDenied).then_some(
        "this user may not use that file or a directory above it; use sudo, or ask its owner for a copy or a chmod",
    )
}

/// Returns the next step after an error in the command line. Many come from guides to the v2 API.
pub fn of_usage(invalid: &Invalid) -> Option<&'static str> {
    Some(match invalid {
        Invalid::UnknownCommand { word, .. } => match word.as_str() {
            "set" | "mk" | "update" => "to write a key, use 'etcdctl put KEY VALUE'",
            "rm" | "delete" => "to delete a key, use 'etcdctl del KEY'",
            "rmdir" => "to delete a folder, use 'etcdctl del --prefix FOLDER/'",
            "mkdir" => "folders need not be created; use 'etcdctl put FOLDER/KEY VALUE'",
            "cluster-health" => "use 'etcdctl endpoint health --cluster'",
            "backup" => "use 'etcdctl snapshot save FILE', or 'etcdutl backup' for a continuous backup",
            _ => return None,
        },
        Invalid::UnknownFlag(name) => match name.as_str() {
            "version" => VERSION,
            "ttl" => {
                "keys expire with a lease; run 'etcdctl lease grant SECONDS', and give its id to 'etcdctl put --lease=ID'"
            }
            _ if name.starts_with("endpoint") || name == "peers" => "name the servers with --endpoints",
            "ca-file" | "cert-file" | "key-file" => "the flags for TLS are --cacert, --cert and --key",
            "recursive" => "--prefix selects all keys that begin with the argument",
            _ => return None,
        },
        Invalid::UnknownShorthand { letter: 'v', .. } => VERSION,
        Invalid::UnknownShorthand { .. } => {
            "if this is a key or a value, put -- before it, as in 'etcdctl put -- KEY -5'"
        }
        Invalid::NoUnit(_) => "add a unit, as in 5s",
        Invalid::Other(_) => return None,
    })
}

/// Names the variables of etcdctl in which a file has left quotes or a carriage return.
pub fn of_variables() -> impl Iterator<Item = String> {
    std::env::vars_os().filter_map(|(name, value)| {
        let name = name.into_string().ok()?;
        let value = value.to_string_lossy().into_owned();
        let is_quoted = ['"', '\''].iter().any(|quote| value.starts_with(*quote) && value.ends_with(*quote));
        let what = if is_quoted { "quotes" } else { value.ends_with('\r').then_some("a carriage return")? };
        let name = cli::printable(name.strip_prefix("ETCDCTL_")?);
        Some(format!("Hint: the value of ETCDCTL_{name} includes {what}; remove that if it is not meant"))
    })
}
