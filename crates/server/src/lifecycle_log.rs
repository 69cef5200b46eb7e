//! Log lines of the start and the stop of the program, with etcd's texts and fields.

use std::io::ErrorKind;
use std::path::Path;

use disk::{Disk, OsDisk};
use supervisor::{BootstrapError, ClientTlsError, SelfSignedError};

use crate::config::{Config, Discovery};
use crate::hints::{self, Mistake, Subject};
use crate::log::{self, REMOVED};

const PROXY: &str =
    "a proxy of etcd v2 has used the data directory; move its folder 'proxy' away, or correct --data-dir";

/// Returns the type of the data directory as etcd names it. Ends the process if the directory cannot be used.
fn dir_type(config: &Config, mistakes: &[Mistake]) -> &'static str {
    let dir = &config.data_dir;
    let names = match OsDisk.list(Path::new(dir)) {
        Ok(names) => names,
        Err(error) if error.kind() == ErrorKind::NotFound => return "empty",
        Err(error) => {
            let hint = match error.kind() {
                ErrorKind::PermissionDenied => {
                    "the user of etcd may not read the data directory; check the owner and the mode of it and its parents, \
                     and any SELinux label"
                }
                _ => "the data directory cannot be read; correct --data-dir",
            };
            exit(
                &hints::choose(&[Subject::Path(dir.clone())], Some(hint), mistakes),
                &log::line!(Fatal, logger: "", "failed to list data directory", "dir" = dir, "error" = error.to_string()),
            )
        }
    };

    for name in names.iter().filter(|name| !["member", "proxy"].contains(&name.as_str())) {
        log::warning!("found invalid file under data directory", "filename" = name, "data-dir" = dir);
    }

    let has = |wanted: &str| names.iter().any(|name| name == wanted);
    match (has("member"), has("proxy")) {
        (true, true) => exit(
            &[PROXY.into()],
            &log::line!(Fatal, logger: "", "invalid datadir; both member and proxy directories exist"),
        ),
        (false, true) => exit(
            &[PROXY.into()],
            &log::line!(Fatal, logger: "", "v2 http proxy has already been deprecated in 3.6", "dir-type" = "proxy"),
        ),
        (true, false) => "member",
        (false, false) => "empty",
    }
}

/// Logs that the program was started.
pub fn invocation(config: &Config, mistakes: &[Mistake]) {
    let kind = dir_type(config, mistakes);
    let text = match kind {
        "member" => "server has already been initialized",
        _ => "Initialize and start etcd server",
    };
    log::info!(text, "data-dir" = &config.data_dir, "dir-type" = kind);
}

/// Logs why the member could not start. As in etcd, the last line is "discovery failed" for most errors.
pub fn failed(error: &(dyn std::error::Error + 'static), registry: &Discovery, mistakes: &[Mistake]) {
    let message = match error.downcast_ref() {
        Some(SelfSignedError { side, .. }) => format!("failed to get {side} self-signed certs"),
        None if error.is::<ClientTlsError>() => "listener failed".into(),
        None => "discovery failed".into(),
    };

    if !matches!(error.downcast_ref(), Some(BootstrapError::Discovery(_))) {
        exit(
            &hints::find(error, mistakes),
            &log::line!(Fatal, logger: "", message, "error" = error.to_string()),
        );
    }

    log::warning!(
        "failed to bootstrap; discovery token was already used",
        "discovery-token" = REMOVED,
        "discovery-endpoints" = &registry.endpoints,
        "error" = error.to_string()
    );
    log::warning!("do not reuse discovery token; generate a new one to bootstrap a cluster");
}

fn exit(hints: &[String], last: &log::Line) -> ! {
    hints::write(hints, last);
    log::flush();
    std::process::exit(1)
}
