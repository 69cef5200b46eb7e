//! The machines of a chain, what is known about their files, and the three checks.
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use cluster::lived::Trait;
use cluster::{Cluster, Member, Setup, process};

use crate::options::Options;
use crate::sandbox::{self, DIR};
use crate::shaper::Shaper;
use crate::{Result, network, round};

pub const SNAPSHOT: &str = "/run/snapshot.db";
/// Time for which the operator looks away after a start.
const PAUSE: Duration = Duration::from_secs(5);
const PATIENCE: Duration = Duration::from_secs(40);

pub struct Site {
    pub cluster: Cluster,
    /// The history of which each machine has intact files.
    pub machines: Vec<Option<usize>>,
    /// The acknowledged keys of each history.
    histories: Vec<Vec<String>>,
    pub balsa: PathBuf,
    pub rng: fastrand::Rng,
    pub out: PathBuf,
}

impl Site {
    pub fn start(options: &Options) -> Result<Site> {
        sandbox::mount()?;
        let (balsa, mut lived) = (options.programs[0].path.clone(), options.lived());
        lived.insert(Trait::Supervised);
        let (out, count) = (round::create_out_dir(options)?, lived.members());
        let setup = Setup {
            flags: options.member_flags.clone(),
            hosts: network::create(count)?,
            ..Setup::lived(&balsa, &lived, Path::new(DIR))
        };
        let mut cluster = Cluster::prepare(setup)?;
        for member in &mut cluster.members {
            member.log = out.join(&member.name).with_extension("log");
        }
        cluster.live()?;
        Shaper::new(&lived)?;
        cluster.start_all()?;

        // The traits were drawn from the seed itself.
        let rng = fastrand::Rng::with_seed(!options.seed);
        let mut site =
            Site { cluster, machines: vec![Some(0); count], histories: Vec::new(), balsa, rng, out };
        site.begin_history(&["/careless/saved"]);
        site.until(0, "put /careless/saved 1")?;
        site.until(0, &format!("snapshot save {SNAPSHOT}"))?;
        (0..count).try_for_each(|at| site.copy_disk(at, "image"))?;
        site.cluster.start_all()?;
        site.check_one_history()?;
        Ok(site)
    }

    pub fn others(&self, at: usize) -> Vec<usize> {
        (0..self.machines.len()).filter(|other| *other != at).collect()
    }

    pub fn begin_history(&mut self, keys: &[&str]) -> usize {
        self.histories.push(keys.iter().map(ToString::to_string).collect());
        self.histories.len() - 1
    }

    pub fn ctl(&self, at: usize, line: &str) -> Result<String> {
        let mut command = process::command(self.balsa.with_file_name("etcdctl"));
        command
            .envs(self.cluster.client_variables())
            .env("ETCDCTL_ENDPOINTS", self.cluster.members[at].client_url());
        sandbox::output(command.args(["--dial-timeout=1s", "--command-timeout=1s"]).args(line.split(' ')), "")
    }

    pub fn until(&self, at: usize, line: &str) -> Result<String> {
        patiently(|| {
            self.ctl(at, &format!("{line} --command-timeout=10s"))
                .map_err(|error| format!("m{}: {error}", at + 1).into())
        })
    }

    /// Returns the place of a copy of a machine's files. It has the layout of a data directory.
    pub fn image(&self, at: usize, name: &str) -> String {
        format!("/run/{name}.{}", self.cluster.members[at].name)
    }

    /// Kills a member, and copies its files.
    pub fn copy_disk(&mut self, at: usize, name: &str) -> Result {
        let (image, member) = (self.image(at, name), &mut self.cluster.members[at]);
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
            let is_refused = member.program == self.balsa && !log.contains("serving peer traffic");
            let new = files(member);
            let is_kept = |(path, inode, len): &&(PathBuf, u64, u64)| {
                new.iter().any(|now| (&now.0, now.1) == (path, *inode) && now.2 >= *len)
            };
            if let Some((path, ..)) = old.iter().find(|file| is_refused && !is_kept(file)) {
                return Err(format!("a refused start has removed or shortened {}", path.display()).into());
            }
            if log.contains("panicked at") {
                return Err(format!("{} has panicked", member.name).into());
            }
        }
        Ok(())
    }

    /// Writes through each member. Fails if one that it lists serves another history, and both stay healthy.
    pub fn check_one_history(&mut self) -> Result {
        let mut written = Vec::new();
        for at in 0..self.machines.len() {
            let key = format!("/careless/{}", self.rng.u64(..));
            if self.cluster.members[at].is_running() && self.ctl(at, &format!("put {key} 1")).is_ok() {
                self.machines[at].iter().for_each(|history| self.histories[*history].push(key.clone()));
                written.push((at, key));
            }
        }
        let is_healthy = |at: usize| cluster::http::is_healthy_at(self.cluster.members[at].metrics_address());
        for (at, key) in &written {
            let list = self.ctl(*at, "member list").unwrap_or_default();
            for (other, _) in &written {
                let member = &self.cluster.members[*other];
                // Only the member that is called can notice, and Go etcd does not.
                if member.program != self.balsa || !list.contains(&member.peer_url()) {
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

    /// Lets only the machines of an intact quorum run, which must serve all its keys. Returns false if there is none.
    pub fn check_quorum_serves(&mut self) -> Result<bool> {
        let count = self.machines.len();
        let hosts_of = |history| Vec::from_iter((0..count).filter(|at| self.machines[*at] == Some(history)));
        let Some(history) = (0..self.histories.len()).find(|history| 2 * hosts_of(*history).len() > count)
        else {
            return Ok(false);
        };
        let hosts = hosts_of(history);
        for at in 0..count {
            if !hosts.contains(&at) {
                self.cluster.members[at].kill();
            } else if !self.cluster.members[at].is_running() {
                self.cluster.members[at].kill();
                self.cluster.spawn(at)?;
            }
        }
        for at in hosts {
            let keys = self.until(at, "get --prefix --keys-only /careless/")?;
            if let Some(key) = self.histories[history].iter().find(|key| !keys.contains(*key)) {
                return Err(format!("m{} of the intact quorum lacks {key}", at + 1).into());
            }
        }
        Ok(true)
    }
}

fn patiently<T>(attempt: impl Fn() -> Result<T>) -> Result<T> {
    let start = Instant::now();
    loop {
        match attempt() {
            Err(_) if start.elapsed() < PATIENCE => std::thread::sleep(Duration::from_millis(500)),
            result => return result,
        }
    }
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
