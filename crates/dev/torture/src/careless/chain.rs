//! The machines of a chain, what is known about their files, and the checks after each mistake.
use std::path::{Path, PathBuf};
use std::time::Duration;

use cluster::lived::Trait;
use cluster::{Cluster, Member, Setup, process};

use super::backup;
use crate::Result;
use crate::options::Options;
use crate::sandbox::{self, DIR};
use crate::site::{self, Site};

/// Prefix of the keys that must not get lost.
pub const PREFIX: &str = "/careless/";
pub const SNAPSHOT: &str = "/run/snapshot.db";
/// Time for which the operator looks away after a start.
const PAUSE: Duration = Duration::from_secs(5);
const PATIENCE: Duration = Duration::from_secs(40);

pub struct Chain {
    pub cluster: Cluster,
    /// The history of which each machine has intact files.
    pub machines: Vec<Option<usize>>,
    /// The acknowledged keys of each history.
    histories: Vec<Vec<String>>,
    pub rng: fastrand::Rng,
    pub site: Site,
}

impl Chain {
    pub fn start(options: &Options) -> Result<Chain> {
        let mut site = Site::enter(options, options.create_out_dir()?)?;
        let mut lived = options.lived();
        lived.insert(Trait::Supervised);
        let count = lived.members();
        let setup =
            Setup { flags: options.member_flags.clone(), ..Setup::lived(&site.etcd, &lived, Path::new(DIR)) };
        let cluster = site.create_cluster(setup)?;

        // The traits were drawn from the seed itself.
        let rng = fastrand::Rng::with_seed(!options.seed);
        let mut chain = Chain { cluster, machines: vec![Some(0); count], histories: Vec::new(), rng, site };
        backup::configure(&mut chain)?;
        chain.cluster.start_all()?;
        chain.begin_history(&["/careless/saved"]);
        chain.until(0, "put /careless/saved 1")?;
        chain.until(0, &format!("snapshot save {SNAPSHOT}"))?;
        (0..count).try_for_each(|at| chain.copy_disk(at, "image"))?;
        chain.cluster.start_all()?;
        chain.check_one_history()?;
        Ok(chain)
    }

    pub fn all(&self) -> Vec<usize> {
        (0..self.machines.len()).collect()
    }

    /// Returns the machines that are on. Their members may be between an exit and the next start.
    pub fn running(&self) -> Vec<usize> {
        (0..self.machines.len()).filter(|at| self.cluster.members[*at].pid().is_some()).collect()
    }

    pub fn others(&self, at: usize) -> Vec<usize> {
        (0..self.machines.len()).filter(|other| *other != at).collect()
    }

    pub fn begin_history(&mut self, keys: &[&str]) -> usize {
        self.histories.push(keys.iter().map(ToString::to_string).collect());
        self.histories.len() - 1
    }

    pub fn ctl(&self, at: usize, line: &str) -> Result<String> {
        self.ctl_on(&self.cluster.members[at], line)
    }

    /// Runs `etcdctl` on the host of a member, with only that endpoint.
    pub fn ctl_on(&self, member: &Member, line: &str) -> Result<String> {
        let mut command = process::command(&member.wrapper[0]);
        command.args(&member.wrapper[1..]).arg(self.site.etcd.with_file_name("etcdctl"));
        command.envs(self.cluster.client_variables()).env("ETCDCTL_ENDPOINTS", member.client_url());
        sandbox::output(command.args(["--dial-timeout=1s", "--command-timeout=1s"]).args(line.split(' ')), "")
    }

    pub fn until(&self, at: usize, line: &str) -> Result<String> {
        self.until_on(&self.cluster.members[at], line)
    }

    pub fn until_on(&self, member: &Member, line: &str) -> Result<String> {
        patiently(|| {
            self.ctl_on(member, &format!("{line} --command-timeout=10s"))
                .map_err(|error| format!("{}: {error}", member.name).into())
        })
    }

    /// Returns the report of `diagnostic`, whatever it finds.
    pub fn diagnose(&self) -> Result<String> {
        self.site.shell("etcdctl diagnostic --dial-timeout=1s --command-timeout=3s || true")
    }

    /// Writes a new key through a member that must serve.
    pub fn write(&mut self, at: usize) -> Result {
        let key = format!("{PREFIX}{}", self.rng.u64(..));
        self.until(at, &format!("put {key} 1"))?;
        if let Some(history) = self.machines[at] {
            self.histories[history].push(key);
        }
        Ok(())
    }

    /// Switches these machines on, and all others off.
    pub fn keep_running(&mut self, hosts: &[usize]) -> Result {
        for at in self.all().into_iter().filter(|at| !hosts.contains(at)) {
            self.cluster.members[at].kill();
        }
        for &at in hosts {
            if !self.cluster.members[at].is_running() {
                self.cluster.spawn(at)?;
            }
        }
        Ok(())
    }

    /// Switches all other machines off for the time of `action`.
    pub fn with_only(&mut self, hosts: &[usize], action: impl FnOnce(&mut Chain) -> Result) -> Result {
        let running = self.running();
        self.keep_running(hosts)?;
        action(self)?;
        self.keep_running(&running)
    }

    /// Replaces Go etcd, which has no backup and prints no remedies.
    pub fn switch_to_balsa(&mut self, hosts: &[usize]) -> Result {
        for &at in hosts {
            let member = &mut self.cluster.members[at];
            if member.program != self.site.etcd {
                member.stop()?;
                member.program.clone_from(&self.site.etcd);
                self.cluster.restart(at)?;
            }
        }
        Ok(())
    }

    /// Returns the intact members that serve, if they are a quorum and `at` is a Balsa member among them.
    pub fn serving_quorum_with(&self, at: usize) -> Option<Vec<usize>> {
        let (_, mut hosts) = self.intact_quorum()?;
        hosts.retain(|host| self.ctl(*host, "get /").is_ok());
        let is_quorum = 2 * hosts.len() > self.machines.len();
        (is_quorum && hosts.contains(&at) && self.cluster.members[at].program == self.site.etcd)
            .then_some(hosts)
    }

    /// Returns the history of which a quorum has intact files, and those machines.
    fn intact_quorum(&self) -> Option<(usize, Vec<usize>)> {
        let count = self.machines.len();
        let hosts_of = |history| Vec::from_iter((0..count).filter(|at| self.machines[*at] == Some(history)));
        (0..self.histories.len())
            .map(|history| (history, hosts_of(history)))
            .find(|(_, hosts)| 2 * hosts.len() > count)
    }

    /// Returns the place of a copy of a machine's files. It has the layout of a data directory.
    pub fn image(&self, at: usize, name: &str) -> String {
        format!("/run/{name}.{}", self.cluster.members[at].name)
    }

    /// Kills a member, and copies its files.
    pub fn copy_disk(&mut self, at: usize, name: &str) -> Result {
        let image = self.image(at, name);
        let member = &mut self.cluster.members[at];
        member.kill();
        sandbox::run(&format!("rm -rf {image}"))?;
        sandbox::run(&format!("cp -a --sparse=always {} {image}", member.data_dir.display()))?;
        member.wal_dir.iter().try_for_each(|dir| {
            sandbox::run(&format!("cp -a --sparse=always {} {image}/member/wal", dir.display()))
        })
    }

    /// Kills a member, and replaces its files with a copy.
    pub fn put_back(&mut self, at: usize, name: &str) -> Result {
        self.cluster.members[at].erase()?;
        let member = &self.cluster.members[at];
        let dir = member.data_dir.display();
        sandbox::run(&format!("cp -a --sparse=always {}/member {dir}", self.image(at, name)))?;
        self.cluster.give_to_members(&member.data_dir.join("member"))?;
        member
            .wal_dir
            .iter()
            .try_for_each(|wal| sandbox::run(&format!("mv {dir}/member/wal {}", wal.display())))
    }

    /// Starts members, and checks that a refused start deletes and moves nothing.
    pub fn start_members(&mut self, hosts: &[usize]) -> Result {
        let mut before = Vec::new();
        for &at in hosts {
            let member = &mut self.cluster.members[at];
            member.kill();
            before.push((at, files(member), std::fs::read(&member.log)?.len()));
            self.cluster.spawn(at)?;
        }
        std::thread::sleep(PAUSE);
        for (at, old, logged) in before {
            let member = &self.cluster.members[at];
            let log = String::from_utf8_lossy(&std::fs::read(&member.log)?[logged..]).into_owned();
            let is_refused = member.program == self.site.etcd && !log.contains("serving peer traffic");
            let new = files(member);
            let is_kept = |(path, inode, len): &&(PathBuf, u64, u64)| {
                new.iter().any(|now| (&now.0, now.1) == (path, *inode) && now.2 >= *len)
            };
            if let Some((path, ..)) = old.iter().find(|file| is_refused && !is_kept(file)) {
                return Err(format!("a refused start has removed or shortened {}", path.display()).into());
            }
        }
        self.check_no_panic()
    }

    pub fn check_no_panic(&self) -> Result {
        for member in &self.cluster.members {
            if String::from_utf8_lossy(&std::fs::read(&member.log)?).contains("panicked at") {
                return Err(format!("{} has panicked", member.name).into());
            }
        }
        Ok(())
    }

    /// Writes through each member. Fails if one that it lists serves another history, and both stay healthy.
    pub fn check_one_history(&mut self) -> Result {
        let mut written = Vec::new();
        for at in 0..self.machines.len() {
            let key = format!("{PREFIX}{}", self.rng.u64(..));
            if self.cluster.members[at].is_running() && self.ctl(at, &format!("put {key} 1")).is_ok() {
                if let Some(history) = self.machines[at] {
                    self.histories[history].push(key.clone());
                }
                written.push((at, key));
            }
        }

        let is_healthy = |at: usize| cluster::http::is_healthy_at(self.cluster.members[at].metrics_address());
        for (at, key) in &written {
            let list = self.ctl(*at, "member list").unwrap_or_default();
            for (other, _) in &written {
                let member = &self.cluster.members[*other];
                // Only the member that is called can notice, and Go etcd does not.
                if member.program != self.site.etcd || !list.contains(&member.peer_url()) {
                    continue;
                }
                patiently(|| match self.ctl(*other, &format!("get {key}")) {
                    Ok(found) if found.is_empty() && is_healthy(*at) && is_healthy(*other) => {
                        Err(format!("m{} and m{} serve two histories in silence", at + 1, other + 1).into())
                    }
                    _ => Ok(()),
                })?;
            }
        }
        Ok(())
    }

    /// Lets only the machines of an intact quorum run, which must serve all its keys. Returns them, if there is one.
    pub fn check_quorum_serves(&mut self) -> Result<Option<Vec<usize>>> {
        let Some((history, hosts)) = self.intact_quorum() else { return Ok(None) };
        self.keep_running(&hosts)?;
        for &at in &hosts {
            let keys = self.until(at, &format!("get --prefix --keys-only {PREFIX}"))?;
            if let Some(key) = self.histories[history].iter().find(|key| !keys.contains(*key)) {
                return Err(format!("m{} of the intact quorum lacks {key}", at + 1).into());
            }
        }
        Ok(Some(hosts))
    }
}

/// Repeats an attempt until it succeeds, or the operator gives up.
pub fn patiently<T>(attempt: impl Fn() -> Result<T>) -> Result<T> {
    site::retry(PATIENCE, Duration::from_millis(500), attempt)
}

/// Returns the files of a member that have data, with their inodes and lengths.
fn files(member: &Member) -> Vec<(PathBuf, u64, u64)> {
    use std::os::unix::fs::DirEntryExt as _;
    let entries = [member.wal_path(), member.data_dir.join("member/snap")]
        .into_iter()
        .flat_map(std::fs::read_dir)
        .flatten()
        .flatten();
    entries
        .filter(|entry| !entry.file_name().to_string_lossy().contains("tmp"))
        .map(|entry| (entry.path(), entry.ino(), entry.metadata().map_or(0, |file| file.len())))
        .collect()
}
