//! `--check-config`: makes the checks of a start that need neither the data nor the ports.

use std::fs::OpenOptions;
use std::io;
use std::path::Path;
use std::process::ExitCode;

use supervisor::StartError;
use supervisor::config::Config;

use crate::config::{self, Exit};
use crate::hints::Mistake;
use crate::log::{self, Level};

/// Reports the warnings and the first error on standard error, whatever outputs the member has.
pub fn run(mut config: Config, mistakes: &[Mistake]) -> ExitCode {
    // Standard error is always open.
    let _ = log::start(&log::Options {
        level: Level::Warn,
        format: config.log.format,
        ..log::Options::default()
    });

    for line in &std::mem::take(&mut config.log_lines) {
        log::write(line);
    }
    let checked = check(&config);
    log::flush();

    match checked {
        Ok(()) => Exit { stdout: "the configuration is valid\n".into(), ..Exit::default() }.end(),
        Err(error) => {
            let status = Exit::invalid_config(error.as_ref(), mistakes).end();
            log::flush();
            status
        }
    }
}

fn check(config: &Config) -> Result<(), StartError> {
    if let Some(conflict) = config::port_conflicts(config).pop().filter(|_| !config.socket_reuse_port) {
        return Err(conflict.text.into());
    }

    let is_file =
        |output: &&String| !matches!(output.as_str(), "default" | "stderr" | "stdout" | "systemd/journal");
    // Rotation creates the directory of the log.
    let logs = config.log.outputs.iter().filter(is_file).filter(|_| !config.log.rotate);
    for path in logs.chain([&config.audit.path]).filter(|path| !path.is_empty()) {
        check_writable(path.as_ref()).map_err(golang::OpError::file("open", path))?;
    }

    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(supervisor::check(config))
}

/// Checks that a file can be appended to. Creates no file, because it would belong to the user who runs the check.
fn check_writable(path: &Path) -> io::Result<()> {
    match path.metadata() {
        Ok(file) if file.is_file() || file.is_dir() => OpenOptions::new().append(true).open(path).map(drop),
        // A pipe would block.
        Ok(_) => Ok(()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            Ok(rustix::fs::access(disk::parent(path), rustix::fs::Access::WRITE_OK)?)
        }
        Err(error) => Err(error),
    }
}
