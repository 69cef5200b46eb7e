//! Clusters of real processes of Balsa or Go etcd on loopback.
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use cluster::{Links, process, skip};

use super::namespace::Namespace;
use super::small_disk::SmallDisk;
use super::{CommandOutput, EXIT_MAX, Member, Ports, balsa, etcdctl, free_port, http_get, or_fail, run};

/// A member, running or stopped. Its settings can be changed while it is stopped.
pub struct Node {
    pub name: String,
    pub ports: Ports,
    /// Peer port that other members use: its own, or that of a proxy.
    pub peer_port: u16,
    /// Scheme of the peer URL.
    pub peer_scheme: &'static str,
    /// Configuration file, which replaces all flags.
    pub config_file: Option<PathBuf>,
    /// Flags for certificates, in addition to all others.
    pub tls_flags: Vec<String>,
    pub binary: PathBuf,
    pub flags: Vec<String>,
    pub data_dir: PathBuf,
    /// File system of the data directory, if it has its own.
    pub disk: Option<SmallDisk>,
    /// Namespace of the process, if it has its own.
    pub namespace: Option<Arc<Namespace>>,
    pub member: Option<Member>,
    /// The member has been removed from the cluster.
    pub is_removed: bool,
}

/// A cluster in a temporary directory. All members are killed when it is dropped.
pub struct Cluster {
    pub nodes: Vec<Node>,
    /// Member that was paused with SIGSTOP.
    pub paused: Option<usize>,
    links: Option<Links>,
    /// The last field, because file systems mounted in the directory must be unmounted first.
    pub dir: tempfile::TempDir,
}

impl Cluster {
    /// Starts a member for each binary.
    pub fn start(binaries: &[&Path], flags: &[&str]) -> Cluster {
        let mut cluster = Cluster::unstarted(binaries, flags);
        (0..binaries.len()).for_each(|at| cluster.spawn(at));
        (0..binaries.len()).for_each(|at| cluster.wait(at));
        cluster
    }

    /// Starts a cluster of Balsa.
    pub fn start_balsa(count: usize, flags: &[&str]) -> Cluster {
        let binary = balsa();
        Cluster::start(&vec![binary.as_path(); count], flags)
    }

    /// Returns a cluster that has not been started.
    pub fn unstarted(binaries: &[&Path], flags: &[&str]) -> Cluster {
        let dir = tempfile::tempdir().expect("a directory");
        let node = |(at, binary): (usize, &&Path)| {
            let ports = Ports::free();
            Node {
                name: format!("m{at}"),
                peer_port: ports.peer,
                peer_scheme: "http",
                tls_flags: Vec::new(),
                config_file: None,
                ports,
                binary: binary.to_path_buf(),
                flags: flags.iter().map(|flag| (*flag).to_owned()).collect(),
                data_dir: dir.path().join(format!("m{at}")),
                disk: None,
                namespace: None,
                member: None,
                is_removed: false,
            }
        };
        let nodes = binaries.iter().enumerate().map(node).collect();
        Cluster { dir, nodes, paused: None, links: None }
    }

    /// Starts a cluster of Balsa with links that can be disconnected. If possible, the first member has a small disk.
    pub fn start_with_links(count: usize, flags: &[&str]) -> Cluster {
        let binary = balsa();
        let mut cluster = Cluster::unstarted(&vec![binary.as_path(); count], flags);
        let links = Links::new(count);
        for (at, node) in cluster.nodes.iter_mut().enumerate() {
            node.peer_port = free_port();
            let local = |port| std::net::SocketAddr::from(([127, 0, 0, 1], port));
            links.open(local(node.peer_port), at, local(node.ports.peer)).expect("a free port");
        }
        match SmallDisk::in_memory(&cluster.nodes[0].data_dir) {
            Ok(disk) => cluster.nodes[0].disk = Some(disk),
            Err(reason) => skip::not_permitted(format!("faults of a small disk: {reason}")),
        }
        (0..count).for_each(|at| cluster.spawn(at));
        (0..count).for_each(|at| cluster.wait(at));
        (0..count).for_each(|at| links.name(at, &cluster.member_id(at)));
        cluster.links = Some(links);
        cluster
    }

    /// Returns the links of [`Cluster::start_with_links`].
    pub fn links(&self) -> &Links {
        self.links.as_ref().expect("a cluster with links")
    }

    /// Returns the value of `--initial-cluster`.
    pub fn initial(&self) -> String {
        let pair = |node: &Node| format!("{}={}://127.0.0.1:{}", node.name, node.peer_scheme, node.peer_port);
        self.nodes.iter().filter(|node| !node.is_removed).map(pair).collect::<Vec<_>>().join(",")
    }

    /// Starts a member without waiting.
    pub fn spawn(&mut self, at: usize) {
        let initial = self.initial();
        let node = &mut self.nodes[at];
        let url = |port| format!("http://127.0.0.1:{port}");
        let scheme = node.peer_scheme;
        let peer_url = |port| format!("{scheme}://127.0.0.1:{port}");
        let namespace = node.disk.as_ref().map(|disk| &disk.namespace).or(node.namespace.as_deref());
        let mut command = match namespace {
            Some(namespace) => namespace.enter(&node.binary),
            None => process::command(&node.binary),
        };
        if let Some(path) = &node.config_file {
            node.member =
                Some(Member::run(command.arg("--config-file").arg(path), &node.data_dir, node.ports));
            return;
        }
        // Members that use a discovery service do not need `--initial-cluster`.
        let uses_discovery = node.flags.iter().any(|flag| flag.starts_with("--discovery-"));
        let initial_cluster_args =
            if uses_discovery { Vec::new() } else { vec!["--initial-cluster", &initial] };
        command
            .arg("--data-dir")
            .arg(&node.data_dir)
            .args(["--name", &node.name])
            .args(initial_cluster_args)
            .args(["--listen-client-urls", &url(node.ports.client)])
            .args(["--advertise-client-urls", &url(node.ports.client)])
            .args(["--listen-peer-urls", &peer_url(node.ports.peer)])
            .args(["--initial-advertise-peer-urls", &peer_url(node.peer_port)])
            .args(&node.flags)
            .args(&node.tls_flags);
        node.member = Some(Member::run(&mut command, &node.data_dir, node.ports));
    }

    /// Waits until a member is healthy.
    pub fn wait(&mut self, at: usize) {
        self.nodes[at].member.as_mut().expect("a running member").wait_healthy();
    }

    /// Starts a member again and waits until it is healthy.
    pub fn restart(&mut self, at: usize) {
        self.spawn(at);
        self.wait(at);
    }

    /// Kills a member with SIGKILL.
    pub fn kill(&mut self, at: usize) {
        self.nodes[at].member.take().expect("a running member").kill();
    }

    /// Sends SIGTERM, and waits until the member has ended.
    pub fn stop(&mut self, at: usize) -> Option<i32> {
        self.nodes[at].member.take().expect("a running member").stop()
    }

    /// Returns whether a member is running.
    pub fn is_running(&mut self, at: usize) -> bool {
        self.nodes[at].member.as_mut().is_some_and(|member| !member.has_exited())
    }

    /// Waits until a member exits by itself. Returns its exit code.
    pub fn wait_exit(&mut self, at: usize) -> Option<i32> {
        let mut member = self.nodes[at].member.take().expect("a running member");
        or_fail(member.process.wait_exit(EXIT_MAX)).code()
    }

    /// Sends a signal to a member.
    pub fn signal(&self, at: usize, name: &str) {
        let member = self.nodes[at].member.as_ref().expect("a running member");
        member.process.signal(name.trim_start_matches('-'));
    }

    /// Waits until there is a leader, and returns its number.
    pub fn leader(&self) -> usize {
        let leads = |node: &Node| {
            let page = node.member.as_ref().and_then(|_| http_get(node.ports.client, "/metrics"));
            page.is_some_and(|page| page.contains("\netcd_server_is_leader 1\n"))
        };
        let start = Instant::now();
        loop {
            if let Some(at) = self.nodes.iter().position(leads) {
                return at;
            }
            assert!(start.elapsed() < Duration::from_secs(30), "no leader after 30 s\n{}", self.logs());
            std::thread::sleep(Duration::from_millis(50));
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
            assert!(start.elapsed() < Duration::from_secs(30), "m{at} does not lead: {}", moved.err);
        }
    }

    /// Returns a running follower.
    pub fn follower(&self) -> usize {
        let leader = self.leader();
        let follows = |at: &usize| *at != leader && self.nodes[*at].member.is_some();
        (0..self.nodes.len()).find(follows).expect("a follower")
    }

    /// Returns the client endpoints of all members.
    pub fn endpoints(&self) -> Vec<String> {
        self.nodes.iter().map(|node| node.ports.endpoint()).collect()
    }

    /// Adds a node for a member that has neither been started nor added to the cluster.
    pub fn add_node(&mut self, binary: &Path) -> usize {
        let at = self.nodes.len();
        let (name, ports) = (format!("m{at}"), Ports::free());
        self.nodes.push(Node {
            data_dir: self.dir.path().join(&name),
            disk: None,
            namespace: None,
            name,
            peer_port: ports.peer,
            peer_scheme: "http",
            tls_flags: Vec::new(),
            config_file: None,
            ports,
            binary: binary.to_owned(),
            flags: vec!["--initial-cluster-state=existing".into()],
            member: None,
            is_removed: false,
        });
        at
    }

    /// Returns the id of a member that may not have published its name.
    pub fn member_id_of_url(&self, at: usize) -> String {
        let list = self.ctl(self.leader(), &["member", "list"]);
        let url = format!("http://127.0.0.1:{}", self.nodes[at].peer_port);
        let own = list.lines().find(|line| line.contains(&url));
        own.and_then(|line| line.split(',').next()).unwrap_or_else(|| panic!("{list}")).to_owned()
    }

    /// Returns the id of a member in hexadecimal.
    pub fn member_id(&self, at: usize) -> String {
        let list = self.ctl(self.leader(), &["member", "list"]);
        let own = list.lines().find(|line| line.contains(&format!(" {},", self.nodes[at].name)));
        own.and_then(|line| line.split(',').next()).unwrap_or_else(|| panic!("{list}")).to_owned()
    }

    /// Runs etcdctl with the endpoints of several members.
    pub fn ctl_of(&self, members: &[usize], args: &[&str]) -> CommandOutput {
        let endpoints: Vec<String> = members.iter().map(|at| self.nodes[*at].ports.endpoint()).collect();
        let endpoints = endpoints.join(",");
        let all: Vec<&str> = ["--endpoints", &endpoints].into_iter().chain(args.iter().copied()).collect();
        run(etcdctl(), &all, "")
    }

    /// Runs etcdctl with a single endpoint. The command must succeed.
    pub fn ctl(&self, at: usize, args: &[&str]) -> String {
        let printed = self.ctl_of(&[at], args);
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
        let endpoint = self.nodes[at].ports.endpoint();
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
            let running = (0..self.nodes.len()).filter(|at| self.nodes[*at].member.is_some());
            let hashes: Vec<_> = running.map(|at| self.hash(at)).collect();
            if let Some(Some(first)) = hashes.first()
                && hashes.iter().all(|hash| *hash == Some(*first))
            {
                return first.0;
            }
            assert!(
                start.elapsed() < Duration::from_secs(30),
                "not equal after 30 s: {hashes:?}\n{}",
                self.logs()
            );
            std::thread::sleep(Duration::from_millis(100));
        }
    }

    /// Returns the log of a member.
    pub fn log(&self, at: usize) -> String {
        std::fs::read_to_string(self.nodes[at].data_dir.with_extension("log")).unwrap_or_default()
    }

    /// Waits until the log of a member contains `text`, and returns the log.
    pub fn wait_log(&self, at: usize, text: &str) -> String {
        super::server::wait_for_log(text, || self.log(at))
    }

    /// Returns the last lines of all logs.
    pub fn logs(&self) -> String {
        let tail = |node: &Node| cluster::log_tail(&node.data_dir.with_extension("log"));
        Vec::from_iter(self.nodes.iter().map(|node| format!("{}:\n{}", node.name, tail(node)))).join("\n")
    }
}
