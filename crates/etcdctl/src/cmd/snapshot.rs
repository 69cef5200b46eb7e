//! `etcdctl snapshot`
use std::path::Path;
use std::time::Instant;

use client::Client;
use offline::cmd::{restore, snapshot};
use offline::{SnapshotHash, Writer};

use super::forward;
use crate::call::Call;
use crate::command::{Command, DEFAULTS};
use crate::failure::{Failure, code};
use crate::new_file::NewFile;
use crate::{help, log};

const CALLER: &str = "cmd/snapshot.rs";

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
    details: "Save the data of one member to a file.\n\n\
              The snapshot is written to <filename>.part, which is renamed once its checksum is verified.\n\
              etcdctl snapshot save --endpoints=127.0.0.1:2379 /backup/etcd.db",
    run: Some(|call| Box::pin(save(call))),
    ..DEFAULTS
};

static RESTORE: Command = Command {
    usage: restore::COMMAND.usage,
    about: "Deprecated: use `etcdutl snapshot restore`",
    flags: restore::COMMAND.flags,
    run: Some(|call| Box::pin(async { forward(call, &restore::COMMAND, "snapshot restore") })),
    ..DEFAULTS
};

static STATUS: Command = Command {
    usage: snapshot::STATUS.usage,
    about: "Deprecated: use `etcdutl snapshot status`",
    flags: &[offline::TIMEOUT],
    run: Some(|call| Box::pin(async { forward(call, &snapshot::STATUS, "snapshot status") })),
    ..DEFAULTS
};

async fn save(mut call: Call) -> Result<(), Failure> {
    if call.args.len() != 1 {
        return Err(Failure::args("snapshot save expects one argument <filename>"));
    }
    let session = call.session().await.map_err(|failure| match failure.code {
        code::CONNECTION => failure.with_code(code::INTERRUPTED),
        _ => failure,
    })?;
    let path = call.text(0)?;
    let endpoints = session.client.endpoints();
    if endpoints.len() != 1 {
        let list = endpoints.join(" ");
        let text = format!("snapshot must be requested to one selected node, not multiple [{list}]");
        return Err(Failure::new(code::INTERRUPTED, text));
    }
    let limit = call.flags.changed("command-timeout").then_some(session.command_timeout);
    let client = session.client.clone().with_timeout(limit);
    let fetching = fetch(&client, &path);
    let fetched = match limit {
        Some(limit) => tokio::time::timeout(limit, fetching)
            .await
            .unwrap_or_else(|_| Err(client::Error::Deadline.to_string())),
        None => fetching.await,
    };
    let version = fetched.map_err(|text| Failure::new(code::INTERRUPTED, text))?;
    println!("Snapshot saved at {path}");
    if !version.is_empty() {
        println!("Server version {version}");
    }
    Ok(())
}

/// Downloads the snapshot to `<path>.part`, verifies and syncs the file, and renames it. Returns the storage version of
/// the server.
async fn fetch(client: &Client, path: &str) -> Result<String, String> {
    let endpoint = client.endpoints().first().map_or("", String::as_str);
    let start = Instant::now();
    let new = NewFile::create(path)?;
    info(None, "created temporary db file", &[("path", new.part())]);
    let (size, version) = download(client, Path::new(new.part()), endpoint).await?;
    let (size, took) = (golang::size(size), golang::duration(start.elapsed()));
    let fields = [("endpoint", endpoint), ("size", &size), ("took", &took), ("etcd-version", &version)];
    info(None, "fetched snapshot", &fields);
    new.save()?;
    info(None, "saved", &[("path", path)]);
    Ok(version)
}

/// Writes the snapshot to an empty file and verifies it. Returns its size and the storage version of the server.
async fn download(client: &Client, path: &Path, endpoint: &str) -> Result<(u64, String), String> {
    let failed = |error| format!("could not write the snapshot ({})", golang::io_error(&error));
    let (mut file, mut hash) = (Writer::open(path).map_err(failed)?, SnapshotHash::default());
    let mut incoming = client.snapshot().await.map_err(|error| error.to_string())?;
    info(Some("client"), "opened snapshot stream; downloading", &[]);
    info(None, "fetching snapshot", &[("endpoint", endpoint)]);
    let (mut size, mut version, mut progress) = (0, String::new(), None);
    while let Some(piece) = incoming.next().await.map_err(|error| error.to_string())? {
        let len = piece.blob.len() as u64;
        progress
            .get_or_insert_with(|| {
                cli::progress::bytes("downloading", len.saturating_add(piece.remaining_bytes))
            })
            .add(len);
        size += len;
        hash.update(&piece.blob);
        file.write(piece.blob).map_err(failed)?;
        version = piece.version;
    }
    drop(progress);
    info(Some("client"), "completed snapshot read; closing", &[]);
    file.finish().map_err(failed)?;
    hash.check().map_err(|failure| failure.text.unwrap_or_default())?;
    Ok((size, version))
}

fn info(logger: Option<&str>, msg: &str, fields: &[(&str, &str)]) {
    log::line("info", logger, CALLER, msg, fields);
}
