//! `etcdctl console`: serves a web page that shows a cluster or a snapshot.
mod sharing;

use std::io::ErrorKind;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine as _};
use client::{Client, Options};
use console::{Cluster, Past, Server, Snapshot, Source};
use diagnosis::members::is_unavailable;
use futures_util::FutureExt;

use crate::call::Call;
use crate::command::{Command, DEFAULTS};
use crate::failure::{Failure, code};
use crate::flag::{Flags, Kind, flag};
use crate::global::{self, Global};
use crate::signals::Signals;
use crate::{help, members, past};

pub static COMMAND: Command = Command {
    usage: "console",
    group: help::MAINTENANCE,
    about: "See the cluster and its data in a browser",
    details: "See the cluster and its data in a browser: members, problems and load; keys with their history;\n\
              what fills the database; leases, users and roles. Kubernetes objects are shown as YAML.\n\n\
              The page is served on this machine until you press Ctrl-C. It reaches the cluster with the usual\n\
              flags for endpoints, certificates and the user, and also works with Go etcd:\n\n  \
              etcdctl console --endpoints=10.0.0.1:2379 --cacert=ca.crt --cert=client.crt --key=client.key\n  \
              etcdctl console --allow-writes --backup-url=s3://bucket/prod --backup-key-file=backup.key\n  \
              etcdctl console --snapshot=backup.db\n\n\
              The printed address has a token, which gives access to the data. If the browser runs on another\n\
              machine, forward the port from there: ssh -L 2390:127.0.0.1:2390 HOST\n\n\
              With --login, a team shares the console. Each visitor logs in as a user of the cluster, and can do only\n\
              what that user can:\n\n  \
              etcdctl console --login --listen=0.0.0.0:2390 --tls-cert-file=console.crt --tls-key-file=console.key",
    flags: &[
        flag(
            "allow-admin",
            Kind::Bool,
            "false",
            "allow root to change users and roles, and to revoke leases",
        ),
        flag(
            "allow-writes",
            Kind::Bool,
            "false",
            "allow all changes of keys, such as editing, uploading and restoring",
        ),
        past::BACKUP_CLOUD_METADATA,
        past::BACKUP_KEY_FILE,
        past::BACKUP_URL,
        flag(
            "behind-tls-proxy",
            Kind::Bool,
            "false",
            "with --login: all visitors come through a proxy that provides TLS",
        ),
        past::KUBERNETES_PREFIX,
        flag(
            "listen",
            Kind::Text,
            "127.0.0.1:2390",
            "address of the page, on loopback unless with --login; a free port if the default is in use",
        ),
        flag(
            "login",
            Kind::Bool,
            "false",
            "serve a team, in which each visitor logs in as a user of the cluster",
        ),
        members::METRICS_URL,
        flag("no-browser", Kind::Bool, "false", "only print the address"),
        flag(
            "session-timeout",
            Kind::Duration,
            "30m",
            "with --login: end a session that is unused for this long",
        ),
        flag("since", Kind::Text, "24h", "list the changes in the backup from this time on"),
        flag("snapshot", Kind::Text, "", "show this snapshot file instead of a cluster, without changing it"),
        flag("tls-cert-file", Kind::Text, "", "with --login: certificate that the console shows to browsers"),
        flag("tls-key-file", Kind::Text, "", "with --login: key of --tls-cert-file"),
    ],
    run: Some(|call| Box::pin(serve(call))),
    ..DEFAULTS
};

async fn serve(Call { mut flags, args, .. }: Call) -> Result<(), Failure> {
    if !args.is_empty() {
        return Err(Failure::args("console command accepts no arguments; use --endpoints or --snapshot"));
    }

    let is_json = global::is_json(&flags)?;
    let address = listen_address(flags.text("listen"))?;
    let sharing = sharing::from_flags(&flags, address)?;
    let server = listen(&flags, address).await?;

    let backup = past::backup(&mut flags, &["since"])?;
    if let Some(backup) = &backup {
        let _progress = terminal::progress::spinner("listing the backup");
        backup.cluster_ids().await?;
    }

    let has_backup = backup.is_some();
    let past = Past::new(past::registry(&flags), backup, flags.text("since").to_owned());
    let serve = match sharing {
        Some(sharing) => {
            let cluster = connect(&mut flags).await?;
            let scheme = if sharing.tls.is_some() { "https" } else { "http" };
            print_url(&format!("{scheme}://{}/", server.address()), is_json);
            eprintln!(
                "The console at this address asks for a login, and {}. Press Ctrl-C to stop it.",
                mode(&flags)
            );
            server.run_shared(cluster, past, sharing).boxed_local()
        }
        None => {
            let source = if flags.changed("snapshot") {
                Source::Snapshot(open_snapshot(&flags).await?)
            } else {
                Source::Cluster(connect(&mut flags).await?)
            };
            announce(&server, &flags, is_json);
            server.run(source, past).boxed_local()
        }
    };

    // The first process of a container ignores a signal that it does not handle.
    let handles_signals = has_backup || flags.is_on("login");
    if !handles_signals {
        match serve.await {}
    }
    let mut signals = Signals::with_hangup()?;

    // Dropping the server removes the files of a replay.
    tokio::select! {
        never = serve => match never {},
        () = signals.next() => Ok(()),
    }
}

fn mode(flags: &Flags) -> &'static str {
    match (flags.is_on("allow-writes"), flags.is_on("allow-admin")) {
        (true, true) => "allows writes and changes of access",
        (true, false) => "allows writes",
        (false, true) => "allows changes of access",
        (false, false) => "is read-only",
    }
}

fn print_url(url: &str, is_json: bool) {
    if is_json { println!("{}", serde_json::json!({"url": url})) } else { println!("{url}") }
}

/// Prints the address with the token, and opens a browser.
fn announce(server: &Server, flags: &Flags, is_json: bool) {
    print_url(&server.url(), is_json);
    eprintln!("The console at this address {}. Press Ctrl-C to stop it.", mode(flags));
    if !flags.is_on("no-browser") {
        let url = server.single_use_url();
        // Some launchers only return when the browser ends.
        std::thread::spawn(move || {
            if open::that(url).is_err() {
                eprintln!(
                    "No browser could be started. Open the address yourself; `etcdctl console --help` shows how over SSH."
                );
            }
        });
    }
}

async fn listen(flags: &Flags, address: SocketAddr) -> Result<Server, Failure> {
    let bound = match Server::bind(address).await {
        Err(error) if error.kind() == ErrorKind::AddrInUse && !flags.changed("listen") => {
            Server::bind(SocketAddr::new(address.ip(), 0)).await
        }
        bound => bound,
    };
    bound.map_err(|error| {
        Failure::new(
            code::GENERAL,
            format!(
                "cannot listen on {address}: {}; choose another port with --listen",
                golang::io_error(&error)
            ),
        )
    })
}

fn listen_address(text: &str) -> Result<SocketAddr, Failure> {
    let port = text.strip_prefix("localhost:").or(text.strip_prefix(':')).unwrap_or(text);
    if let Ok(port) = port.parse::<u16>() {
        return Ok((Ipv4Addr::LOCALHOST, port).into());
    }
    text.parse().map_err(|_| {
        Failure::args(format!("--listen needs an address like 127.0.0.1:2390, not {}", golang::quote(text)))
    })
}

async fn open_snapshot(flags: &Flags) -> Result<Snapshot, Failure> {
    if let Some(name) = ["allow-writes", "allow-admin"].into_iter().find(|name| flags.is_on(name)) {
        return Err(Failure::args(format!("a snapshot is read-only; leave out --{name}")));
    }
    if let Some(name) = ["endpoints", "metrics-url", "user"].into_iter().find(|name| flags.changed(name)) {
        eprintln!("--{name} has no effect with --snapshot.");
    }
    let _progress = terminal::progress::spinner("reading the snapshot");
    Snapshot::open(Path::new(flags.text("snapshot")))
        .await
        .map_err(|error| Failure::new(code::GENERAL, error))
}

/// Fails for wrong files and passwords. A cluster that is down is explained by the page.
async fn connect(flags: &mut Flags) -> Result<Cluster, Failure> {
    let repeated = global::repeat(flags);
    let global = Global::resolve(flags, "client").await?;
    let mut options = Options { on_failed_attempt: None, ..global.options };
    if !flags.changed("max-recv-bytes") {
        options.max_recv_bytes = past::RESPONSE_BYTES_MAX;
    }
    let user = user_name(&options);
    let client = match Client::connect(options.clone()).await {
        Err(error) if is_unavailable(&error) => Client::connect_lazily(options),
        connected => connected,
    };
    Ok(Cluster {
        client: client.map_err(members::connection_failure)?.with_timeout(Some(global.command_timeout)),
        user,
        flags: repeated,
        sample_timeout: members::sample_timeout(flags),
        metrics_urls: flags.list("metrics-url"),
        allows_writes: flags.is_on("allow-writes"),
        allows_admin: flags.is_on("allow-admin"),
        is_visitor: false,
    })
}

/// Returns the name that the cluster takes from the password, the JWT or the certificate.
fn user_name(options: &Options) -> Option<String> {
    let name = match (&options.user, &options.token) {
        (Some((name, _)), _) => name.clone(),
        (None, Some(token)) => {
            let claims = BASE64_URL_SAFE_NO_PAD.decode(token.split('.').nth(1)?).ok()?;
            serde_json::from_slice::<serde_json::Value>(&claims).ok()?["username"].as_str()?.to_owned()
        }
        (None, None) => tls::common_name(&options.tls.as_ref()?.cert_file).ok()?,
    };
    Some(name).filter(|name| !name.is_empty())
}
