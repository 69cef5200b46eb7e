//! The I/O for the decisions of [`membership`]: its two files, and `etcdutl`.

use std::io::{self, Read as _};
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use logging as log;
use membership::List;
use membership::rescue::Approval;
use settings::Config;

/// Interval at which the files are read, and the others are asked while something is amiss.
pub const INTERVAL: Duration = Duration::from_secs(1);
/// Pause before a rescue that has failed is tried again.
pub const RESCUE_PAUSE: Duration = Duration::from_secs(60);
const FILE_BYTES_MAX: u64 = 1 << 20;

async fn read_file(path: String) -> io::Result<Vec<u8>> {
    let read = move || {
        let mut bytes = Vec::new();
        match std::fs::File::open(path)?.take(FILE_BYTES_MAX).read_to_end(&mut bytes)? as u64 {
            FILE_BYTES_MAX => Err(io::ErrorKind::FileTooLarge.into()),
            _ => Ok(bytes),
        }
    };
    nonblocking::blocking::run(read).await.unwrap_or_else(|| Err(io::Error::other("no thread is available")))
}

/// Reads `--members-file`.
pub async fn read(config: &Config) -> Result<List, String> {
    let bytes = read_file(config.members_file.clone()).await;
    let bytes = bytes.map_err(|error| format!("{error}; correct --members-file, or the owner of the file"));
    bytes.and_then(List::parse).map_err(|error| format!("{}: {error}", config.members_file))
}

/// Returns the settings that `--members-file` stands for.
pub fn implied(config: &Config, list: Option<&List>) -> Config {
    let mut config = config.clone();
    config.auto_bootstrap = true;
    config.initial_cluster = list.map(List::to_string).unwrap_or_default();
    config
}

/// Reads `--rescue-file`, which may be missing.
pub async fn read_approval(config: &Config) -> Result<Approval, String> {
    let approval = match read_file(config.rescue_file.clone()).await {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Approval::default()),
        read => read.map_err(|error| error.to_string()).and_then(Approval::parse),
    };
    approval.map_err(|error| format!("{}: {error}", config.rescue_file))
}

/// Remembers the last rescue if it has failed, with its time and its error.
#[derive(Default)]
pub struct Attempts(Option<(Approval, Instant, String)>);

impl Attempts {
    /// Fails with the last error, until the approval has changed or it is time to try again.
    pub fn admit(&self, approval: &Approval) -> Result<(), String> {
        match &self.0 {
            Some((failed, at, error)) if failed == approval && at.elapsed() < RESCUE_PAUSE => {
                Err(error.clone())
            }
            Some(_) | None => Ok(()),
        }
    }

    pub fn record(&mut self, approval: Approval, result: &Result<(), String>) {
        self.0 = result.clone().err().map(|error| (approval, Instant::now(), error));
    }
}

/// Returns the flag `name` of `etcdutl` with the `--wal-dir` of the member, if it has one.
pub fn wal_flag(config: &Config, name: &str) -> Option<String> {
    (!config.wal_dir.is_empty()).then(|| format!("--{name}={}", config.wal_dir))
}

/// Returns the flags with which `recover` and `salvage` find the backup.
pub fn backup_flags(config: &Config) -> Vec<String> {
    let backup = &config.backup;
    if backup.url.is_empty() {
        return Vec::new();
    }
    vec![
        format!("--backup-url={}", backup.url),
        format!("--backup-interval={}", golang::duration(backup.interval)),
    ]
}

/// Runs an approved rescue of the stopped member with `etcdutl`, so that the same checks apply as to a manual one.
pub async fn run_rescue(config: &Config, mut args: Vec<String>, approval: &Approval) -> Result<(), String> {
    args.extend(approval.flags.iter().cloned());
    log::warning!(
        "running etcdutl, as the rescue file orders; this takes as long as a copy of the data",
        "code" = &approval.code
    );
    let [stdout, stderr] = run_etcdutl(config, args, std::env::temp_dir()).await.inspect_err(|error| {
        log::error!("the rescue has failed, and is tried again in a minute", "error" = error)
    })?;
    log::warning!(
        "the rescue is done, and the other members join by themselves",
        "output" = stdout,
        "notes" = stderr
    );
    Ok(())
}

/// Runs `etcdutl` with access to the backup. Returns its standard output and its standard error.
pub async fn run_etcdutl(
    config: &Config,
    mut args: Vec<String>,
    temp_dir: PathBuf,
) -> Result<[String; 2], String> {
    let backup = &config.backup;
    if !backup.key_file.is_empty() {
        args.push(format!("--key-file={}", backup.key_file));
    }
    if backup.cloud_metadata {
        args.push("--cloud-metadata".into());
    }

    let beside = std::env::current_exe().ok().map(|own| own.with_file_name("etcdutl"));
    let program = beside.filter(|path| path.exists()).unwrap_or("etcdutl".into());
    // The defaults of an operator's shell may name another backup.
    let env = std::env::vars_os().filter(|(name, _)| !name.as_encoded_bytes().starts_with(b"ETCDUTL_"));
    let mut command = Command::new(program);
    command.args(args).env_clear().envs(env).env("TMPDIR", temp_dir).stdin(Stdio::null());
    let run = move || command.output();

    let output = nonblocking::blocking::run(run).await.ok_or("no thread is available")?;
    let output = output.map_err(|error| format!("cannot run etcdutl: {error}; install it beside etcd"))?;

    let [stdout, stderr] =
        [output.stdout, output.stderr].map(|bytes| String::from_utf8_lossy(&bytes).trim().to_owned());
    if !output.status.success() {
        return Err(format!("etcdutl has failed ({}): {stderr}", output.status));
    }
    Ok([stdout, stderr])
}
