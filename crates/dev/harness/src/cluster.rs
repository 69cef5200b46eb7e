//! What tests ask of a cluster. The methods panic instead of failing.
use std::ops::{Deref, DerefMut};
use std::path::Path;
use std::time::Instant;

use cluster::{Member, Setup};

use super::small_disk::SmallDisk;
use super::{CommandOutput, PATIENT, balsa, etcdctl, or_fail, run};

/// A cluster in a temporary directory. All members are killed when it is dropped.
pub struct Cluster {
    /// The file system of the first member, if it has its own. The first field, because a member on a frozen one
    /// cannot be killed.
    pub small_disk: Option<SmallDisk>,
    /// Member that was paused with SIGSTOP.
    pub paused: Option<usize>,
    inner: cluster::Cluster,
    /// The last field, because file systems mounted in the directory must be unmounted first.
    pub dir: tempfile::TempDir,
}

impl Deref for Cluster {
    type Target = cluster::Cluster;

    fn deref(&self) -> &cluster::Cluster {
        &self.inner
    }
}

impl DerefMut for Cluster {
    fn deref_mut(&mut self) -> &mut cluster::Cluster {
        &mut self.inner
    }
}

impl Drop for Cluster {
    #[allow(clippy::print_stderr, reason = "the logs of a failed test are deleted with the directory")]
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{}", self.logs());
        }
    }
}

impl Cluster {
    /// Starts a member for each binary.
    pub fn start(binaries: &[&Path], flags: &[&str]) -> Cluster {
        let mut cluster = Cluster::unstarted(binaries, flags);
        or_fail(cluster.start_all());
        cluster
    }

    /// Starts a cluster of Balsa.
    pub fn start_balsa(count: usize, flags: &[&str]) -> Cluster {
        let binary = balsa();
        Cluster::start(&vec![binary.as_path(); count], flags)
    }

    /// Returns a cluster that has not been started.
    pub fn unstarted(binaries: &[&Path], flags: &[&str]) -> Cluster {
        Cluster::prepare(binaries, flags, false)
    }

    /// Like [`Cluster::unstarted`], optionally with links that can be disconnected.
    pub fn prepare(binaries: &[&Path], flags: &[&str], has_links: bool) -> Cluster {
        let dir = tempfile::tempdir().expect("a directory");
        let setup = Setup {
            programs: binaries.iter().map(|binary| binary.to_path_buf()).collect(),
            flags: flags.iter().map(ToString::to_string).collect(),
            has_links,
            ..Setup::new(binaries[0], 0, dir.path())
        };
        Cluster { small_disk: None, paused: None, inner: or_fail(cluster::Cluster::prepare(setup)), dir }
    }

    /// Returns a cluster of Balsa with links that can be disconnected, which has not been started.
    pub fn unstarted_with_links(count: usize, flags: &[&str]) -> Cluster {
        Cluster::prepare(&vec![balsa().as_path(); count], flags, true)
    }

    /// Starts a cluster of Balsa with links that can be disconnected.
    pub fn start_with_links(count: usize, flags: &[&str]) -> Cluster {
        let mut cluster = Cluster::unstarted_with_links(count, flags);
        or_fail(cluster.start_all());
        cluster
    }

    /// Lets the first member see a file system from its next start.
    pub fn attach(&mut self, disk: SmallDisk) {
        self.members[0].wrapper = disk.namespace.wrapper();
        self.small_disk = Some(disk);
    }

    /// Returns the file system of [`Cluster::attach`].
    pub fn disk(&self) -> &SmallDisk {
        self.small_disk.as_ref().expect("a small disk")
    }

    /// Starts a member without waiting.
    pub fn spawn(&mut self, at: usize) {
        or_fail(self.inner.spawn(at));
    }

    /// Waits until a member is healthy.
    pub fn wait(&mut self, at: usize) {
        or_fail(self.members[at].wait_healthy());
    }

    /// Starts a member again and waits until it is healthy.
    pub fn restart(&mut self, at: usize) {
        or_fail(self.inner.restart(at));
    }

    /// Kills a member with SIGKILL.
    pub fn kill(&mut self, at: usize) {
        assert!(self.is_started(at), "member {at} is not running");
        self.members[at].kill();
    }

    /// Sends SIGTERM, and waits until the member has ended.
    pub fn stop(&mut self, at: usize) -> Option<i32> {
        or_fail(self.members[at].stop()).code()
    }

    /// Returns whether a member was started and not stopped. It may have exited by itself.
    pub fn is_started(&self, at: usize) -> bool {
        self.members[at].pid().is_some()
    }

    /// Returns whether a member is running.
    pub fn is_running(&self, at: usize) -> bool {
        self.members[at].is_running()
    }

    /// Waits until a member exits by itself. Returns its exit code.
    pub fn wait_exit(&mut self, at: usize) -> Option<i32> {
        or_fail(self.members[at].wait_exit()).code()
    }

    /// Sends a signal to a member.
    pub fn signal(&self, at: usize, name: &str) {
        assert!(self.is_started(at), "member {at} is not running");
        self.members[at].signal(name.trim_start_matches('-'));
    }

    /// Waits until there is a leader, and returns its number.
    pub fn leader(&self) -> usize {
        let leads = |member: &Member| {
            // A member may be paused.
            let address = ([127, 0, 0, 1], member.ports.client).into();
            let page = member.pid().and_then(|_| cluster::http::get_at(address, "/metrics"));
            page.is_some_and(|page| page.contains("\netcd_server_is_leader 1\n"))
        };
        let start = Instant::now();
        loop {
            if let Some(at) = self.members.iter().position(leads) {
                return at;
            }
            assert!(start.elapsed() < cluster::WAIT_MAX, "no leader\n{}", self.logs());
            std::thread::sleep(cluster::pause_since(start));
        }
    }

    /// Transfers leadership to a member.
    pub fn move_leader(&self, at: usize) {
        let start = Instant::now();
        loop {
            let leader = self.leader();
            if leader == at {
                return;
            }
            // The leader may have changed, or the member may be behind.
            let moved = self.ctl_of(&[leader], &["move-leader", &self.member_id(at)]);
            assert!(start.elapsed() < cluster::WAIT_MAX, "member {at} does not lead: {}", moved.err);
        }
    }

    /// Returns a running follower.
    pub fn follower(&self) -> usize {
        let leader = self.leader();
        let follows = |at: &usize| *at != leader && self.is_started(*at);
        (0..self.members.len()).find(follows).expect("a follower")
    }

    /// Returns the client endpoints of all members.
    pub fn endpoints(&self) -> Vec<String> {
        self.members.iter().map(Member::endpoint).collect()
    }

    /// Returns the id of a member that may not have published its name.
    pub fn member_id_of_url(&self, at: usize) -> String {
        let list = self.ctl(self.leader(), &["member", "list"]);
        let url = self.members[at].peer_url();
        let own = list.lines().find(|line| line.contains(&url));
        own.and_then(|line| line.split(',').next()).unwrap_or_else(|| panic!("{list}")).to_owned()
    }

    /// Returns the id of a member in hexadecimal.
    pub fn member_id(&self, at: usize) -> String {
        let list = self.ctl(self.leader(), &["member", "list"]);
        let own = list.lines().find(|line| line.contains(&format!(" {},", self.members[at].name)));
        own.and_then(|line| line.split(',').next()).unwrap_or_else(|| panic!("{list}")).to_owned()
    }

    /// Runs etcdctl with the endpoints of several members.
    pub fn ctl_of(&self, members: &[usize], args: &[&str]) -> CommandOutput {
        let endpoints: Vec<String> = members.iter().map(|at| self.members[*at].ports.endpoint()).collect();
        let endpoints = endpoints.join(",");
        let all: Vec<&str> = ["--endpoints", &endpoints].into_iter().chain(args.iter().copied()).collect();
        run(etcdctl(), &all, "")
    }

    /// Runs etcdctl with a single endpoint. The command must succeed.
    pub fn ctl(&self, at: usize, args: &[&str]) -> String {
        let printed = self.ctl_of(&[at], &[&[PATIENT], args].concat());
        assert_eq!(printed.code, Some(0), "{args:?}: {}\n{}", printed.err, self.logs());
        String::from_utf8_lossy(&printed.out).into_owned()
    }

    /// Puts `count` keys at a member, with several requests at a time.
    pub fn put_many(&self, at: usize, prefix: &str, count: usize) {
        self.put_long(at, prefix, count, 5);
    }

    /// Like [`Cluster::put_many`], with values of `value_bytes`.
    pub fn put_long(&self, at: usize, prefix: &str, count: usize, value_bytes: usize) {
        const PARALLEL: usize = 32;
        let endpoint = self.members[at].ports.endpoint();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
        runtime.block_on(async {
            let client = etcd_client::Client::connect([endpoint], None).await.expect("a client");
            let mut tasks = tokio::task::JoinSet::new();
            for part in 0..PARALLEL {
                let (mut client, prefix) = (client.clone(), prefix.to_owned());
                let value = "value".repeat(value_bytes.div_ceil(5));
                tasks.spawn(async move {
                    for n in (part..count).step_by(PARALLEL) {
                        client.put(format!("{prefix}/{n}"), value.as_str(), None).await.expect("put");
                    }
                });
            }
            tasks.join_all().await;
        });
    }

    /// Returns current revision and hash of a member, or `None` if it does not respond.
    pub fn hash(&self, at: usize) -> Option<(i64, i64)> {
        self.hash_at(at, 0)
    }

    /// Returns the current revision of a member, and its hash at `revision`.
    pub fn hash_at(&self, at: usize, revision: i64) -> Option<(i64, i64)> {
        let rev_flag = format!("--rev={revision}");
        let printed = self.ctl_of(&[at], &["endpoint", "hashkv", "-w", "json", &rev_flag]);
        let parsed: serde_json::Value = serde_json::from_slice(&printed.out).ok()?;
        let hash = &parsed[0]["HashKV"];
        Some((hash["header"]["revision"].as_i64()?, hash["hash"].as_i64()?))
    }

    /// Waits until all running members have the same data, and returns its revision.
    pub fn wait_converged(&self) -> i64 {
        let start = Instant::now();
        loop {
            let running = (0..self.members.len()).filter(|at| self.is_started(*at));
            let hashes: Vec<_> = running.map(|at| self.hash(at)).collect();
            if let Some(Some(first)) = hashes.first()
                && hashes.iter().all(|hash| *hash == Some(*first))
            {
                return first.0;
            }
            assert!(start.elapsed() < cluster::WAIT_MAX, "not equal: {hashes:?}\n{}", self.logs());
            std::thread::sleep(cluster::pause_since(start));
        }
    }

    /// Returns the log of a member.
    pub fn log(&self, at: usize) -> String {
        std::fs::read_to_string(&self.members[at].log).unwrap_or_default()
    }

    /// Waits until the log of a member contains `text`, and returns the log.
    pub fn wait_log(&self, at: usize, text: &str) -> String {
        super::server::wait_for_log(text, || self.log(at))
    }

    /// Returns the last lines of all logs.
    pub fn logs(&self) -> String {
        let tail = |member: &Member| format!("{}:\n{}", member.name, member.log_tail());
        Vec::from_iter(self.members.iter().map(tail)).join("\n")
    }
}
