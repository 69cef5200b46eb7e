//! The commands `etcd gateway start` and `etcd grpc-proxy start` (docs/tools.md). This crate is internal to Balsa.
//!
//! The gateway passes the bytes of TCP connections to members. The gRPC proxy forwards calls, and shares watches between
//! its clients. Neither ends the process or installs a signal handler.
//!
//! The registration is a key like `/proxies/p1:23790`, within the namespace, and expires with its lease. The proxy has
//! no user of its own. With authentication enabled it therefore cannot register, nor update its endpoints from members
//! that require a user for the member list.
//!
//! Differences from etcd:
//!
//! - **no endpoint from DNS is valid:** the gateway does not start (etcd: it uses `--endpoints`).
//! - **all members of a gateway have failed:** each new connection tries them (etcd: connections are closed until
//!   `--retry-delay` has passed).
//! - **a client of the gateway closes its sending side:** it still gets the response (etcd: the connection is closed).
//! - **serializable reads:** reach a member (etcd: come from a cache, which may be outdated and ignores permissions).
//! - **errors of KV calls and of lease revocation:** keep their code (etcd: have the code Unknown).
//! - **`RangeStream`, `MemberPromote`, `grpc.health.v1`, metadata `authorization`:** forwarded (etcd: not supported).
//! - **progress requests, watch ids, fragments, `hasleader` on watches:** supported (etcd: ignored).
//! - **the member of a keep-alive stream fails:** the stream ends, and the client opens a new one (etcd: the stream
//!   stays open).
//! - **keep-alives of leases:** forwarded (etcd: the proxy renews leases itself, so they outlive silent clients).
//! - **locks and elections with `--namespace`:** within the namespace (etcd: outside it. Clients of the two kinds of
//!   proxy do not exclude each other, so replace all proxies of a namespace together).
//! - **health checks with authentication enabled:** succeed (etcd: fail).
//! - **`--max-concurrent-streams`:** limits gRPC calls too (etcd: limits only HTTP requests).
//! - **an unknown name in `--listen-cipher-suites`:** ignored with a warning (etcd: does not start).
//! - **`/proxy/metrics`:** has no metrics of a member or of Go (etcd: has them).

mod address;
mod command;
mod discovery;
mod gateway;
mod grpc_proxy;

use std::ffi::OsString;

use bytes::Bytes;
use cli::command::UsageError;
use cli::{Flags, Parsed};

use command::Program;

/// Descriptors that are not used for connections of clients.
const RESERVED_DESCRIPTORS: u64 = 64;

/// A command line of one of the proxies.
pub struct Invocation(Result<Parsed<Program>, UsageError>);

/// Parses the arguments of the program `etcd`, without its name. Returns `None` unless the first one is `gateway` or
/// `grpc-proxy`.
pub fn parse(args: &[OsString]) -> Option<Invocation> {
    let first = args.first()?;
    command::ROOT.subcommands.iter().find(|command| first == command.name())?;
    let args: Vec<Bytes> = args.iter().map(|arg| Bytes::copy_from_slice(arg.as_encoded_bytes())).collect();
    Some(Invocation(cli::parse(&command::ROOT, &args)))
}

impl Invocation {
    /// Returns whether the command line asks for log lines of the level debug.
    pub fn is_debug(&self) -> bool {
        matches!(&self.0, Ok(Parsed::Run(_, flags, _)) if flags.is_on("debug"))
    }

    /// Prints a help page or an error and returns the exit status, or serves until a signal ends the process. Calls
    /// `on_ready` when the proxy listens. Must not be called inside a runtime.
    pub fn run(self, on_ready: impl FnOnce() + Send + 'static) -> u8 {
        let result = match self.0 {
            Ok(Parsed::Run(program, flags, _)) => serve(program, &flags, on_ready),
            Ok(Parsed::Help(path)) => {
                let about = path.last().map_or("", |command| command.about);
                cli::print!("{about}\n\n{}", cli::help::usage(&path));
                Ok(())
            }
            Ok(Parsed::Words(_)) => Ok(()),
            Err(UsageError { invalid, hint }) => Err(format!("Error: {invalid}\n{}", hint.trim_end())),
        };
        match result {
            Ok(()) => cli::output::exit_status(0),
            Err(text) => {
                cli::eprintln!("{text}");
                1
            }
        }
    }
}

/// Returns only if the proxy cannot start.
fn serve(program: Program, flags: &Flags, on_ready: impl FnOnce()) -> Result<(), String> {
    let runtime = match program {
        Program::Gateway => tokio::runtime::Builder::new_multi_thread().enable_all().build(),
        // Calls are served by event loops with runtimes of their own.
        Program::GrpcProxy => tokio::runtime::Builder::new_current_thread().enable_all().build(),
    };
    runtime.map_err(|error| format!("cannot start a runtime: {error}"))?.block_on(async {
        match program {
            Program::Gateway => gateway::serve(flags, on_ready).await,
            Program::GrpcProxy => grpc_proxy::serve(flags, on_ready).await,
        }
    })
}

/// Returns the number of file descriptors that connections may use.
fn descriptors_max() -> usize {
    let limit = rustix::process::getrlimit(rustix::process::Resource::Nofile).current.unwrap_or(u64::MAX);
    limit.saturating_sub(RESERVED_DESCRIPTORS).clamp(2, 1 << 20) as usize
}

#[cfg(test)]
mod tests {
    use super::*;

    fn invocation(line: &str) -> Option<Invocation> {
        parse(&line.split_whitespace().map(OsString::from).collect::<Vec<_>>())
    }

    #[test]
    fn only_the_full_name_of_a_proxy_as_first_argument_is_an_invocation() {
        for line in ["", "--name gateway", "gate start", "start"] {
            assert!(invocation(line).is_none(), "{line}");
        }
        assert!(invocation("grpc-proxy start --debug").unwrap().is_debug());
        assert!(!invocation("gateway start").unwrap().is_debug());
    }
}
