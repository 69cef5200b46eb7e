//! `etcdutl init`: certificates and settings for the machines of a cluster.
mod adoption;
mod change;
mod clients;
mod folder;
mod issued;
mod lists;
mod pki;
mod plan;
mod readiness;
mod report;
mod revocation;
mod rotation;
mod running;
mod settings;
mod texts;
mod yaml_file;

use std::path::Path;

use bytes::Bytes;
use change::Change;
use cli::failure::code;
use cli::flag::flag;
use cli::{Failure, Flags, Kind};
use folder::Folder;
use pki::{Authority, Validity};
use plan::{Member, Plan};
use rotation::Step;
use settings::Settings;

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
              Each run writes <dir>/settings.yml into the etcd.conf.yml of all members, and keeps what you have changed there.\n\
              It also renews the certificates that have expired or will within 30 days, and keeps their keys.\n\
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
             and a prefix turns on authentication, as root does in a new cluster",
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
        flag(
            "force",
            Kind::Bool,
            "false",
            "go on with --new-ca or --revoke although the old certificates may be in use",
        ),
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
        flag(
            "revoke",
            Kind::List,
            "",
            "revoke all certificates of this client or member; a current member or root takes two runs, and gets new keys",
        ),
    ],
    run: Some(run),
    ..Command::DEFAULTS
};

const PLAN_FILE: &str = "cluster.json";
const ADMIN: &str = "root";
const ROOT_PASSWORD: &str = "admin/root.password";
const BACKUP_KEY: &str = "admin/backup.key";

/// What a run does with the directory.
#[derive(Clone, Copy, PartialEq)]
enum Mode {
    /// Creates the directory of a new cluster.
    Bootstrap,
    /// Rebuilds the lost directory of a running cluster.
    Adopt,
    /// Changes the directory of an earlier run.
    Update,
}

fn run(flags: &Flags, args: &[Bytes]) -> std::result::Result<(), Failure> {
    let Some((dir, members)) = args.split_first().filter(|(dir, _)| is_directory_argument(dir)) else {
        return Err(Failure::args(
            "init requires a directory first, as in: etcdutl init cluster m1=10.0.0.1",
        ));
    };
    check_flags(flags, members)?;
    init(flags, &file::path(dir), members).map_err(|error| Failure::new(code::GENERAL, error.to_string()))
}

/// Returns false for an empty argument, and for one that looks like `NAME=ADDRESS`.
fn is_directory_argument(arg: &[u8]) -> bool {
    let last_component = arg.rsplit(|byte| *byte == b'/').next().unwrap_or_default();
    !arg.is_empty() && !last_component.contains(&b'=')
}

/// Rejects flags that do not apply, and changes that need separate runs.
fn check_flags(flags: &Flags, members: &[Bytes]) -> std::result::Result<(), Failure> {
    if flags.text("write-out") != "simple" {
        return Err(Failure::args("init only prints text; leave out -w"));
    }
    if flags.is_on("force") && flags.text("new-ca").is_empty() && !flags.changed("revoke") {
        return Err(Failure::args("--force applies only to --new-ca and --revoke; leave it out"));
    }

    let changes_members = !members.is_empty() || flags.changed("remove") || flags.is_on("convert");
    if changes_members && !flags.text("new-ca").is_empty() {
        return Err(Failure::args("--new-ca cannot change the members too; do that in a run of its own"));
    }

    let changes_more =
        changes_members || ["client", "forget", "new-ca"].iter().any(|name| flags.changed(name));
    if flags.changed("revoke") && changes_more {
        return Err(Failure::args(
            "--revoke cannot change members, clients or CAs too; do that in a run of its own",
        ));
    }
    Ok(())
}

fn init(flags: &Flags, dir: &Path, members: &[Bytes]) -> Result<()> {
    let mut folder = Folder::new(dir)?;
    let stored = read_plan(&mut folder, dir, flags)?;
    let mode = match stored {
        Some(_) => Mode::Update,
        None if flags.text("adopt").is_empty() => Mode::Bootstrap,
        None => Mode::Adopt,
    };
    let stored = stored.unwrap_or_else(Plan::new);
    issued::record(&mut folder, &stored)?;
    let mut existing_configs = read_configs(&folder, &stored)?;

    // `before` has the members and clients that keep their keys.
    let mut before = without_dropped(&stored, dir, flags)?;
    let revocation =
        revocation::prepare(&mut folder, &mut before, &flags.list("revoke"), flags.is_on("force"))?;

    let mut plan = with_added(&before, members, flags, mode)?;
    if mode == Mode::Adopt {
        existing_configs.push(adoption::adopt(&mut folder, &mut plan, Path::new(flags.text("adopt")))?);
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
    let checks = match step {
        Some(step) => begin_rotation(&mut folder, &before, &mut plan, step, flags)?,
        None => String::new(),
    };
    validity.replaces_keys = step == Some(Step::Issue) && before.rotation == Some(Step::Trust);

    if mode == Mode::Bootstrap && !plan.access.is_empty() && folder.read(ROOT_PASSWORD)?.is_none() {
        folder.set(ROOT_PASSWORD, clients::new_password())?;
    }
    let settings = Settings::open(&mut folder, &mut plan, &existing_configs)?;
    let clients = Authority::open(&mut folder, "ca", mode != Mode::Update, validity)?;
    let peers = Authority::open(&mut folder, "peer-ca", mode != Mode::Update, validity)?;

    let is_admin_new = mode != Mode::Update || flags.list("forget").iter().any(|name| name == ADMIN);
    let change =
        Change { mode, before: &before, plan: &plan, validity, revocation: &revocation, is_admin_new };
    let own_keys = change.write(&mut folder, &settings, [&clients, &peers])?;

    let mut warnings = [settings.warnings(), change.missing_files(&folder)?].concat();
    rotation::finish(&mut folder, &mut plan)?;

    let removed = flags.list("remove");
    let mut last_steps = revocation.notes;
    if !removed.is_empty() {
        warnings.extend(running::stranded_clients(&folder, &plan, &removed)?);
        last_steps.push(report::revocation_step(dir, &removed));
    }

    // The plan is written last, so that it never lists a member or client whose key is missing.
    folder.set(PLAN_FILE, serde_json::to_string_pretty(&plan)? + "\n")?;

    let changed = &folder.write()?;
    let run = report::Run {
        dir,
        changed,
        stored: &stored,
        before: &before,
        plan: &plan,
        own_keys: &own_keys,
        warnings,
        last_steps,
    };
    let report = match step {
        Some(step) => {
            checks + &run.changed_settings() + &report::rotation(dir, step, clients.cross_signed_until())
        }
        None if mode == Mode::Adopt => report::adoption(dir, &plan),
        None => run.report(),
    };
    print!("{report}");
    Ok(())
}

/// Returns the `stored` plan without the members and clients that `--forget` and `--remove` name.
fn without_dropped(stored: &Plan, dir: &Path, flags: &Flags) -> Result<Plan> {
    let mut plan = stored.clone();
    for name in flags.list("forget") {
        if name != ADMIN {
            plan.forget(&name, dir)?;
        }
    }
    for name in flags.list("remove") {
        plan.remove(&name)?;
    }

    plan.removed.retain(|member| dir.join(&member.name).exists());
    let members = &plan.members;
    plan.revoking.retain(|name| name == ADMIN || members.iter().any(|member| member.name == *name));
    Ok(plan)
}

/// Returns `before` with the members in the arguments and the clients of `--client`.
fn with_added(before: &Plan, members: &[Bytes], flags: &Flags, mode: Mode) -> Result<Plan> {
    let members = members.iter().map(|arg| Member::parse(&String::from_utf8_lossy(arg)));
    let joins = mode == Mode::Update && (before.has_members_file || !before.members.is_empty());

    let mut plan = before.clone();
    plan.add_members(members.collect::<Result<_>>()?, joins)?;
    plan.add_clients(&flags.list("client"))?;
    Ok(plan)
}

/// Begins a step of `--new-ca`. Returns the report of the check that the cluster has completed the previous step.
fn begin_rotation(
    folder: &mut Folder,
    before: &Plan,
    plan: &mut Plan,
    step: Step,
    flags: &Flags,
) -> Result<String> {
    let checks = if before.rotation.is_some_and(|last| last != step) {
        readiness::check(folder, before, step, flags.is_on("force"))?
    } else {
        String::new()
    };
    rotation::begin(folder, plan, step)?;
    Ok(checks)
}

fn read_configs(folder: &Folder, plan: &Plan) -> Result<Vec<String>> {
    let configs = plan.members.iter().map(|member| read_config(folder, member));
    configs.filter_map(Result::transpose).collect()
}

fn read_config(folder: &Folder, member: &Member) -> Result<Option<String>> {
    Ok(folder.read(&texts::config_file(member))?.filter(|text| !text.trim().is_empty()))
}

/// Returns the plan of an earlier run, or `None` for a new directory. Fails if the flags do not fit that case.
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
    if flags.changed("revoke") && stored.is_none() {
        return Err("--revoke needs the directory of the cluster; if that is lost, use --adopt".into());
    }
    if flags.is_on("convert") && stored.is_none() {
        return Err("--convert needs the directory of the cluster; if that is lost, use --adopt first".into());
    }
    Ok(stored)
}
