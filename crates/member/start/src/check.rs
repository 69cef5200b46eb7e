//! The checks of [`open`](crate::open) that need neither the data nor the other members.

use std::sync::Arc;

use engine::peer::client::Dialer;
use engine::task::root_user;
use logging as log;
use settings::{ClusterState, Config};
use upkeep::members_file;

use crate::initial::{initial_members, new_cluster, own_member};
use crate::open::Opener;
use crate::{Error, discovery, registry};

/// Checks the settings. Those that only a first start uses are checked only if the member has no log.
///
/// # Errors
/// The member would not start, or could not follow its members file.
pub async fn check(config: &Config) -> Result<(), Error> {
    Dialer::new(config).map_err(Error::other)?;
    if !config.members_file.is_empty() {
        members_file::read(config).await.map_err(Error::other)?;
    }
    if !config.rescue_file.is_empty() {
        members_file::read_approval(config).await.map_err(Error::other)?;
    }

    if Opener::new(&(Arc::new(disk::OsDisk) as _), config, false).has_log() {
        if let Err(error) = root_user::check(config) {
            log::warning!(
                "the root password cannot be used; a restored cluster would wait for it",
                "error" = error.to_string()
            );
        }
        return Ok(());
    }

    root_user::check(config).map_err(Error::other)?;
    if discovery::uses_registry(config) {
        discovery::refuse_auto_bootstrap(config)?;
        return registry::check_files(&config.discovery).map_err(Error::other);
    }

    if discovery::is_enabled(config) || !config.members_file.is_empty() {
        return Ok(());
    }
    match config.initial_cluster_state {
        ClusterState::New => new_cluster(config).map(drop),
        ClusterState::Existing => own_member(&initial_members(config)?, config).map(drop),
    }
}
