//! Reads a continuous backup by running `etcdutl`. Linking the clients of object stores would slow each start of
//! `etcdctl`.
use std::ffi::OsString;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use tempfile::TempDir;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::Command;

use super::SnapshotFile;
use crate::revert::history::{Change, Kind};
use crate::{Error, Result};

const INSTALL: &str = "install Balsa's etcdutl in the directory of etcdctl";

/// A continuous backup, and how to get access.
#[derive(Clone)]
pub struct Backup {
    /// As in `--backup-url` of the members.
    pub url: String,
    /// The flags of `etcdutl backup` for access.
    pub flags: Vec<String>,
    /// Whether `etcdutl` writes its progress, warnings and errors to the stderr of this process.
    pub shares_stderr: bool,
}

/// The moment that was exported from a backup.
#[derive(Clone, Deserialize)]
pub struct Exported {
    /// Number of the timeline.
    pub timeline: u64,
    /// The latest revision.
    pub revision: i64,
    /// In RFC 3339.
    pub time: String,
    /// What `etcdutl` has written to stderr.
    #[serde(skip)]
    pub remarks: String,
}

/// Where a moment lies among the states of a backup.
#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Coverage {
    /// The backup has the state at this moment.
    Covered,
    /// The moment lies in a gap or after the end, and this is the last state before it.
    After {
        /// The number of the timeline.
        timeline: u64,
        /// The index of the last entry.
        index: u64,
    },
    /// The backup begins later.
    BeforeAll,
}

/// A span of `etcdutl backup list`.
#[derive(Deserialize)]
struct Listed {
    cluster_id: String,
}

/// A line of `etcdutl backup log`.
#[derive(Deserialize)]
struct Logged {
    timeline: u64,
    revision: i64,
    time: String,
    kind: String,
    keys: Vec<String>,
    #[serde(default)]
    terminating: Vec<String>,
    #[serde(default)]
    edits: std::collections::BTreeMap<String, Box<kubernetes::Edit>>,
}

impl Backup {
    /// Replays up to the moment that flags of `etcdutl backup export` select. The file has no name afterwards.
    pub async fn export(&self, flags: &[String]) -> Result<(SnapshotFile, Exported)> {
        let dir = private_dir()?;
        let path = dir.path().join("db");
        let mut command = self.command("export", flags, dir.path());

        let mut exported = None::<Exported>;
        let remarks = run(command.arg(&path), |line| exported = Some(line)).await?;
        let exported = exported.ok_or_else(|| unusable_etcdutl("no output"))?;
        Ok((SnapshotFile::open(&path).await?, Exported { remarks, ..exported }))
    }

    /// Passes on the changes that flags of `etcdutl backup log` select. Returns what it has written to stderr.
    pub async fn changes(&self, flags: &[String], mut each: impl FnMut(Change)) -> Result<String> {
        let dir = private_dir()?;
        let convert = |Logged { timeline, revision, time, kind, keys, terminating, mut edits }: Logged| {
            let time = golang::parse_timestamp(&time);
            for key in keys {
                let kind = match kind.as_str() {
                    "delete" => Kind::Delete,
                    _ if terminating.contains(&key) => Kind::Terminate,
                    _ => Kind::Put,
                };
                let edit = edits.remove(&key);
                if let Ok(key) = BASE64_STANDARD.decode(key) {
                    each(Change { timeline, revision, time, kind, key: key.into(), edit });
                }
            }
        };
        run(&mut self.command("log", flags, dir.path()), convert).await
    }

    /// Locates the moment that flags of `etcdutl backup export` select.
    pub async fn coverage(&self, flags: &[String]) -> Result<Coverage> {
        let mut coverage = None;
        run(&mut self.command("coverage", flags, private_dir()?.path()), |line| coverage = Some(line))
            .await?;
        coverage.ok_or_else(|| unusable_etcdutl("no output"))
    }

    /// Returns the hexadecimal IDs of the clusters whose history can be restored.
    pub async fn cluster_ids(&self) -> Result<Vec<String>> {
        let mut spans = Vec::<Listed>::new();
        run(&mut self.command("list", &[], private_dir()?.path()), |line| spans = line).await?;
        Ok(spans.into_iter().map(|span| span.cluster_id).collect())
    }

    fn command(&self, name: &str, flags: &[String], dir: &Path) -> Command {
        let beside = std::env::current_exe().ok().map(|own| own.with_file_name("etcdutl"));
        let program =
            beside.filter(|path| path.exists()).map_or(OsString::from("etcdutl"), PathBuf::into_os_string);

        let mut command = Command::new(program);
        command
            .args(["backup", name, "--write-out=json"])
            .args(&self.flags)
            .args(flags)
            .args(["--", &self.url]);
        command.env("TMPDIR", dir).stdin(Stdio::null()).stdout(Stdio::piped()).kill_on_drop(true);
        command.stderr(if self.shares_stderr { Stdio::inherit() } else { Stdio::piped() });
        command
    }
}

/// Passes on each line of the output, and returns stderr.
async fn run<T: DeserializeOwned>(command: &mut Command, mut each: impl FnMut(T)) -> Result<String> {
    let mut child = command.spawn().map_err(|error| unusable_etcdutl(golang::io_error(&error)))?;
    let stdout = child.stdout.take().ok_or_else(|| unusable_etcdutl("no output"))?;
    let mut lines = BufReader::new(stdout).lines();
    let read = async {
        while let Some(line) = lines.next_line().await? {
            each(serde_json::from_str(&line)?);
        }
        Ok(())
    };
    let ((), output) = tokio::try_join!(read, child.wait_with_output()).map_err(unusable_etcdutl)?;

    let stderr = String::from_utf8_lossy(&output.stderr);
    // The error goes before the warnings.
    let stderr = match format!("\n{stderr}").split_once("\nError: ") {
        Some((remarks, error)) => format!("{}{remarks}", error.trim_end()),
        None => stderr.into_owned(),
    };

    if output.status.success() {
        Ok(stderr)
    } else if is_go_usage_error(&stderr) {
        Err(unusable_etcdutl("it is that of Go etcd"))
    } else if stderr.is_empty() && output.status.code().is_some() {
        Err(Error::Reported)
    } else if stderr.is_empty() {
        Err(Error::Failed(format!("the backup cannot be read: etcdutl has ended with {}", output.status)))
    } else {
        Err(Error::Failed(stderr))
    }
}

/// Returns whether this is how the `etcdutl` of Go etcd refuses the arguments of `backup`.
fn is_go_usage_error(stderr: &str) -> bool {
    stderr.starts_with("unknown ") || stderr.contains("--data-dir")
}

fn unusable_etcdutl(cause: impl std::fmt::Display) -> Error {
    Error::Failed(format!("a backup is read with etcdutl, which does not work: {cause}; {INSTALL}"))
}

/// Creates a directory for the database of a replay, which is not encrypted.
fn private_dir() -> Result<TempDir> {
    let mut builder = tempfile::Builder::new();
    builder.prefix("etcdctl-backup-").permissions(PermissionsExt::from_mode(0o700));
    builder.tempdir().map_err(Error::temporary_file)
}
