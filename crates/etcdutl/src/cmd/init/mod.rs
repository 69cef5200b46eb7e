//! `etcdutl init`: certificates and settings for the machines of a cluster.
mod adoption;
mod folder;
mod pki;
mod plan;
mod rotation;
mod texts;

use std::path::Path;

use bytes::Bytes;
use cli::failure::code;
use cli::flag::flag;
use cli::{Failure, Flags, Kind};
use folder::Folder;
use pki::{Authority, Subject, Validity};
use plan::{Member, Plan};
use rand::{Rng, TryRngCore};
use rotation::Step;

use crate::{Command, file};

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

pub static COMMAND: Command = Command {
    usage: "init <dir> [<name>=<address>[,<address>...]]...",
    about: "Writes mTLS certificates and settings to bootstrap a cluster",
    details: "Writes a folder for each member, to be copied to /etc/etcd, and <dir>/admin/env for etcdctl:\n\n  \
              etcdutl init cluster m1=10.0.0.1 m2=10.0.0.2 m3=10.0.0.3\n\n\
              An address is an IP address or a host name. The first is advertised, and the certificates list all.\n\
              Run it again to add a member, a client or the backup. Each run renews the certificates that have\n\
              expired or will within 30 days. Keys, and your changes to etcd.conf.yml, are kept.\n\
              The CAs last ten years, and are renewed when they would expire before a new certificate.",
    flags: &[
        flag(
            "adopt",
            Kind::Text,
            "",
            "rebuild a lost <dir> from this copy of a member's /etc/etcd, with new CAs and the same backup key",
        ),
        flag(
            "backup-url",
            Kind::Text,
            "",
            "turn on the continuous backup with a new key, as in file:///mnt/backup or s3://bucket/path",
        ),
        flag(
            "client",
            Kind::List,
            "",
            "write <dir>/clients/<name> with a certificate for this user, and <name>-http.pem for HTTP with a password",
        ),
        flag(
            "days",
            Kind::Int,
            "365",
            "lifetime of new certificates of members and clients; later runs remember it",
        ),
        flag(
            "forget",
            Kind::List,
            "",
            "stop writing files for this member or client; its certificates stay valid",
        ),
        flag(
            "new-ca",
            Kind::Text,
            "",
            "replace the CAs and all TLS keys of a running cluster in three runs: trust, issue, retire",
        ),
        flag("renew", Kind::Bool, "false", "renew the certificates of all members and clients now"),
    ],
    run: Some(run),
    ..Command::DEFAULTS
};

const PLAN_FILE: &str = "cluster.json";
const ADMIN: &str = "root";
const BACKUP_KEY: &str = "admin/backup.key";

fn run(flags: &Flags, args: &[Bytes]) -> std::result::Result<(), Failure> {
    let Some((dir, members)) = args.split_first().filter(|(dir, _)| {
        !dir.is_empty() && !dir.rsplit(|byte| *byte == b'/').take(1).any(|name| name.contains(&b'='))
    }) else {
        return Err(Failure::args(
            "init requires a directory first, as in: etcdutl init cluster m1=10.0.0.1",
        ));
    };
    if flags.text("write-out") != "simple" {
        return Err(Failure::args("init only prints text; leave out -w"));
    }
    init(flags, &file::path(dir), members).map_err(|error| Failure::new(code::GENERAL, error.to_string()))
}

fn init(flags: &Flags, dir: &Path, members: &[Bytes]) -> Result<()> {
    let mut folder = Folder::new(dir)?;
    let stored = read_plan(&mut folder, dir, flags)?;
    let adopts = !flags.text("adopt").is_empty();
    let mut before = stored.unwrap_or_else(Plan::new);
    let forgotten = flags.list("forget");
    forgotten.iter().filter(|name| *name != ADMIN).try_for_each(|name| before.forget(name, dir))?;
    let mut plan = before.clone();
    if flags.changed("days") {
        plan.days = Some(flags.int("days"));
    }
    let mut validity = Validity::new(plan.days.unwrap_or(flags.int("days")), flags.is_on("renew"))?;
    if adopts {
        adoption::adopt(&mut folder, &mut plan, Path::new(flags.text("adopt")))?;
    }
    let step = Step::parse(flags.text("new-ca"), before.rotation)?;
    if let Some(step) = step {
        validity.replaces_keys = step == Step::Issue && before.rotation == Some(Step::Trust);
        rotation::begin(&mut folder, &mut plan, step)?;
    }
    let members = members.iter().map(|arg| Member::parse(&String::from_utf8_lossy(arg)));
    plan.extend(members.collect::<Result<_>>()?, flags.list("client"), flags.text("backup-url"))?;

    let is_new = before.members.is_empty();
    let clients = Authority::open(&mut folder, "ca", is_new, validity)?;
    let peers = Authority::open(&mut folder, "peer-ca", is_new, validity)?;
    write_members(&mut folder, &before, &plan, [&clients, &peers], validity)?;
    let is_admin_new = is_new || forgotten.iter().any(|name| name == ADMIN);
    write_users(&mut folder, &before, &plan, &clients, is_admin_new, validity)?;

    rotation::finish(&mut folder, &mut plan)?;
    // This file is the last, so that it lists nobody whose key is missing.
    folder.set(PLAN_FILE, serde_json::to_string_pretty(&plan)? + "\n")?;
    let changed = folder.write()?;
    let report = match step {
        Some(step) => texts::rotation_report(dir, step),
        None if adopts => texts::adoption_report(dir, &plan),
        None => texts::report(dir, &changed, &before, &plan),
    };
    print!("{report}");
    Ok(())
}

/// Returns the plan of an earlier run, or `None` for a new directory. Fails if the flags need the other.
fn read_plan(folder: &mut Folder, dir: &Path, flags: &Flags) -> Result<Option<Plan>> {
    let stored = folder
        .read(PLAN_FILE)?
        .map(|text| serde_json::from_str(text.trim_start_matches('\u{feff}')))
        .transpose();
    let stored: Option<Plan> =
        stored.map_err(|error| format!("{PLAN_FILE}: {error}; correct it, or restore it from a copy"))?;
    if stored.is_none() && ["ca/ca.key", "admin/root.key"].iter().any(|key| dir.join(key).exists()) {
        return Err(format!("the directory has keys, but no {PLAN_FILE}; put it back, or name a new directory for a new cluster").into());
    }
    if !flags.text("adopt").is_empty() && stored.is_some() {
        return Err(
            "--adopt needs a new directory; to replace the CAs of this one, use --new-ca=trust".into()
        );
    }
    if !flags.text("new-ca").is_empty() && stored.is_none() {
        return Err("--new-ca needs the directory of the cluster; if that is lost, use --adopt".into());
    }
    Ok(stored)
}

/// Gives each member its certificates, its settings and the key of the backup.
fn write_members(
    folder: &mut Folder,
    before: &Plan,
    plan: &Plan,
    [clients, peers]: [&Authority; 2],
    validity: Validity,
) -> Result<()> {
    let new_key = || Ok(backup::Keys::format(rand::rngs::OsRng.unwrap_err().random()).1);
    let backup_key = plan
        .backup_url
        .as_ref()
        .map(|_| folder.key(BACKUP_KEY, before.backup_url.is_none(), new_key))
        .transpose()?;
    if backup_key.as_ref().is_some_and(|key| backup::Keys::parse(key).is_err()) {
        return Err(format!("{BACKUP_KEY} is not a key; restore it from a member").into());
    }
    for member in &plan.members {
        let (name, is_new) = (&member.name, before.member(&member.name).is_none());
        for (authority, role) in [(clients, "server"), (peers, "peer")] {
            let renews = validity.renews || before.member(name) != Some(member);
            let subject = (Subject::Name(&format!("{name}-{role}")), member.certified_addresses());
            authority.issue(folder, [name, role], subject, is_new, Validity { renews, ..validity })?;
        }
        let path = format!("{name}/etcd.conf.yml");
        let mut config = folder
            .read(&path)?
            .filter(|text| !text.trim().is_empty())
            .unwrap_or_else(|| texts::config(plan, member));
        if let Some((url, key)) = plan.backup_url.as_ref().zip(backup_key.as_ref()) {
            folder.key(&format!("{name}/backup.key"), true, || Ok(key.clone()))?;
            config += &texts::missing_backup_lines(&config, url);
        }
        config += texts::missing_growth_lines(&config, plan);
        folder.set(&path, config)?;
    }
    Ok(())
}

/// Gives the administrator and each client their certificates and their `env`.
fn write_users(
    folder: &mut Folder,
    before: &Plan,
    plan: &Plan,
    clients: &Authority,
    is_admin_new: bool,
    validity: Validity,
) -> Result<()> {
    let users =
        plan.clients.iter().map(|name| (format!("clients/{name}"), &**name, !before.clients.contains(name)));
    for (place, name, is_new) in [("admin".to_owned(), ADMIN, is_admin_new)].into_iter().chain(users) {
        clients.issue(folder, [&place, name], (Subject::Name(name), Vec::new()), is_new, validity)?;
        if name != ADMIN {
            let file = format!("{name}-http");
            clients.issue(folder, [&place, &file], (Subject::Unit(&file), Vec::new()), true, validity)?;
        }
        folder.set(&format!("{place}/env"), texts::env(plan, &folder.path(&place), name))?;
    }
    Ok(())
}
