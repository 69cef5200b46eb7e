//! Rolls a cluster from an earlier server to this build and back, as docs/switching.md says.
mod judge;
mod leases;
mod users;

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread::sleep;
use std::time::Duration;

use cli::Flags;
use cli::Kind::Text;
use cli::flag::{flag, required};
use cluster::lived::Trait;
use cluster::reference::Version;
use cluster::{Cluster, Setup, process};
use parking_lot::Mutex;
use proto::etcdserverpb::StatusRequest;

use self::judge::Step;
use crate::clients::{Clients, prefix};
use crate::options::{self, LIVED, MEMBER_FLAGS, Options, Requirements, SEED};
use crate::program::Program;
use crate::record::{Record, now_ms};
use crate::rounds::{self, MINUTES, THREE_MEMBERS};
use crate::sandbox::{self, DIR};
use crate::site::Site;
use crate::{Command, Mode, Result, load, members, meter, network, report};

/// Time between two members. Each lease is renewed in it, and the leader could raise the cluster version.
const PAUSE: Duration = Duration::from_millis(leases::INTERVAL_MS + 3000);

const REQUIREMENTS: Requirements = Requirements {
    sizes: &[3, 5],
    // TLS makes connections expensive.
    traits: &[Trait::Mounts, Trait::Tls],
    excluded: &[
        (Trait::Supervised, "would hide an exit"),
        // Go etcd forwards the renewals of a stream one by one.
        (Trait::Distant, "leaves older members too little time for all renewals"),
    ],
};

pub static COMMAND: Command = Command {
    usage: "upgrade",
    about: "Rolls a cluster from an earlier server to this build, and back",
    flags: &[
        required(flag("from", Text, "", "path of the earlier server")),
        MINUTES,
        SEED,
        THREE_MEMBERS,
        LIVED,
        MEMBER_FLAGS,
    ],
    run: Some(Mode { run, print_names: || () }),
    ..Command::DEFAULTS
};

fn run(flags: &Flags) -> Result<bool> {
    let old = options::identify(Path::new(flags.text("from")), "from")?;
    let options = Options::new(flags, vec![old], REQUIREMENTS)?;
    if sandbox::is_inside() {
        return run_round(&options);
    }
    sandbox::check_requirements()?;
    rounds::repeat(options, flags.uint("minutes"), args)
}

/// Returns the command line of the round with the current seed.
fn args(options: &Options) -> Vec<String> {
    let mut args = vec!["upgrade".into(), format!("--from={}", options.programs[1].path.display())];
    args.extend(options.args());
    args
}

/// Runs an upgrade and its rollback inside the sandbox, and returns whether they passed.
fn run_round(options: &Options) -> Result<bool> {
    let mut site = Site::enter(options, options.create_out_dir()?)?;
    let old = &options.programs[1];
    let mut setup = Setup::lived(&old.path, &options.lived(), Path::new(DIR));
    setup.flags.clone_from(&options.member_flags);
    setup.flags.extend(users::member_flags()?);
    let mut cluster = site.create_cluster(setup)?;
    cluster.start_all()?;

    let clients = Clients::new(&cluster)?;
    let record = Mutex::new(Record { acknowledged: cluster.old_keys.clone(), ..Record::default() });
    let new = &options.programs[0];
    let mut rollout = Rollout { cluster, clients: &clients, record: &record, old, new, steps: Vec::new() };
    let result = rollout.run();
    let Rollout { cluster, steps, .. } = rollout;
    drop(cluster);

    let mut record = record.into_inner();
    record.violations.extend(result.err().map(|error| error.to_string()));
    record.violations.extend(judge::lost_leases(&record));
    for step in steps {
        println!("  {}", step.describe(&record));
        record.violations.extend(step.violations(&record));
    }
    report::write(&record, options, &args(options), &site.out)?;
    Ok(record.violations.is_empty())
}

struct Rollout<'a> {
    cluster: Cluster,
    clients: &'a Clients,
    record: &'a Mutex<Record>,
    old: &'a Program,
    new: &'a Program,
    steps: Vec<Step>,
}

impl Rollout<'_> {
    fn run(&mut self) -> Result {
        let Rollout { clients, record, .. } = *self;
        let token = users::enable(clients)?;
        self.diagnose()?;
        let renewals = &leases::renewal_options(clients, token)?;

        let is_done = &AtomicBool::new(false);
        std::thread::scope(|scope| {
            scope.spawn(|| load::watch_stalls(record, is_done));
            for at in 0..clients.count() {
                scope.spawn(move || leases::keep_alive(clients, renewals, at, record, is_done));
            }
            // On a slow machine, the first leases need a renewal before the last is granted.
            clients
                .runtime
                .block_on(leases::grant(clients, record))
                .inspect_err(|_| is_done.store(true, Relaxed))?;

            let meter = scope.spawn(|| clients.runtime.block_on(meter::run(clients, record, is_done)));
            let result = self.roll(true).and_then(|()| self.roll(false));
            is_done.store(true, Relaxed);
            meter.join().map_err(|_| "a thread panicked")?.and(result)
        })?;

        for at in 0..clients.count() {
            let kvs = clients.call(at, |c| c.range(prefix("")))?.kvs;
            record.lock().check_values(at, &kvs)?;
        }
        Ok(())
    }

    /// Switches all members. The leader is the last.
    fn roll(&mut self, is_upgrade: bool) -> Result {
        let mut remaining = Vec::from_iter(0..self.clients.count());
        while !remaining.is_empty() {
            let leader = self.leader()?;
            let follower = remaining.iter().position(|at| *at != leader);
            let at = remaining.remove(follower.unwrap_or(0));

            let connections_before = self.opened_connections()?;
            let stopped_ms = now_ms();
            self.switch(at, is_upgrade)?;
            let healthy_ms = now_ms();
            sleep(PAUSE);

            // An earlier release cannot be mended, so its connections do not count.
            let upgraded = (0..self.clients.count()).filter(|at| remaining.contains(at) != is_upgrade);
            let connections_after = self.opened_connections()?;
            let connections = upgraded.map(|at| connections_after[at].saturating_sub(connections_before[at]));
            self.steps.push(Step {
                member: at,
                is_upgrade,
                is_leader: at == leader,
                restart_ms: stopped_ms..healthy_ms,
                end_ms: now_ms(),
                connections: connections.max().unwrap_or(0),
            });
            users::write_and_compare(self.clients, self.steps.len(), self.record)?;
            self.watch_processes()?;
            self.diagnose()?;
        }
        Ok(())
    }

    fn switch(&mut self, at: usize, is_upgrade: bool) -> Result {
        let member = &mut self.cluster.members[at];
        member.stop()?;

        let mut check = process::command(self.new.path.with_file_name("etcdutl"));
        check.arg("check").arg(&member.data_dir);
        check.args(member.wal_dir.iter().map(|dir| format!("--wal-dir={}", dir.display())));
        sandbox::output(&mut check, "")?;

        let program = if is_upgrade { self.new } else { self.old };
        member.program.clone_from(&program.path);
        // The variable stays in a rollback, because Go etcd ignores it.
        if matches!(self.old.go_minor, Some(..7)) {
            let Version { minor, patch, .. } = Version::of(&self.old.path)?;
            member.variables = vec![("ETCD_EMULATED_VERSION".into(), format!("3.{minor}.{}", patch.max(1)))];
        }
        self.record.lock().note(at, format!("started {}", program.path.display()));
        Ok(self.cluster.restart(at)?)
    }

    fn leader(&self) -> Result<usize> {
        for at in 0..self.clients.count() {
            let status = self.clients.call(at, |c| c.status(StatusRequest {}))?;
            if status.header.is_some_and(|header| header.member_id == status.leader) {
                return Ok(at);
            }
        }
        Err("all members run, but none leads".into())
    }

    fn opened_connections(&self) -> Result<Vec<u64>> {
        (0..self.clients.count()).map(network::opened_connections).collect()
    }

    /// Records the memory use of this build. Fails if a member has exited.
    fn watch_processes(&mut self) -> Result {
        let mut record = self.record.lock();
        for member in &mut self.cluster.members {
            if let Some(status) = member.take_exit() {
                return Err(format!("{} ended without a cause ({status})", member.name).into());
            }
            let pid = member.pid().filter(|_| member.program == self.new.path);
            let memory_bytes = pid.and_then(members::anonymous_bytes).unwrap_or(0);
            record.memory_max_bytes = record.memory_max_bytes.max(memory_bytes);
        }
        Ok(())
    }

    /// Fails after a critical finding, at which an operator would go back.
    fn diagnose(&self) -> Result {
        let mut command = process::command(self.new.path.with_file_name("etcdctl"));
        sandbox::output(
            command.args(["diagnostic", "--fail-on-critical"]).envs(self.cluster.client_variables()),
            "",
        )
        .map(drop)
    }
}
