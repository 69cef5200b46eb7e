//! The start of a member without a log: it joins a cluster, or asks its peers and bootstraps one.

use std::io;
use std::sync::Arc;

use engine::opened_member::OpenedMember;
use engine::peer::client::Dialer;
use engine::peer::rpc_client::Cluster;
use replica::{FirstStart, Ids};
use settings::{ClusterState, Config};

use crate::env::Env;
use crate::files::{create_data_dir, prepare_dirs};
use crate::initial::{initial_members, new_cluster, own_member, with_dns_wait};
use crate::open::Opener;
use crate::wait::{Obstacle, Outcome, Ports, Wait};
use crate::{Error, discovery, emulation, join, old_peers};

impl Opener {
    /// Finds the cluster of the member, and creates its files. `config` is that of [`discovery::prepare`].
    pub async fn first_start(&self, config: &Arc<Config>, ports: Ports<'_>) -> Result<OpenedMember, Error> {
        if !config.auto_bootstrap && config.initial_cluster_state == ClusterState::Existing {
            return self.join(config, ports.dialer).await;
        }

        discovery::refuse_auto_bootstrap(config)?;
        // A member that cannot write its directories must not register with a discovery service. Also, files that it
        // cannot read must not be mistaken for an empty directory.
        if discovery::uses_registry(config) || self.has_unreadable_files(config) {
            prepare_dirs(&self.disk, config)?;
        } else if !config.auto_bootstrap {
            // Wrong settings leave nothing behind. A directory that cannot be created ends the start at once, as in Go etcd.
            new_cluster(config)?;
            create_data_dir(self.disk.as_ref(), config)?;
        }
        let complete = discovery::complete(config).await?;

        let backup = config.auto_bootstrap.then(|| upkeep::backup_probe(config));
        let obstacle = backup.as_ref().map_or(Obstacle::PlainBootstrap, Obstacle::NoLog);
        let wait = Wait { config: &complete, obstacle, ports, have_files_changed: &|| self.has_log() };
        match wait.run().await? {
            Outcome::FirstStart(start, remotes) if !self.has_log() => {
                prepare_dirs(&self.disk, config)?;
                emulation::follow_peers(self.create_as(&complete, start, remotes)?, config, ports.dialer)
                    .await
            }
            // A volume was mounted, or a snapshot restored.
            _ => self.restart(config, ports).await,
        }
    }

    /// Joins the running cluster of the members in `--initial-cluster`.
    async fn join(&self, config: &Arc<Config>, dialer: &Dialer) -> Result<OpenedMember, Error> {
        let cluster = join::find(config, dialer).await?;
        old_peers::refuse(&cluster.members, config, dialer).await?;
        emulation::check_join(&cluster.members, config, dialer).await?;

        prepare_dirs(&self.disk, config)?;
        emulation::follow_peers(self.create(config, Some(cluster))?, config, dialer).await
    }

    fn has_unreadable_files(&self, config: &Config) -> bool {
        let log_files = self.disk.list(&config.wal_path());
        config.db_path().try_exists().is_err()
            || log_files.is_err_and(|error| error.kind() != io::ErrorKind::NotFound)
    }

    /// Creates the files. `joined` is the running cluster that the member joins.
    pub fn create(&self, config: &Config, joined: Option<Cluster>) -> Result<OpenedMember, Error> {
        let start = plan_first_start(config, joined.as_ref())?;
        self.create_as(config, start, joined.map(|cluster| cluster.members).unwrap_or_default())
    }

    fn create_as(
        &self,
        config: &Config,
        start: FirstStart,
        remotes: Vec<store::Member>,
    ) -> Result<OpenedMember, Error> {
        let env = Env::new(config, self.waits_for_lock);
        let started = self.dir.first_start(&env, start, config.force_new_cluster)?;
        Ok(OpenedMember {
            was_initialized: false,
            remotes,
            ..OpenedMember::new(started, config, env.took.get())
        })
    }
}

/// Determines how a member without a WAL starts, and its ids. Fails if its flags do not match the cluster.
pub(crate) fn plan_first_start(config: &Config, joined: Option<&Cluster>) -> Result<FirstStart, Error> {
    let Some(cluster) = joined else {
        let (initial, member) = new_cluster(config)?;
        return Ok(FirstStart::Create(
            Ids { member, cluster: replica::bootstrap::cluster_id(&initial) },
            initial,
        ));
    };

    let initial = initial_members(config)?;
    own_member(&initial, config)?;
    let member = with_dns_wait(|retry| join::match_members(&initial, cluster, &config.name, retry))?.id;
    Ok(FirstStart::Join(Ids { member, cluster: cluster.id }))
}
