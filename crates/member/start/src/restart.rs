//! The start of a member that has a log.

use std::sync::Arc;

use engine::opened_member::OpenedMember;
use engine::peer::client::Dialer;
use logging as log;
use raft::{Index, Term};
use replica::{DataDirError, RestartOptions};
use settings::{ClusterState, Config};
use store::Version;

use crate::env::Env;
use crate::files::{database, forces, prepare_dirs};
use crate::initial::initial_members;
use crate::open::Opener;
use crate::unusable::Listing;
use crate::wait::{Obstacle, Outcome, Ports, Wait};
use crate::{Error, discovery, emulation, moved, old_peers};

impl Opener {
    /// Loads the member from its files.
    ///
    /// # Errors
    /// The files cannot be used, or the cluster has members that this one would crash.
    pub async fn restart(&self, config: &Arc<Config>, ports: Ports<'_>) -> Result<OpenedMember, Error> {
        let dialer = ports.dialer;
        if discovery::uses_registry(config) {
            log::warning!(
                "discovery token is ignored since cluster already initialized; valid logs are found",
                "wal-dir" = log::Value::text(config.wal_path().display())
            );
        }
        prepare_dirs(&self.disk, config)?;

        let member = match self.open(config, dialer).await {
            // The first start was interrupted, so the members must be discovered again.
            Err(Error::DataDir(DataDirError::Unseeded(_))) if discovery::is_enabled(config) => {
                let prepared = discovery::prepare(config).await?;
                self.open(&*discovery::complete(&prepared).await?, dialer).await
            }
            opened => opened,
        }?;

        // With `--force-new-cluster`, the operator has asked for a cluster of one.
        if is_restored_alone(&member) && !config.force_new_cluster {
            let files = Listing::of(config);
            let have_files_changed = &|| Listing::of(config) != files;
            let wait = Wait { config, obstacle: Obstacle::Restored, ports, have_files_changed };
            if !matches!(wait.run().await?, Outcome::Uncontradicted) {
                files.wait_until_settled(config).await;
                return Err(Error::FilesChanged);
            }
        }

        let members = member.store.members();
        if members.cluster_version.is_some_and(|version| version < Version::V3_5) {
            log::info!("asking the other members whether they run etcd 3.4; this may take several seconds");
            old_peers::refuse(members.list.values(), config, dialer).await?;
        }
        Ok(member)
    }

    pub async fn open(&self, config: &Config, dialer: &Dialer) -> Result<OpenedMember, Error> {
        let env = Env::new(config, self.waits_for_lock);
        let initial = initial_members(config);

        // With `--auto-bootstrap`, only the files tell whether the member has bootstrapped or joined.
        let has_joined =
            config.auto_bootstrap && database(&self.disk, config).origin(&config.wal_path()).is_none();
        let is_new = config.initial_cluster_state == ClusterState::New && !has_joined;
        let options = RestartOptions {
            initial_members: is_new.then(|| initial.as_deref().unwrap_or_default()),
            force_new_cluster: config.force_new_cluster,
            repairs: config.auto_repair && !forces(config),
            drops_v2_keys: config.drop_v2_keys,
            names_release: config.emulated_release().is_some(),
        };

        let judged = self.dir.begin_restart(&env, options)?;
        if !self.is_move_accepted {
            let (id, members) = judged.latest_members();
            moved::check(config, id, &members, dialer)?;
        }
        if let Some(store) = judged.switched_store() {
            emulation::check_switch(store, config, dialer).await?;
        }

        match (self.dir.finish_restart(&env, options, judged), initial) {
            // A restart only needs a valid `--initial-cluster` if the first start was interrupted.
            (Err(DataDirError::Unseeded(_)), Err(invalid)) => Err(invalid),
            (started, _) => Ok(OpenedMember::new(started?, config, env.took.get())),
        }
    }
}

/// Returns whether a restore has made this the only member, and it has never served. The first election has the term 2.
/// `etcdutl recover` leaves removed members, which the operator has given up.
fn is_restored_alone(member: &OpenedMember) -> bool {
    let members = member.store.members();
    let is_just_restored =
        member.restored.snapshot_index > Index(0) && member.restored.hard_state.term == Term(1);
    is_just_restored && members.list.len() == 1 && members.removed.is_empty()
}
