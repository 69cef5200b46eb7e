//! `etcdutl init`: certificates and settings for the machines of a cluster.
mod adoption;
mod clients;
mod folder;
mod pki;
mod plan;
mod readiness;
mod rotation;
mod running;
mod texts;

use std::path::Path;

use bytes::Bytes;
use cli::failure::code;
use cli::flag::flag;
use cli::{Failure, Flags, Kind};
use folder::Folder;
use pki::{Authority, Subject, Validity};
use plan::{Member, Plan};
use rand::{RngExt, rand_core::UnwrapErr, rngs::SysRng};
use rotation::Step;
use texts::{MEMBERS_FILE, ROOT_PASSWORD_FILE};

use crate::{Command, file};

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

pub static COMMAND: Command = Command {
    usage: "init <dir> [<name>=<address>[,<address>...]]...",
    about: "Writes mTLS certificates and settings to bootstrap a cluster",
    details: "Writes a folder for each member, to be copied to /etc/etcd, and <dir>/admin/env for etcdctl:\n\n  \
              etcdutl init cluster m1=10.0.0.1 m2=10.0.0.2 m3=10.0.0.3\n\n\
              An address is an IP address or a host name. The first is advertised, and the certificates list all.\n\
              Run it again to change the members, or to add a client or the backup. It prints which files go where:\n\n  \
              etcdutl init cluster m4=10.0.0.4 --remove=m1\n  \
              etcdutl init cluster --client=kube-apiserver:root --client=patroni:/service/\n\n\
              Each run renews the certificates that have expired or will within 30 days. Keys, and your changes to\n\
              etcd.conf.yml, are kept.\n\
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
            "write certificates to <dir>/clients/<name>; <name>:root or <name>:/prefix/ also adds the user to admin/users.sh, \
             and turns on authentication in a new cluster",
        ),
        flag(
            "convert",
            Kind::Bool,
            "false",
            "give the running cluster of an earlier release a members file, if it has the members of <dir>",
        ),
        flag(
            "days",
            Kind::Int,
            "365",
            "lifetime of new certificates of members and clients; later runs remember it",
        ),
        flag("force", Kind::Bool, "false", "go on with --new-ca although the previous step is not complete"),
        flag(
            "forget",
            Kind::List,
            "",
            "drop this client or member after you have deleted its folder; its certificates stay valid",
        ),
        flag(
            "new-ca",
            Kind::Text,
            "",
            "replace the CAs and all TLS keys of a running cluster in three runs: trust, issue, retire",
        ),
        flag(
            "remove",
            Kind::List,
            "",
            "take this member out of the members file, so that the leader removes it",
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
    if flags.is_on("force") && flags.text("new-ca").is_empty() {
        return Err(Failure::args("--force applies only to --new-ca; leave it out"));
    }
    let changes_members = !members.is_empty() || flags.changed("remove") || flags.is_on("convert");
    if changes_members && !flags.text("new-ca").is_empty() {
        return Err(Failure::args("--new-ca cannot change the members too; do that in a run of its own"));
    }
    init(flags, &file::path(dir), members).map_err(|error| Failure::new(code::GENERAL, error.to_string()))
}

fn init(flags: &Flags, dir: &Path, members: &[Bytes]) -> Result<()> {
    let mut folder = Folder::new(dir)?;
    let stored = read_plan(&mut folder, dir, flags)?;
    let adopts = !flags.text("adopt").is_empty();
    let creates_cluster = stored.is_none() && !adopts;
    let is_first_run = stored.is_none();
    let stored = stored.unwrap_or_else(Plan::new);

    // `before` has the members and clients that keep their keys.
    let mut before = stored.clone();
    let forgotten = flags.list("forget");
    forgotten.iter().filter(|name| *name != ADMIN).try_for_each(|name| before.forget(name, dir))?;
    flags.list("remove").iter().try_for_each(|name| before.remove(name))?;
    before.removed.retain(|member| dir.join(&member.name).exists());

    let mut plan = before.clone();
    let members = members.iter().map(|arg| Member::parse(&String::from_utf8_lossy(arg)));
    let joins = !is_first_run && (plan.has_members_file || !plan.members.is_empty());
    plan.add_members(members.collect::<Result<_>>()?, joins)?;
    plan.add_clients(&flags.list("client"))?;
    if adopts {
        adoption::adopt(&mut folder, &mut plan, Path::new(flags.text("adopt")))?;
    }
    plan.set_backup_url(flags.text("backup-url"))?;
    if flags.changed("days") {
        plan.days = Some(flags.int("days"));
    }
    let mut validity = Validity::new(plan.days.unwrap_or(flags.int("days")), flags.is_on("renew"))?;
    if flags.is_on("convert") && !plan.has_members_file {
        running::compare_members(&folder, &plan)?;
        plan.has_members_file = true;
    }

    let step = Step::parse(flags.text("new-ca"), before.rotation)?;
    let mut checks = String::new();
    if let Some(step) = step {
        if before.rotation.is_some_and(|last| last != step) {
            checks = readiness::check(&folder, &before, step, flags.is_on("force"))?;
        }
        validity.replaces_keys = step == Step::Issue && before.rotation == Some(Step::Trust);
        rotation::begin(&mut folder, &mut plan, step)?;
    }

    let password_file = format!("admin/{ROOT_PASSWORD_FILE}");
    if creates_cluster && !plan.access.is_empty() && folder.read(&password_file)?.is_none() {
        folder.set(&password_file, clients::new_password())?;
    }
    let clients = Authority::open(&mut folder, "ca", is_first_run, validity)?;
    let peers = Authority::open(&mut folder, "peer-ca", is_first_run, validity)?;
    write_members(&mut folder, &before, &plan, [&clients, &peers], validity)?;
    if plan.has_members_file {
        write_members_files(&mut folder, &plan, creates_cluster)?;
    }
    let is_admin_new = is_first_run || forgotten.iter().any(|name| name == ADMIN);
    write_users(&mut folder, &before, &plan, &clients, is_admin_new, validity)?;
    clients::write(&mut folder, &plan)?;

    rotation::finish(&mut folder, &mut plan)?;
    // This file is the last, so that it lists nobody whose key is missing.
    folder.set(PLAN_FILE, serde_json::to_string_pretty(&plan)? + "\n")?;
    let changed = folder.write()?;
    let report = match step {
        Some(step) => checks + &texts::rotation_report(dir, step, &plan),
        None if adopts => texts::adoption_report(dir, &plan),
        None => texts::Run { dir, changed: &changed, stored: &stored, before: &before, plan: &plan }.report(),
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
    if flags.is_on("convert") && stored.is_none() {
        return Err("--convert needs the directory of the cluster; if that is lost, use --adopt first".into());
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
    let new_key = || Ok(backup::Keys::format(UnwrapErr(SysRng).random()).1);
    let backup_key = plan
        .backup_url
        .as_ref()
        .map(|_| folder.key(BACKUP_KEY, before.backup_url.is_none(), new_key))
        .transpose()?;
    if backup_key.as_ref().is_some_and(|key| backup::Keys::parse(key).is_err()) {
        return Err(format!("{BACKUP_KEY} is not a key; restore it from a member").into());
    }
    let root_password = folder.read(&format!("admin/{ROOT_PASSWORD_FILE}"))?;
    for member in &plan.members {
        let (name, is_new) = (&member.name, before.member(&member.name).is_none());
        for (authority, role) in [(clients, "server"), (peers, "peer")] {
            let renews = validity.renews || before.member(name) != Some(member);
            let subject = (Subject::Name(&format!("{name}-{role}")), member.certified_addresses(role));
            authority.issue(folder, [name, role], subject, is_new, Validity { renews, ..validity })?;
        }
        let path = format!("{name}/etcd.conf.yml");
        let mut config = folder
            .read(&path)?
            .filter(|text| !text.trim().is_empty())
            .unwrap_or_else(|| texts::config(plan, member, root_password.is_some()));
        if let Some(password) = root_password.as_ref().filter(|_| config.contains(ROOT_PASSWORD_FILE)) {
            folder.set(&format!("{name}/{ROOT_PASSWORD_FILE}"), password.clone())?;
        }
        if let Some((url, key)) = plan.backup_url.as_ref().zip(backup_key.as_ref()) {
            folder.key(&format!("{name}/backup.key"), true, || Ok(key.clone()))?;
            config += &texts::missing_backup_lines(&config, url);
        }
        if !plan.has_members_file {
            config += texts::missing_growth_lines(&config, plan);
        } else if !before.has_members_file {
            config += &texts::conversion_lines(&config).map_err(|error| format!("{path}: {error}"))?;
        }
        folder.set(&path, config)?;
    }
    Ok(())
}

/// Gives all members the list. Only the first list permits a bootstrap, because a later one may name only empty machines.
fn write_members_files(folder: &mut Folder, plan: &Plan, creates_cluster: bool) -> Result<()> {
    let list = texts::members_file(plan, creates_cluster);
    for member in plan.members.iter().chain(&plan.removed) {
        let path = format!("{}/{MEMBERS_FILE}", member.name);
        let is_current = folder.read(&path)?.is_some_and(|file| texts::lists_members(&file, plan));
        if creates_cluster || !is_current {
            folder.set(&path, list.clone())?;
        }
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
