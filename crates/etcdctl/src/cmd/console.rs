//! `etcdctl console`: serves a web page that shows a cluster or a snapshot.
use std::io::ErrorKind;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;

use client::{Client, Options};
use console::{Cluster, Past, Server, Snapshot, Source};
use diagnosis::members::is_unavailable;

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
              machine, forward the port from there: ssh -L 2390:127.0.0.1:2390 HOST",
    flags: &[
        flag("allow-writes", Kind::Bool, "false", "allow creating, editing, deleting and restoring keys"),
        past::BACKUP_CLOUD_METADATA,
        past::BACKUP_KEY_FILE,
        past::BACKUP_URL,
        past::KUBERNETES_PREFIX,
        flag(
            "listen",
            Kind::Text,
            "127.0.0.1:2390",
            "loopback address of the page; a free port if the default is in use",
        ),
        members::METRICS_URL,
        flag("no-browser", Kind::Bool, "false", "only print the address"),
        flag("since", Kind::Text, "24h", "list the changes in the backup from this time on"),
        flag("snapshot", Kind::Text, "", "show this snapshot file instead of a cluster, without changing it"),
    ],
    run: Some(|call| Box::pin(serve(call))),
    ..DEFAULTS
};

async fn serve(Call { mut flags, args, .. }: Call) -> Result<(), Failure> {
    if !args.is_empty() {
        return Err(Failure::args("console command accepts no arguments; use --endpoints or --snapshot"));
    }
    let server = listen(&flags).await?;
    let backup = past::backup(&flags, &["since"])?;
    if let Some(backup) = &backup {
        let _progress = terminal::progress::spinner("listing the backup");
        backup.check().await?;
    }
    let source = match flags.changed("snapshot") {
        true => Source::Snapshot(open_snapshot(&flags).await?),
        false => Source::Cluster(connect(&mut flags).await?),
    };
    println!("{}", server.url());
    let mode = if flags.is_on("allow-writes") { "allows writes" } else { "is read-only" };
    eprintln!("The console at this address {mode}. Press Ctrl-C to stop it.");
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
    let signals = backup.is_some().then(Signals::with_hangup).transpose()?;
    let serve = server.run(source, Past::new(past::registry(&flags), backup, flags.text("since").to_owned()));
    let Some(mut signals) = signals else { match serve.await {} };
    // Dropping the server removes the files of a replay.
    tokio::select! {
        never = serve => match never {},
        () = signals.next() => Ok(()),
    }
}

async fn listen(flags: &Flags) -> Result<Server, Failure> {
    let address = loopback_address(flags.text("listen"))?;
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

fn loopback_address(text: &str) -> Result<SocketAddr, Failure> {
    let port = text.strip_prefix("localhost:").or(text.strip_prefix(':')).unwrap_or(text);
    match port
        .parse()
        .map(|port: u16| (Ipv4Addr::LOCALHOST, port).into())
        .or_else(|_| text.parse::<SocketAddr>())
    {
        Ok(address) if address.ip().is_loopback() => Ok(address),
        Ok(address) => Err(Failure::args(format!(
            "--listen={address} is not a loopback address, and the console has no TLS; \
             reach it from another machine with `ssh -L` or `kubectl port-forward`"
        ))),
        Err(_) => Err(Failure::args(format!(
            "--listen needs an address like 127.0.0.1:2390, not {}",
            golang::quote(text)
        ))),
    }
}

async fn open_snapshot(flags: &Flags) -> Result<Snapshot, Failure> {
    if flags.is_on("allow-writes") {
        return Err(Failure::args("a snapshot is read-only; leave out --allow-writes"));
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
    let global = Global::resolve(flags, "client", false).await?;
    let mut options = Options { on_failed_attempt: None, ..global.options };
    if !flags.changed("max-recv-bytes") {
        options.max_recv_bytes = past::RESPONSE_BYTES_MAX;
    }
    let user = options.user.clone().map(|(name, _)| name);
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
    })
}
