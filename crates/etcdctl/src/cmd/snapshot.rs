//! `etcdctl snapshot`
use std::io::{self, IsTerminal as _, Write as _};
use std::path::Path;
use std::time::Instant;

use bytes::Bytes;
use cli::output::StdoutData;
use client::Client;
use diagnosis::members::reason;
use futures_util::stream::{FuturesOrdered, StreamExt as _};
use offline::cmd::{restore, snapshot};
use offline::{SnapshotHash, Writer};
use proto::etcdserverpb::StatusRequest;

use super::forward;
use crate::call::Call;
use crate::command::{Command, DEFAULTS};
use crate::connections::CLUSTER;
use crate::failure::{Failure, code};
use crate::new_file::NewFile;
use crate::{help, log, members};

const CALLER: &str = "cmd/snapshot.rs";
/// The filename that stands for standard output.
const STDOUT: &str = "-";

pub static COMMAND: Command = Command {
    usage: "snapshot",
    group: help::MAINTENANCE,
    about: "Save snapshots of a member's data",
    subcommands: &[&RESTORE, &SAVE, &STATUS],
    ..DEFAULTS
};

static SAVE: Command = Command {
    usage: "save <filename>",
    about: "Save the data of one member to a file",
    details: "Save the data of one member to a file. Among several endpoints, the first healthy voter is used.\n\n\
              The snapshot is written to <filename>.part, which is renamed once its checksum is verified.\n\
              With the filename -, it goes to standard output, and is complete only if the command succeeds.\n\
              etcdctl snapshot save --endpoints=127.0.0.1:2379 /backup/etcd.db",
    run: Some(|call| Box::pin(save(call))),
    ..DEFAULTS
};

static RESTORE: Command = Command {
    usage: restore::COMMAND.usage,
    about: "Deprecated: use `etcdutl snapshot restore`",
    flags: restore::COMMAND.flags,
    run: Some(|call| Box::pin(async { restore_files(call) })),
    ..DEFAULTS
};

static STATUS: Command = Command {
    usage: snapshot::STATUS.usage,
    about: "Deprecated: use `etcdutl snapshot status`",
    flags: &[offline::TIMEOUT],
    run: Some(|call| Box::pin(async { forward(call, &snapshot::STATUS, "snapshot status") })),
    ..DEFAULTS
};

fn restore_files(call: Call) -> Result<(), Failure> {
    let has_variable = std::env::var_os("ETCDCTL_ENDPOINTS").is_some_and(|value| !value.is_empty());
    let has_endpoints = call.flags.changed("endpoints") || has_variable;
    forward(call, &restore::COMMAND, "snapshot restore")?;

    if has_endpoints {
        eprintln!(
            "Hint: this command ignores the endpoints, and has changed no cluster. It has only created a data \
             directory. To restore a cluster, stop all members, and start each from its own restored directory."
        );
    }
    Ok(())
}

async fn save(mut call: Call) -> Result<(), Failure> {
    if call.args.len() != 1 {
        return Err(Failure::args("snapshot save expects one argument <filename>"));
    }
    if call.args[0] == STDOUT && io::stdout().is_terminal() {
        return Err(Failure::args(
            "standard output is a terminal; name a file, and reach a pod with 'kubectl port-forward'",
        ));
    }

    let session = call.session().await.map_err(|failure| match failure.code {
        code::CONNECTION => failure.with_code(code::INTERRUPTED),
        _ => failure,
    })?;
    let path = call.text(0)?;
    let client = match session.client.endpoints() {
        [_] => session.client,
        _ => healthy_member(&session.client).await?,
    };
    let limit = call.flags.changed("command-timeout").then_some(session.command_timeout);
    let client = client.with_timeout(limit);

    let new = (path != STDOUT).then(|| NewFile::create(&path)).transpose();
    let new = new.map_err(|failure| failure.with_code(code::INTERRUPTED))?;
    let fetching = async {
        match new {
            None => download(&client, Output::Stdout).await,
            Some(new) => fetch(&client, new, &path).await,
        }
    };
    let fetched = match limit {
        Some(limit) => tokio::time::timeout(limit, fetching)
            .await
            .unwrap_or_else(|_| Err(client::Error::Deadline.into())),
        None => fetching.await,
    };

    let version = fetched.map_err(|failure| failure.with_code(code::INTERRUPTED))?;
    if path == STDOUT {
        return Ok(());
    }
    println!("Snapshot saved at {path}");
    if !version.is_empty() {
        println!("Server version {version}");
    }
    Ok(())
}

/// Returns a client for the first endpoint whose member is up to date and has intact data.
async fn healthy_member(client: &Client) -> Result<Client, Failure> {
    let checks = client.endpoints().iter().map(|endpoint| async move {
        let member = client.for_endpoint(endpoint);
        check_health(&member).await.map(|()| member).map_err(|problem| format!("{endpoint}: {problem}"))
    });
    let mut checks = FuturesOrdered::from_iter(checks);
    let mut problems = Vec::new();
    let mut healthy = None;
    while let Some(result) = checks.next().await {
        match result {
            Ok(member) => {
                healthy = Some(member);
                break;
            }
            Err(problem) => problems.push(problem),
        }
    }
    // A later failure does not concern the endpoints that were passed over.
    CLUSTER.forget();

    healthy.ok_or_else(|| {
        let text = cli::printable(&format!("no endpoint has a healthy member ({})", problems.join("; ")));
        let hint = "to save a member's data although it may be stale or damaged, name only that member in --endpoints";
        Failure::new(code::INTERRUPTED, text).with_hint(hint)
    })
}

async fn check_health(member: &Client) -> Result<(), String> {
    member.check_connection().await.map_err(|error| reason(&error))?;
    let status = member.status(StatusRequest {}).await.map_err(|error| reason(&error))?;
    if let Some(problem) = members::status_problem(&status) {
        return Err(problem.to_owned());
    }
    diagnosis::collect::read(member).await.map_err(|error| reason(&error))
}

/// Downloads the snapshot to `<path>.part`, verifies and syncs the file, and renames it. Returns the storage version of
/// the server.
async fn fetch(client: &Client, new: NewFile, path: &str) -> Result<String, Failure> {
    info(None, "created temporary db file", &[("path", new.part())]);
    let file = Writer::open(Path::new(new.part())).map_err(write_error)?;
    let version = download(client, Output::File(file)).await?;
    new.save().map_err(|text| Failure::new(code::INTERRUPTED, text))?;
    info(None, "saved", &[("path", path)]);
    Ok(version)
}

/// Where a snapshot is written.
enum Output {
    File(Writer),
    Stdout,
}

impl Output {
    async fn write(&mut self, part: Bytes) -> io::Result<()> {
        match self {
            Output::File(file) => file.write(part),
            // The connection must answer pings while a slow reader blocks the pipe.
            Output::Stdout => nonblocking::blocking::run(move || StdoutData.write_all(&part))
                .await
                .unwrap_or_else(|| Err(io::Error::other("no thread is available"))),
        }
    }

    fn finish(self) -> io::Result<()> {
        match self {
            Output::File(file) => file.finish(),
            Output::Stdout => Ok(()),
        }
    }
}

fn write_error(error: io::Error) -> Failure {
    Failure::new(code::INTERRUPTED, format!("could not write the snapshot ({})", golang::io_error(&error)))
}

/// Writes the snapshot and verifies it. Returns the storage version of the server.
async fn download(client: &Client, mut output: Output) -> Result<String, Failure> {
    let endpoint = client.endpoints().first().map_or("", String::as_str);
    let start = Instant::now();
    let mut hash = SnapshotHash::default();
    let mut incoming = client.snapshot().await?;
    info(Some("client"), "opened snapshot stream; downloading", &[]);
    info(None, "fetching snapshot", &[("endpoint", endpoint)]);

    let mut size = 0;
    let mut version = String::new();
    let mut progress = None;
    while let Some(piece) = incoming.next().await? {
        let len = piece.blob.len() as u64;
        progress
            .get_or_insert_with(|| {
                terminal::progress::bytes("downloading", len.saturating_add(piece.remaining_bytes))
            })
            .add(len);
        size += len;
        hash.update(&piece.blob);
        output.write(piece.blob).await.map_err(write_error)?;
        version = piece.version;
    }
    drop(progress);
    info(Some("client"), "completed snapshot read; closing", &[]);
    output.finish().map_err(write_error)?;
    hash.check().map_err(|failure| Failure::new(code::INTERRUPTED, failure.text.unwrap_or_default()))?;

    let size = golang::size(size);
    let took = golang::duration(start.elapsed());
    let fields = [("endpoint", endpoint), ("size", &size), ("took", &took), ("etcd-version", &version)];
    info(None, "fetched snapshot", &fields);
    Ok(version)
}

fn info(logger: Option<&str>, msg: &str, fields: &[(&str, &str)]) {
    log::line("info", logger, CALLER, msg, fields);
}
