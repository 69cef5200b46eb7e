//! `etcdutl init`: certificates and settings for the machines of a cluster.
mod adoption;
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

use std::collections::BTreeMap;
use std::path::Path;

use bytes::Bytes;
use cli::failure::code;
use cli::flag::flag;
use cli::{Failure, Flags, Kind};
use clients::Product;
use folder::Folder;
use pki::{Authority, Subject, Validity};
use plan::{Member, Plan};
use rand::{RngExt, rand_core::UnwrapErr, rngs::SysRng};
use revocation::Revocation;
use rotation::Step;
use settings::Settings;
use texts::{MEMBERS_FILE, ROOT_PASSWORD_FILE};
use yaml_file::Key;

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

/// What a run changes.
struct Change<'a> {
    mode: Mode,
    /// The members and clients that keep their keys.
    before: &'a Plan,
    plan: &'a Plan,
    validity: Validity,
    revocation: &'a Revocation,
    /// Whether the administrator may get a new key.
    is_admin_new: bool,
}

impl Change<'_> {
    /// Writes the files of all members and clients. Returns the keys in which each member differs from the settings.
    fn write(
        &self,
        folder: &mut Folder,
        settings: &Settings,
        [clients, peers]: [&Authority; 2],
    ) -> Result<BTreeMap<String, Vec<Key>>> {
        self.write_certificates(folder, [clients, peers])?;
        let own_keys = self.write_configs(folder, settings)?;
        self.write_secrets(folder)?;
        for authority in [clients, peers] {
            lists::write(folder, self.plan, authority, &self.revocation.certificates)?;
        }
        if self.plan.has_members_file {
            write_members_files(folder, self.plan, self.mode)?;
        }

        self.write_users(folder, clients)?;
        clients::write(folder, self.plan)?;
        issued::record(folder, self.plan)?;
        Ok(own_keys)
    }
    fn validity_for(&self, name: &str) -> Validity {
        let is_rekeyed = self.revocation.rekeyed.iter().any(|rekeyed| rekeyed == name);
        Validity { replaces_keys: self.validity.replaces_keys || is_rekeyed, ..self.validity }
    }

    fn write_certificates(&self, folder: &mut Folder, [clients, peers]: [&Authority; 2]) -> Result<()> {
        for member in &self.plan.members {
            let name = &member.name;
            let earlier = self.before.member(name);
            let renews = self.validity.renews || earlier != Some(member);
            let validity = Validity { renews, ..self.validity_for(name) };

            for (authority, role) in [(clients, "server"), (peers, "peer")] {
                let subject = (Subject::Name(&format!("{name}-{role}")), member.certified_addresses(role));
                authority.issue(folder, [name, role], subject, earlier.is_none(), validity)?;
            }
        }
        Ok(())
    }

    /// Returns the keys in which each member differs from the settings.
    fn write_configs(&self, folder: &mut Folder, settings: &Settings) -> Result<BTreeMap<String, Vec<Key>>> {
        let mut own_keys = BTreeMap::new();
        for member in &self.plan.members {
            let path = texts::config_file(member);
            let generated = settings::generate(folder, self.plan, member)?;
            let config = match read_config(folder, member)? {
                Some(config) => settings.update(config, &generated),
                None => settings.create(&generated),
            };
            let config = config.and_then(|config| self.complete_config(config, &generated));
            let config = config.map_err(|error| format!("{path}: {error}"))?;

            own_keys.insert(member.name.clone(), settings.own_keys(&config, &generated));
            folder.set(&path, config)?;
        }
        own_keys.retain(|_, keys| !keys.is_empty());
        Ok(own_keys)
    }

    /// Names the files that the configuration of a new member expects beside it, and that `init` does not write.
    fn missing_files(&self, folder: &Folder) -> Result<Vec<String>> {
        let mut warnings = Vec::new();
        for member in self.plan.members.iter().filter(|member| self.before.member(&member.name).is_none()) {
            let name = &member.name;
            for file in texts::required_files(&folder.require(&texts::config_file(member))?) {
                if folder.read_bytes(&format!("{name}/{file}"))?.is_none() {
                    warnings.push(format!(
                        "Warning: {name} also needs /etc/etcd/{file}; put that file into its folder."
                    ));
                }
            }
        }
        Ok(warnings)
    }

    /// Adds the keys that a configuration of an earlier run lacks.
    fn complete_config(&self, mut config: String, generated: &str) -> std::result::Result<String, String> {
        if let Some(url) = &self.plan.backup_url {
            config += &texts::missing_backup_lines(&config, url);
        }
        if !self.plan.has_members_file {
            config += texts::missing_growth_lines(&config, self.plan);
        } else if !self.before.has_members_file {
            config += &texts::conversion_lines(&config)?;
        }
        if self.revocation.certificates.is_empty() { Ok(config) } else { lists::enable(config, generated) }
    }

    /// Gives each member the root password and the key of the backup.
    fn write_secrets(&self, folder: &mut Folder) -> Result<()> {
        let new_key = || Ok(backup::Keys::format(UnwrapErr(SysRng).random()).1);
        let is_backup_new = self.before.backup_url.is_none();
        let backup_key = match self.plan.backup_url {
            Some(_) => Some(folder.key(BACKUP_KEY, is_backup_new, new_key)?),
            None => None,
        };
        if backup_key.as_ref().is_some_and(|key| backup::Keys::parse(key).is_err()) {
            return Err(format!("{BACKUP_KEY} is not a key; restore it from a member").into());
        }

        let root_password = folder.read(ROOT_PASSWORD)?;
        for member in &self.plan.members {
            let name = &member.name;
            if let Some(password) = &root_password
                && folder.require(&texts::config_file(member))?.contains(ROOT_PASSWORD_FILE)
            {
                folder.set(&format!("{name}/{ROOT_PASSWORD_FILE}"), password.clone())?;
            }
            if let Some(key) = &backup_key {
                folder.key(&format!("{name}/backup.key"), true, || Ok(key.clone()))?;
            }
        }
        Ok(())
    }

    /// Gives the administrator and each client their certificates and their `env`.
    fn write_users(&self, folder: &mut Folder, clients: &Authority) -> Result<()> {
        let admin = (Subject::Name(ADMIN), Vec::new());
        clients.issue(folder, ["admin", ADMIN], admin, self.is_admin_new, self.validity_for(ADMIN))?;
        folder.set("admin/env", texts::env(self.plan, &folder.path("admin"), ADMIN))?;

        for name in &self.plan.clients {
            let place = format!("clients/{name}");
            let is_new = !self.before.clients.contains(name);
            clients.issue(
                folder,
                [&place, name],
                (Subject::Name(name), Vec::new()),
                is_new,
                self.validity,
            )?;

            // The API server never uses the JSON gateway.
            let file = format!("{name}-http");
            let is_api_server = Product::of(name) == Some(Product::KubeApiserver);
            if !is_api_server || folder.read(&format!("{place}/{file}.pem"))?.is_some() {
                clients.issue(
                    folder,
                    [&place, &file],
                    (Subject::Unit(&file), Vec::new()),
                    true,
                    self.validity,
                )?;
            }
            folder.set(&format!("{place}/env"), texts::env(self.plan, &folder.path(&place), name))?;
        }
        Ok(())
    }
}

/// Gives all members the list. Only the first list permits a bootstrap, because a later one may name only empty machines.
fn write_members_files(folder: &mut Folder, plan: &Plan, mode: Mode) -> Result<()> {
    let creates_cluster = mode == Mode::Bootstrap;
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
