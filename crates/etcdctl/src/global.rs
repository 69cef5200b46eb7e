//! Global flags, their `ETCDCTL_` environment variables, and the resulting client options.
use std::ffi::OsString;
use std::io::IsTerminal as _;
use std::sync::Arc;

use cli::Format;
use client::{ConnectionCallback, FailureCallback, Options};
use terminal::prompt;
use tls::ClientFiles;

use crate::connections::{self, Tracker};
use crate::failure::{Failure, code};
use crate::flag::{Flag, Flags, Kind, flag, short, values};
use crate::print::Style;
use crate::{log, past};

const PREFIX: &str = "ETCDCTL_";
/// Variables that only `watch` reads.
const WATCH_VARIABLES: [&str; 2] = ["ETCDCTL_WATCH_KEY", "ETCDCTL_WATCH_RANGE_END"];

/// The global flags in alphabetical order.
pub static FLAGS: &[Flag] = &[
    flag("auth-jwt-token", Kind::Text, "", "JWT to present instead of a user and password"),
    flag("cacert", Kind::Text, "", "CA bundle to check server certificates with"),
    flag("cert", Kind::Text, "", "client certificate file for mutual TLS (mTLS)"),
    flag("command-timeout", Kind::Duration, "5s", "timeout of a short command, without connecting"),
    flag("debug", Kind::Bool, "false", "print the effective settings, and log attempts to connect"),
    flag("dial-timeout", Kind::Duration, "2s", "timeout of an attempt to connect"),
    short('d', flag("discovery-srv", Kind::Text, "", "domain whose SRV records name the endpoints")),
    flag("discovery-srv-name", Kind::Text, "", "service name to query in SRV discovery"),
    flag("endpoints", Kind::List, "127.0.0.1:2379", "gRPC endpoints"),
    flag("hex", Kind::Bool, "false", "print keys and values byte by byte in hex"),
    flag("insecure-discovery", Kind::Bool, "true", "accept SRV records of plaintext endpoints"),
    flag(
        "insecure-skip-tls-verify",
        Kind::Bool,
        "false",
        "do not check server certificates (for tests only)",
    ),
    flag("insecure-transport", Kind::Bool, "true", "no TLS unless certificates are given"),
    flag(
        "keepalive-time",
        Kind::Duration,
        "2s",
        "idle time before a keep-alive ping (at least 10s are used)",
    ),
    flag("keepalive-timeout", Kind::Duration, "6s", "time to wait for the response to a ping"),
    flag("key", Kind::Text, "", "client key file for TLS"),
    flag("max-recv-bytes", Kind::Int, "0", "largest response in bytes (0 means 2147483647)"),
    flag("max-request-bytes", Kind::Int, "0", "largest request in bytes (0 means 2 MiB)"),
    flag("password", Kind::Text, "", "password of --user, if that only contains the name"),
    flag("user", Kind::Text, "", "name or name:password (prompts for a missing password)"),
    values(
        &["fields", "json", "protobuf", "simple", "table"],
        short(
            'w',
            flag("write-out", Kind::Text, "simple", "output format (fields, json, protobuf, simple, table)"),
        ),
    ),
];

/// Validated settings from flags and environment.
pub struct Global {
    pub style: Style,
    pub options: Options,
    pub command_timeout: std::time::Duration,
}

impl Global {
    /// Sets flags from the environment and converts them to client options. `logger` is the logger name in log lines.
    pub async fn resolve(flags: &mut Flags, logger: &'static str) -> Result<Global, Failure> {
        from_environment(flags)?;
        Global::from_flags(flags, logger).await
    }

    /// Like [`Global::resolve`], without a warning about the variables that only `watch` reads.
    pub async fn resolve_for_watch(flags: &mut Flags, logger: &'static str) -> Result<Global, Failure> {
        read_environment(flags, &WATCH_VARIABLES)?;
        Global::from_flags(flags, logger).await
    }

    async fn from_flags(flags: &Flags, logger: &'static str) -> Result<Global, Failure> {
        if flags.is_on("debug") {
            for flag in FLAGS {
                eprintln!("{}={}", variable(flag.name), effective_value(flags, flag));
            }
        }

        let format = Format::from_flags(flags)?;
        for name in ["cert", "key", "cacert"] {
            if flags.changed(name) && flags.text(name).is_empty() {
                return Err(Failure::args(format!("empty string is passed to --{name} option")));
            }
        }

        let limit = |name: &str, default: usize| match usize::try_from(flags.int(name)) {
            Ok(0) | Err(_) => default,
            Ok(bytes) => bytes,
        };
        let defaults = Options::default();
        let token = Some(flags.text("auth-jwt-token").to_owned()).filter(|token| !token.is_empty());
        let options = Options {
            endpoints: endpoints(flags).await?,
            tls: tls_files(flags, ""),
            dial_timeout: flags.duration("dial-timeout"),
            keepalive_time: flags.duration("keepalive-time"),
            keepalive_timeout: flags.duration("keepalive-timeout"),
            user: if token.is_some() { None } else { user(flags, "", "Password: ")? },
            token,
            max_send_bytes: limit("max-request-bytes", defaults.max_send_bytes),
            max_recv_bytes: limit("max-recv-bytes", defaults.max_recv_bytes),
            on_failed_attempt: Some(on_failed_attempt(flags, logger)),
            on_connection: Some(on_connection(flags, logger, &connections::CLUSTER)),
            ..defaults
        };

        let style = Style { format, hex: flags.is_on("hex"), value_only: false, decode: false };
        Ok(Global { style, options, command_timeout: flags.duration("command-timeout") })
    }

    /// Returns the options for the second cluster of a command, whose flags begin with `dest-`.
    pub fn destination(&self, flags: &Flags, endpoint: String, user: Option<(String, String)>) -> Options {
        Options {
            endpoints: vec![endpoint],
            tls: tls_files(flags, "dest-"),
            flag_prefix: "--dest-",
            user,
            token: None,
            on_connection: Some(on_connection(flags, "etcd-client", &connections::DESTINATION)),
            ..self.options.clone()
        }
    }
}

/// Scripts get etcd's log lines. On a terminal, these would hide the error.
fn on_failed_attempt(flags: &Flags, logger: &'static str) -> Arc<FailureCallback> {
    if std::io::stderr().is_terminal() && !flags.is_on("debug") {
        Arc::new(|failed| connections::CLUSTER.warn_once(failed))
    } else {
        Arc::new(move |failed| log::failed_attempt(logger, failed))
    }
}

fn on_connection(flags: &Flags, logger: &'static str, tracker: &'static Tracker) -> Arc<ConnectionCallback> {
    let is_logged = flags.is_on("debug");
    Arc::new(move |endpoint, event| {
        if is_logged {
            log::connection(logger, endpoint, event);
        }
        tracker.observe(endpoint, event);
    })
}

/// Returns the environment variable of a flag.
pub fn variable(name: &str) -> String {
    format!("{PREFIX}{}", name.to_uppercase().replace('-', "_"))
}

/// Returns the variable of a flag, unless it is unset or empty.
fn value_of_variable(flag: &str) -> Option<OsString> {
    std::env::var_os(variable(flag)).filter(|value| !value.is_empty())
}

/// Returns the format from the flag or its variable, for a command that checks it before it connects.
pub fn format(flags: &Flags) -> Result<Format, Failure> {
    let mut flags = flags.clone();
    if let Some(flag) = flags.by_name("write-out") {
        fill(&mut flags, flag)?;
    }
    Format::from_flags(&flags)
}

/// Returns whether a command that prints either text or JSON is to print JSON. Refuses other formats.
pub fn is_json(flags: &Flags) -> Result<bool, Failure> {
    format(flags)?.is_json()
}

/// Gives a flag that is not set the value of its variable.
fn fill(flags: &mut Flags, flag: &'static Flag) -> Result<(), Failure> {
    let Some(value) = value_of_variable(flag.name).filter(|_| !flags.changed(flag.name)) else {
        return Ok(());
    };
    let name = variable(flag.name);
    let value = value.into_string().map_err(|_| Failure::args(format!("{name} is not valid UTF-8")))?;
    // Like etcdctl, ignore invalid values.
    let _ = flags.set(flag, &value);
    if flag.name == "endpoints" {
        connections::CLUSTER.set_origin("ETCDCTL_ENDPOINTS");
    }
    Ok(())
}

/// Returns the flags whose variables belong to another user than that of `--user`.
fn foreign_secrets(flags: &Flags) -> &'static [&'static str] {
    if !flags.changed("user") {
        return &[];
    }
    // Scripts for Go's etcdctl give the name in the flag, and keep only its password in the environment.
    let is_password_of_flag = value_of_variable("user").is_none() && !flags.text("user").contains(':');
    if is_password_of_flag { &["auth-jwt-token"] } else { &["auth-jwt-token", "password"] }
}

/// Gives the flags that are not set the values of their variables.
pub fn from_environment(flags: &mut Flags) -> Result<(), Failure> {
    read_environment(flags, &[])
}

/// Fills the flags, and warns about each `ETCDCTL_` variable that neither has a flag nor is among `command_variables`.
fn read_environment(flags: &mut Flags, command_variables: &[&str]) -> Result<(), Failure> {
    let discarded = foreign_secrets(flags);
    for flag in FLAGS.iter().filter(|flag| !discarded.contains(&flag.name)) {
        fill(flags, flag)?;
    }

    let names = std::env::vars_os().map(|(name, _)| name.to_string_lossy().into_owned());
    for name in names.filter(|name| name.starts_with(PREFIX)) {
        let known = FLAGS.iter().any(|flag| variable(flag.name) == name);
        let known = known || command_variables.contains(&name.as_str());
        // Scripts for etcd 3.5 select the only API that is left, and some of them parse stderr.
        let selects_v3 = name == "ETCDCTL_API" && std::env::var_os(&name).is_some_and(|value| value == "3");
        if !known && !selects_v3 {
            // Unlike Go's etcdctl, omit the value, because it may be a password.
            let fields = [("environment-variable", name.as_str())];
            log::line("warn", None, "etcdctl/global.rs", "unrecognized environment variable", &fields);
        }
    }
    Ok(())
}

/// Returns the flags with which a printed command reaches the same keys, quoted for a shell and without secrets. Must
/// be called before the environment is read, so that the command repeats no variables.
pub fn repeat(flags: &Flags) -> Vec<String> {
    let word = |flag: &Flag| {
        let value = match flag.name {
            "password" | "auth-jwt-token" | "write-out" | "debug" | "hex" => return None,
            "user" if !flags.changed("password") => flags.text("user").split(':').next()?.to_owned(),
            "user" => flags.text("user").to_owned(),
            "endpoints" => flags.list("endpoints").join(","),
            _ => effective_value(flags, flag),
        };
        Some(format!("--{}={}", flag.name, bulk::shell_word(value.as_bytes())))
    };
    FLAGS
        .iter()
        .chain([&past::KUBERNETES_PREFIX])
        .filter(|flag| flags.changed(flag.name))
        .filter_map(word)
        .collect()
}

/// Returns the value as printed by `--debug`.
fn effective_value(flags: &Flags, flag: &Flag) -> String {
    let is_secret = match flag.name {
        "password" | "auth-jwt-token" => true,
        "user" => flags.text("user").contains(':'),
        _ => false,
    };
    if is_secret && !flags.text(flag.name).is_empty() {
        return "<value removed>".to_owned();
    }
    match flag.kind {
        Kind::Bool => flags.is_on(flag.name).to_string(),
        Kind::Uint => flags.uint(flag.name).to_string(),
        Kind::Int => flags.int(flag.name).to_string(),
        Kind::Duration => golang::duration(flags.duration(flag.name)),
        Kind::List => format!("[{}]", flags.list(flag.name).join(",")),
        Kind::Text => flags.text(flag.name).to_owned(),
    }
}

/// Returns the endpoints that DNS lists for `--discovery-srv`. If there are none, returns `--endpoints`.
async fn endpoints(flags: &Flags) -> Result<Vec<String>, Failure> {
    let mut found = match flags.text("discovery-srv") {
        "" => Vec::new(),
        domain => client::srv::endpoints(domain, flags.text("discovery-srv-name"))
            .await
            .map_err(|error| Failure::new(code::GENERAL, error))?,
    };
    if !flags.is_on("insecure-discovery") {
        found.retain(|endpoint| {
            let is_secure = endpoint.starts_with("https://");
            if !is_secure {
                eprintln!("ignoring discovered insecure endpoint {}", golang::quote(endpoint));
            }
            is_secure
        });
    }
    Ok(if found.is_empty() { flags.list("endpoints") } else { found })
}

/// Returns the settings for TLS connections if a flag enables TLS. The files are read when the client is created.
/// `prefix` is the prefix of the names of the flags.
fn tls_files(flags: &Flags, prefix: &str) -> Option<ClientFiles> {
    let text = |name| flags.text(&format!("{prefix}{name}")).to_owned();
    let files = ClientFiles {
        ca_file: text("cacert"),
        cert_file: text("cert"),
        key_file: text("key"),
        skip_verify: flags.is_on(&format!("{prefix}insecure-skip-tls-verify")),
        ..ClientFiles::default()
    };
    let uses_tls = files != ClientFiles::default() || !flags.is_on(&format!("{prefix}insecure-transport"));
    uses_tls.then_some(files)
}

/// Returns the name and the password of a user. Prompts for the password if the flags lack it. As in etcd's client,
/// there is no login with an empty name or password.
pub fn user(flags: &Flags, prefix: &str, question: &str) -> Result<Option<(String, String)>, Failure> {
    let user = flags.text(&format!("{prefix}user"));
    let password = flags.text(&format!("{prefix}password"));
    let (name, password) = match (user.split_once(':'), password) {
        (_, password) if !password.is_empty() => (user, password.to_owned()),
        (Some((name, password)), _) => (name, password.to_owned()),
        (None, _) if user.is_empty() => return Ok(None),
        (None, _) => (user, prompt::password(question, std::io::stdout())?),
    };
    Ok(Some((name.to_owned(), password)).filter(|(name, password)| !name.is_empty() && !password.is_empty()))
}
