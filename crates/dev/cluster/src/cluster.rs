//! A cluster of members.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};

use crate::lived::{self, Mount, ROUND_TRIP, Trait};
use crate::{Host, Links, Lived, Member, Ports, free_port, http, timers};

/// Configuration of a cluster.
#[derive(Clone, Debug)]
pub struct Setup {
    /// The binary of each member.
    pub programs: Vec<PathBuf>,
    /// Directory for data and logs.
    pub dir: PathBuf,
    /// Additional flags for every member.
    pub flags: Vec<String>,
    /// The network namespace of each member. Empty for loopback. The owner of the namespaces provides the distance.
    pub hosts: Vec<Host>,
    /// Whether members on loopback reach each other through [`Links`]. Distant ones always do.
    pub has_links: bool,
    /// What the cluster has been through, and how it is set up.
    pub lived: Lived,
}

impl Setup {
    /// Creates a configuration with `count` members that run the same binary.
    #[must_use]
    pub fn new(program: &Path, count: usize, dir: &Path) -> Setup {
        Setup {
            programs: vec![program.to_owned(); count],
            dir: dir.to_owned(),
            flags: Vec::new(),
            hosts: Vec::new(),
            has_links: false,
            lived: Lived::default(),
        }
    }

    /// Creates a configuration with the size and all else that `lived` says.
    #[must_use]
    pub fn lived(program: &Path, lived: &Lived, dir: &Path) -> Setup {
        Setup { lived: lived.clone(), ..Setup::new(program, lived.members(), dir) }
    }
}

/// A cluster. Dropping it kills all members.
pub struct Cluster {
    /// Members in the order of [`Setup::programs`], followed by those of [`Cluster::add`].
    pub members: Vec<Member>,
    /// The keys and values that the past of the cluster has left.
    pub old_keys: BTreeMap<String, String>,
    pub(crate) setup: Setup,
    pub(crate) mounts: Vec<Mount>,
    links: Option<Links>,
}

impl Cluster {
    /// Starts a cluster, with its past if it has one, and waits until every member is healthy.
    ///
    /// # Errors
    /// A binary cannot be started, or a member does not become healthy. The text includes the end of its log.
    pub fn start(setup: Setup) -> Result<Cluster, String> {
        let mut cluster = Cluster::prepare(setup)?;
        cluster.live()?;
        cluster.start_all()?;
        Ok(cluster)
    }

    /// Chooses names, addresses and directories, so that the caller can change or fill them before members start.
    ///
    /// # Errors
    /// The directory or a listener cannot be created, or this machine lacks something that [`Setup::lived`] needs.
    pub fn prepare(setup: Setup) -> Result<Cluster, String> {
        if let Some((lacking, reason)) = setup.lived.impossible(&setup.programs).first() {
            return Err(format!("{lacking} {reason}"));
        }
        std::fs::create_dir_all(&setup.dir).map_err(|e| format!("{}: {e}", setup.dir.display()))?;
        let has_links = setup.hosts.is_empty() && (setup.has_links || setup.lived.has(Trait::Distant));
        let links = has_links.then(|| Links::new(setup.programs.len()));
        let mut cluster =
            Cluster { members: Vec::new(), old_keys: BTreeMap::new(), mounts: Vec::new(), links, setup };

        for at in 0..cluster.setup.programs.len() {
            let mut member = cluster.new_member(&cluster.setup.programs[at]);
            member.flags.clone_from(&cluster.setup.flags);
            if let Some(host) = cluster.setup.hosts.get(at) {
                member.place(host);
            }
            if let Some(links) = &cluster.links {
                member.peer_port = free_port();
                let [proxy, listener] = [member.peer_port, member.ports.peer].map(loopback);
                links.open(proxy, at, listener).map_err(|e| format!("{proxy}: {e}"))?;
            }
            cluster.members.push(member);
        }
        Ok(cluster)
    }

    fn new_member(&self, program: &Path) -> Member {
        let name = format!("m{}", self.members.len() + 1);
        let mut member = Member::new(program, &self.setup.dir.join(&name), Ports::free());
        member.is_calm = timers::are_calm();
        member.lived = self.setup.lived.clone();
        if member.lived.has(Trait::WalDir) {
            member.wal_dir = Some(member.data_dir.with_extension("volume").join("wal"));
        }
        if member.lived.has_tls() {
            member.client_scheme = "https";
            member.peer_scheme = "https";
            member.metrics_port = Some(free_port());
        }
        member.name = name;
        member
    }

    /// Sets up the machines of a prepared cluster, and plays its past. All members are stopped afterwards.
    ///
    /// # Errors
    /// A tool fails, or a member of the past does not work. The text includes the end of its log.
    pub fn live(&mut self) -> Result<(), String> {
        lived::install(self)?;
        lived::play_past(self)?;
        if let Some(links) = self.links.as_ref().filter(|_| self.setup.lived.has(Trait::Distant)) {
            links.set_round_trip(ROUND_TRIP);
        }
        Ok(())
    }

    /// Starts all members and waits until they are healthy.
    ///
    /// # Errors
    /// As [`Cluster::start`].
    pub fn start_all(&mut self) -> Result<(), String> {
        (0..self.members.len()).try_for_each(|at| self.spawn(at))?;
        self.members.iter_mut().try_for_each(Member::wait_healthy)?;
        self.register_ids()
    }

    /// Starts a member without waiting.
    ///
    /// # Errors
    /// The binary cannot be started.
    pub fn spawn(&mut self, at: usize) -> Result<(), String> {
        let members = self.initial();
        self.members[at].spawn_among(&members)
    }

    /// Starts a member again and waits until it is healthy.
    ///
    /// # Errors
    /// As [`Cluster::start`].
    pub fn restart(&mut self, at: usize) -> Result<(), String> {
        self.spawn(at)?;
        self.members[at].wait_healthy()
    }

    /// Appends a member that will join a young cluster on loopback, and returns its index. It is neither announced to
    /// the cluster nor started.
    pub fn add(&mut self, program: &Path) -> usize {
        let mut member = self.new_member(program);
        member.joins = true;
        self.members.push(member);
        self.members.len() - 1
    }

    /// Returns names and peer URLs of the members that are not removed, in the format of `--initial-cluster`.
    #[must_use]
    pub fn initial(&self) -> String {
        let present = self.members.iter().filter(|member| !member.is_removed);
        Vec::from_iter(present.map(Member::entry)).join(",")
    }

    /// Returns the client endpoints, in the format of `--endpoints`.
    #[must_use]
    pub fn endpoints(&self) -> String {
        Vec::from_iter(self.members.iter().map(Member::endpoint)).join(",")
    }

    /// Returns the links between the members.
    ///
    /// # Panics
    /// The cluster was not set up with [`Setup::has_links`].
    #[must_use]
    pub fn links(&self) -> &Links {
        self.links.as_ref().expect("a cluster with links")
    }

    /// Passes the member IDs to the links. With TLS, the links cannot see who sends.
    fn register_ids(&self) -> Result<(), String> {
        let Some(links) = self.links.as_ref().filter(|_| self.members[0].peer_scheme == "http") else {
            return Ok(());
        };
        let request = http::Request::new("GET", "/members");
        let list = request.send(self.members[0].ports.peer, b"").map_err(|e| format!("member list: {e}"))?;
        let list: Vec<serde_json::Value> =
            serde_json::from_slice(&list.body).map_err(|e| format!("member list: {e}"))?;
        for (at, member) in self.members.iter().enumerate() {
            let listed = list.iter().find(|listed| listed["peerURLs"][0] == member.peer_url());
            let id = listed.and_then(|listed| listed["id"].as_u64());
            links
                .name(at, &format!("{:x}", id.ok_or_else(|| format!("{} is not in {list:?}", member.name))?));
        }
        Ok(())
    }
}

fn loopback(port: u16) -> SocketAddr {
    (Ipv4Addr::LOCALHOST, port).into()
}
