//! The program `etcd`: flags and the configuration file, log outputs, signals, the limit of open files, and systemd.
//! Only this crate ends the process. The member itself is in the crate `supervisor`, and the proxies are in `proxy`.
//!
//! To run a member within another program, use the crate `balsa`. The tests in `tests/` start the binary.

mod bus_error;
mod check_config;
mod config;
mod hints;
mod lifecycle_log;
mod log;
mod run;
mod signals;
mod system;

use std::process::ExitCode;

#[cfg(target_os = "linux")]
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    signals::ignore();
    cli::signals::reset();

    if let Some(status) = run::proxy(&std::env::args_os().skip(1).collect::<Vec<_>>()) {
        return ExitCode::from(status);
    }

    let (mut config, mistakes) = match config::load(std::env::args_os().skip(1), std::env::vars_os()) {
        Ok(loaded) => loaded,
        Err(exit) => return exit.end(),
    };
    if config.check_config {
        return check_config::run(config, &mistakes);
    }

    if let Err(error) = log::start(&config.log) {
        return config::Exit::invalid_config(error.as_ref(), &mistakes).end();
    }
    for line in std::mem::take(&mut config.log_lines) {
        log::write(&line);
    }
    lifecycle_log::invocation(&config, &mistakes);
    if let Err(error) = bus_error::report(&config) {
        log::warning!("a bad sector would end this member without a log line", "error" = error.to_string());
    }

    let registry = config.discovery.clone();
    let ended = run::run(config);
    if let Err(error) = &ended {
        lifecycle_log::failed(error.as_ref(), &registry, &mistakes);
    }
    log::flush();

    match ended {
        Ok(None) => ExitCode::SUCCESS,
        Ok(Some(signal)) => {
            // As in etcd, the process ends itself with the received signal, unless its process id is 1, as in a
            // container.
            if std::process::id() != 1 {
                // If this fails, the process exits with status 0.
                let _ = signal_hook::low_level::emulate_default_handler(signal);
            }
            ExitCode::SUCCESS
        }
        Err(_) => ExitCode::FAILURE,
    }
}
