//! The settings with which a member starts.

use std::path::Path;
use std::sync::{Arc, OnceLock};

use golang::Url;
use supervisor::config::{ClusterState, Config, check};
use supervisor::{Host, RunningMember};
use tempfile::TempDir;

use crate::{Error, Member, ports};

/// The temporary directory of a builder, its clones and their members. The last of them deletes it.
pub(crate) type SharedDir = Arc<OnceLock<TempDir>>;

/// The settings of one member. Starting the same builder again after a stop restarts that member, with its data and
/// ports.
#[derive(Clone, Debug)]
#[must_use]
pub struct Builder {
    config: Config,
    /// The first invalid value, which the start reports.
    invalid: Option<String>,
    temporary: SharedDir,
}

impl Default for Builder {
    fn default() -> Builder {
        Builder::new()
    }
}

impl Builder {
    /// Returns the settings of a cluster of one member on free ports of 127.0.0.1. Its data is in a temporary directory,
    /// which is deleted when the builder and its member are dropped. It has two event loops; all other settings are
    /// those of `etcd`.
    pub fn new() -> Builder {
        let local = || vec![Url::http("127.0.0.1", ports::free())];
        let clients = local();
        let peers = local();
        let config = Config {
            advertise_client_urls: clients.clone(),
            listen_client_urls: clients,
            advertise_peer_urls: peers.clone(),
            listen_peer_urls: peers,
            event_loops: 2,
            ..Config::default()
        };
        Builder { config, invalid: None, temporary: SharedDir::default() }
    }

    /// Returns the settings of a new cluster with `size` members in this process, named `m1`, `m2` and so on.
    /// [`launch`](Builder::launch) a majority of them before you wait for one.
    #[must_use]
    pub fn cluster(size: usize) -> Vec<Builder> {
        let builders: Vec<_> = (1..=size).map(|number| Builder::new().name(format!("m{number}"))).collect();
        let members =
            builders.iter().map(|builder| own_entries(&builder.config)).collect::<Vec<_>>().join(",");
        builders.into_iter().map(|builder| builder.initial_cluster(&members)).collect()
    }

    /// Sets the name of the member, which must be unique in its cluster.
    pub fn name(self, name: impl Into<String>) -> Builder {
        self.configure(|config| config.name = name.into())
    }

    /// Keeps the data in this directory, which is never deleted. To use it in a later run of your program, also set
    /// [`peer_url`](Builder::peer_url) if the cluster has other members.
    ///
    /// A second member on the same directory fails to start, whereas the program `etcd` waits.
    pub fn data_dir(self, dir: impl AsRef<Path>) -> Builder {
        let dir = dir.as_ref();
        let text = dir.to_str().filter(|text| !text.is_empty()).map(str::to_owned);
        let text = text.ok_or_else(|| format!("the data directory {dir:?} must be a path in UTF-8"));
        self.set(text, |config, dir| config.data_dir = dir)
    }

    /// Serves clients at this URL, such as `http://127.0.0.1:2379`. Port 0 selects a free one.
    pub fn client_url(self, url: &str) -> Builder {
        self.set(parse_url(url), |config, urls| {
            config.listen_client_urls = urls.clone();
            config.advertise_client_urls = urls;
        })
    }

    /// Serves the other members at this URL, such as `http://10.0.0.1:2380`.
    pub fn peer_url(self, url: &str) -> Builder {
        self.set(parse_url(url), |config, urls| {
            config.listen_peer_urls = urls.clone();
            config.advertise_peer_urls = urls;
        })
    }

    /// Lists all members of a new cluster, as in `a=http://10.0.0.1:2380,b=http://10.0.0.2:2380`. This counts only at
    /// the first start.
    pub fn initial_cluster(self, members: &str) -> Builder {
        self.configure(|config| config.initial_cluster = members.to_owned())
    }

    /// Joins a running cluster at the first start. The member must have been added with [`crate::Client::member_add`],
    /// and `members` must list all members like [`initial_cluster`](Builder::initial_cluster).
    pub fn join(self, members: &str) -> Builder {
        self.initial_cluster(members)
            .configure(|config| config.initial_cluster_state = ClusterState::Existing)
    }

    /// Lets a member without data bootstrap a cluster only when all members are empty, like `--auto-bootstrap`. The start
    /// waits until then, so start the members concurrently.
    pub fn auto_bootstrap(mut self, is_on: bool) -> Builder {
        self.config.auto_bootstrap = is_on;
        self
    }

    /// Adds limits on the space of prefixes, like `--prefix-quota`: `"/tenants/*/=25%"`.
    pub fn prefix_quota(mut self, limits: &str) -> Builder {
        self.config.prefix_quota.push(limits.into());
        self
    }

    /// Changes the settings in [`Config`], such as TLS or the quota. The settings of the log have no effect.
    ///
    /// Fewer combinations of settings are checked than for the flags of `etcd`.
    pub fn configure(mut self, change: impl FnOnce(&mut Config)) -> Builder {
        change(&mut self.config);
        self
    }

    /// Returns the settings so far, for example to read the URLs.
    #[must_use]
    pub fn config(&self) -> &Config {
        &self.config
    }

    /// Starts the member, and waits until it serves clients. That takes as long as its cluster has no quorum.
    ///
    /// # Errors
    /// See [`Error`]. Nothing of the member is left running.
    pub async fn start(&self) -> Result<Member, Error> {
        let member = self.launch().await?;
        member.ready().await?;
        Ok(member)
    }

    /// Starts the member without waiting for a quorum; see [`Member::ready`].
    ///
    /// # Errors
    /// See [`Error`]. Nothing of the member is left running.
    pub async fn launch(&self) -> Result<Member, Error> {
        let mut config = self.config.clone();
        config.replace_zeros();
        if let Some(reason) = &self.invalid {
            return Err(Error::Settings(reason.clone()));
        }
        check::embedded(&config).map_err(Error::Settings)?;

        let uses_discovery = !config.discovery.endpoints.is_empty() || !config.discovery_srv.is_empty();
        if config.initial_cluster.is_empty() && !uses_discovery {
            config.initial_cluster = own_entries(&config);
        }
        if config.data_dir.is_empty() {
            // The member creates the last directory itself, with the permissions that it expects.
            config.data_dir = self.temporary_dir()?.path().join("data").to_string_lossy().into_owned();
        }

        let endpoints = config.advertise_client_urls.iter().map(ToString::to_string).collect();
        let running = RunningMember::start(config, Host::default()).await.map_err(Error::Start)?;
        Ok(Member::new(running, endpoints, self.temporary.clone()))
    }

    fn set<T>(mut self, value: Result<T, String>, set: impl FnOnce(&mut Config, T)) -> Builder {
        match value {
            Ok(value) => set(&mut self.config, value),
            Err(reason) => drop(self.invalid.get_or_insert(reason)),
        }
        self
    }

    fn temporary_dir(&self) -> Result<&TempDir, Error> {
        if let Some(dir) = self.temporary.get() {
            return Ok(dir);
        }
        let created = TempDir::with_prefix("balsa-").map_err(|error| Error::Start(error.into()))?;
        Ok(self.temporary.get_or_init(|| created))
    }
}

/// Returns the entries of a member in the list of initial members.
fn own_entries(config: &Config) -> String {
    config
        .advertise_peer_urls
        .iter()
        .map(|url| format!("{}={url}", config.name))
        .collect::<Vec<_>>()
        .join(",")
}

fn parse_url(url: &str) -> Result<Vec<Url>, String> {
    let urls =
        Url::parse_list(url).map_err(|reason| format!("{reason}; write it like http://127.0.0.1:2379"))?;
    let with_port = |url: Url| match url.host.strip_suffix(":0").filter(|_| !url.is_socket_file()) {
        Some(host) => Url { host: format!("{host}:{}", ports::free()), scheme: url.scheme },
        None => url,
    };
    Ok(urls.into_iter().map(with_port).collect())
}
