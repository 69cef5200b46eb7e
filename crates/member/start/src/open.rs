//! Opens the listeners and the files of a member.

use std::sync::Arc;
use std::time::Instant;

use disk::{Disk, PinnedDisk};
use engine::lifecycle_log::{self, StartTimes};
use engine::listeners::{self, Listeners};
use engine::opened::Opened;
use engine::peer::client::Dialer;
use engine::{Host, Standby, resources, task};
use futures_util::future::LocalBoxFuture;
use logging as log;
use settings::Config;

use crate::{Error, Opener, discovery};

/// Calls `on_bound` between the listeners and the files. Must be called inside a runtime.
pub fn open<'a>(
    config: Arc<Config>,
    host: &'a Host,
    is_move_accepted: bool,
    on_bound: &'a mut dyn FnMut(),
) -> LocalBoxFuture<'a, Result<Opened, Error>> {
    Box::pin(async move {
        store::report_stalls_to(|reason| log::error!("cannot apply an entry; retrying", "error" = reason));
        let connections = resources::connection_limits().map_err(Error::other)?;
        let (client_limits, peer_limits) = listeners::limits(&config, connections);
        let listeners = Listeners::bind(&config).map_err(Error::other)?;
        let standby = Standby::start(&listeners, client_limits).map_err(Error::other)?;
        if config.enable_pprof {
            log::info!("pprof is enabled", "path" = "/debug/pprof");
        }

        let pinned = Arc::new(PinnedDisk::default());
        let disk: Arc<dyn Disk> = pinned.clone();
        let files = Opener { is_move_accepted, ..Opener::new(&disk, &config, host.waits_for_lock) };
        let is_restart = files.exist();
        if is_restart {
            pin_directories(&pinned, &config);
        } else {
            task::root_user::check(&config).map_err(Error::other)?;
        }
        let config = if is_restart { config } else { discovery::prepare(&config).await? };
        on_bound();
        lifecycle_log::starting(&config, is_restart);

        let begun = Instant::now();
        let failed = |error: &Error| {
            log::error!("bootstrap failed", "error" = replica::without_advice(&error.to_string()).to_owned())
        };
        let dialer = Dialer::new(&config).map_err(Error::other).inspect_err(failed)?;
        let restored = match is_restart {
            true => files.restart(&config, &dialer).await,
            false if config.auto_bootstrap => {
                files.auto_start(&config, &dialer, &listeners.peers, &standby).await
            }
            false => files.first_start(&config, &dialer, &listeners.peers, &standby).await,
        };
        let restored = restored.inspect_err(failed)?;
        pin_directories(&pinned, &config);
        lifecycle_log::booted(&config, &restored);

        Ok(Opened {
            started: StartTimes { begun, opened: begun.elapsed(), took: restored.took },
            database: crate::database(&disk, &config),
            disk: pinned,
            config,
            listeners,
            client_limits,
            peer_limits,
            standby,
            dialer,
            restored,
        })
    })
}

fn pin_directories(disk: &PinnedDisk, config: &Config) {
    for dir in [config.data_dir.clone().into(), config.snap_path(), config.wal_path()] {
        disk.pin(&dir);
    }
}
