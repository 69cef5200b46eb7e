//! Tests with a single member: flags, log, start and stop, authentication, limits.

mod audit;
mod auth_jwt;
mod auth_stream;
mod certificates;
mod check_config;
mod checksums;
mod container;
mod crash;
mod exposure;
mod flags;
mod hints;
mod http;
mod inherited;
mod lifecycle;
mod limits;
mod log_lines;
mod log_outputs;
#[cfg(target_os = "linux")]
mod logins;
mod profiles;
mod retention;
mod root_password;
mod socket_files;
mod tls;
mod traces;
