//! Three members with the settings of the manual, a control plane on them, and the shell of their operator.
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use cluster::{Cluster, Process, Setup};
use parking_lot::Mutex;

use crate::options::Options;
use crate::sandbox::DIR;
use crate::site::{self, Site};
use crate::{Result, round};

const FUNCTIONS: &str = include_str!("functions.sh");
const PATIENCE: Duration = Duration::from_secs(150);

pub struct Kubernetes {
    pub cluster: Mutex<Cluster>,
    pub site: Site,
    control_plane: Mutex<Vec<Process>>,
}

/// Runs the commands of one incident in `sh`, and keeps a transcript. `$ns` is a namespace of its own.
pub struct Shell<'a> {
    pub kubernetes: &'a Kubernetes,
    pub name: String,
}

impl Kubernetes {
    pub fn start(options: &Options) -> Result<Kubernetes> {
        let mut site = Site::enter(options, options.create_out_dir()?)?;
        // The quota and the interval are small, so that incidents take seconds.
        let settings = format!(
            "--auto-repair --prefix-quota=/registry/**/=25% --quota-backend-bytes=100000000 \
             --backup-url=file://{DIR}/share/etcd --backup-key-file={DIR}/backup.key --backup-interval=1s"
        );
        let flags = settings.split(' ').map(String::from).chain(options.member_flags.clone()).collect();
        let setup = Setup { flags, ..Setup::lived(&site.etcd, &options.lived(), Path::new(DIR)) };
        let cluster = site.create_cluster(setup)?;

        let kubernetes = Kubernetes { cluster: cluster.into(), site, control_plane: Mutex::default() };
        let shell = kubernetes.shell("bystander");
        shell.run("prepare")?;
        kubernetes.cluster.lock().give_to_members(&Path::new(DIR).join("backup.key"))?;
        kubernetes.cluster.lock().start_all()?;
        kubernetes.restart_control_plane()?;
        shell.run("deploy Delete; inventory > $ns.before")?;
        Ok(kubernetes)
    }

    pub fn shell(&self, name: &str) -> Shell<'_> {
        Shell { kubernetes: self, name: name.into() }
    }

    pub fn restart_control_plane(&self) -> Result {
        let mut running = self.control_plane.lock();
        let shell = self.shell("control-plane");
        running.clear();
        for (name, condition) in [
            ("apiserver", "kubectl get --raw /readyz"),
            ("proxy", "true"),
            ("controllers", "kubectl get serviceaccount default"),
        ] {
            running.push(Process::spawn_logged(
                &mut shell.command(name),
                &self.site.out.join(name).with_extension("log"),
            )?);
            shell.until(condition)?;
        }
        Ok(())
    }

    /// Checks that the cluster works, and that the bystander has all its objects and data.
    pub fn check(&self) -> Result {
        self.shell("bystander").until("etcdctl endpoint health && is_whole")?;
        if self.control_plane.lock().iter_mut().any(|process| process.exit_status().is_some()) {
            self.restart_control_plane()?;
            return Err("a part of the control plane has exited".into());
        }
        super::bystanders::work()
    }

    /// Waits for the base that follows a restore, and verifies the backup once.
    pub fn verify_backup(&self) -> Result {
        let start = Instant::now();
        while round::check_newest_base(&Path::new(DIR).join("share/etcd")).is_err()
            && start.elapsed() < PATIENCE
        {
            std::thread::sleep(Duration::from_secs(1));
        }
        self.shell("verify")
            .run("etcdutl backup verify file://$PWD/share/etcd --key-file=backup.key")
            .map(drop)
    }

    /// Fails if the supervisor has hidden an exit of a member. In an outage, members may exit, but not by a panic.
    pub fn check_exits(&self, is_outage: bool) -> Result {
        let mut problems = Vec::new();
        for member in &mut self.cluster.lock().members {
            let Some(status) = member.take_restarts().pop() else { continue };
            if !is_outage || std::fs::read_to_string(&member.log)?.contains("panicked at") {
                problems.push(format!("{} has ended with {status}", member.name));
            }
        }
        if problems.is_empty() { Ok(()) } else { Err(problems.join("; ").into()) }
    }
}

impl Shell<'_> {
    fn command(&self, script: &str) -> Command {
        let mut command = self.kubernetes.site.command("set -e; eval \"$FUNCTIONS\"; eval \"$0\"");
        command.arg(script).envs([("FUNCTIONS", FUNCTIONS), ("ns", &self.name)]);
        command
    }

    pub fn run(&self, script: &str) -> Result<String> {
        self.kubernetes.site.transcribe(&self.name, script, &mut self.command(script))
    }

    /// Repeats a script until it succeeds.
    pub fn until(&self, script: &str) -> Result<String> {
        site::retry(PATIENCE, Duration::from_secs(2), || self.run(script))
    }

    /// Runs a script until a line of its output contains `heading`, and then runs and confirms the command below that line.
    pub fn follow(&self, script: &str, heading: &str) -> Result<String> {
        let output = self
            .until(&format!("{script} > $ns.out 2>&1 || true; cat $ns.out; grep -qF '{heading}' $ns.out"))?;
        let command = output
            .lines()
            .skip_while(|line| !line.contains(heading))
            .skip(1)
            .find(|line| line.starts_with("  ") && line.contains("etcdctl"))
            .ok_or("no command was printed")?;
        self.run(&format!("echo y | ({command})"))
    }
}
