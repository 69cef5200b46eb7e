//! The flags of `console --login`, and the rules for an address that others can reach.
use std::net::SocketAddr;

use console::Sharing;
use tls::{Acceptor, Files, Protocols, Role};

use crate::failure::{Failure, code};
use crate::flag::Flags;
use crate::global;

/// Returns `None` for the console of one person.
pub fn from_flags(flags: &Flags, address: SocketAddr) -> Result<Option<Sharing>, Failure> {
    let is_loopback = address.ip().is_loopback();
    if !flags.is_on("login") {
        let dependent = ["behind-tls-proxy", "session-timeout", "tls-cert-file", "tls-key-file"];
        if let Some(name) = dependent.into_iter().find(|name| flags.changed(name)) {
            return Err(Failure::args(format!("--{name} is for a shared console; add --login")));
        }
        if !is_loopback {
            return Err(Failure::args(format!(
                "--listen={address} is not a loopback address, and the console has no TLS; \
                 reach it from another machine with `ssh -L` or `kubectl port-forward`, or share it with --login"
            )));
        }
        return Ok(None);
    }

    refuse_own_access(flags)?;
    let sharing = Sharing {
        tls: acceptor(flags)?,
        is_behind_proxy: flags.is_on("behind-tls-proxy"),
        idle_timeout: flags.duration("session-timeout"),
    };
    if sharing.idle_timeout.is_zero() {
        return Err(Failure::args("--session-timeout must be above zero, such as 30m"));
    }
    if !is_loopback && sharing.tls.is_none() && !sharing.is_behind_proxy {
        return Err(Failure::args(format!(
            "passwords would reach --listen={address} unencrypted; give --tls-cert-file and --tls-key-file, \
             or --behind-tls-proxy if a proxy provides TLS"
        )));
    }
    Ok(Some(sharing))
}

/// Refuses what would give the console data that the cluster has not given to a visitor.
fn refuse_own_access(flags: &Flags) -> Result<(), Failure> {
    if flags.changed("snapshot") {
        return Err(Failure::args(
            "a snapshot cannot check passwords; give only one of --login and --snapshot",
        ));
    }
    let is_set = |name: &&str| {
        flags.changed(name) || std::env::var_os(global::variable(name)).is_some_and(|value| !value.is_empty())
    };
    match ["user", "password", "auth-jwt-token"].into_iter().find(is_set) {
        Some(name) => Err(Failure::args(format!(
            "with --login, each visitor is their own user; leave out --{name}, and unset {}",
            global::variable(name)
        ))),
        None => Ok(()),
    }
}

fn acceptor(flags: &Flags) -> Result<Option<Acceptor>, Failure> {
    let files = Files {
        cert_file: flags.text("tls-cert-file").to_owned(),
        key_file: flags.text("tls-key-file").to_owned(),
        ..Files::default()
    };
    if files.is_empty() {
        return Ok(None);
    }
    if files.cert_file.is_empty() || files.key_file.is_empty() {
        return Err(Failure::args("give both --tls-cert-file and --tls-key-file"));
    }

    // Like the peer port, the console speaks only HTTP/1.1.
    let acceptor = Acceptor::new(&files, &Protocols::default(), Role::Peer);
    acceptor.map(Some).map_err(|error| {
        Failure::new(code::GENERAL, format!("{error}; check --tls-cert-file and --tls-key-file"))
    })
}
