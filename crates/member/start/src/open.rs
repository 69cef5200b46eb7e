//! Opens the listeners and the files of a member.

use std::sync::Arc;
use std::time::Instant;

use disk::{Disk, PinnedDisk};
use engine::lifecycle_log::{self, StartTimes};
use engine::listeners::{self, Listeners};
use engine::opened_member::Opened;
use engine::peer::client::Dialer;
use engine::{Host, Standby, resources, task};
use futures_util::future::LocalBoxFuture;
use logging as log;
use replica::DataDir;
use settings::Config;

use crate::wait::Ports;
use crate::{Error, data_dir, discovery};

/// Opens or creates the files of a member that has not started yet.
pub(crate) struct Opener {
    pub disk: Arc<dyn Disk>,
    pub dir: DataDir,
    /// See [`engine::Host::waits_for_lock`].
    pub waits_for_lock: bool,
    /// Whether the cluster has confirmed the advertised peer URLs, although the files have others.
    pub is_move_accepted: bool,
}

impl Opener {
    /// Describes the files, without accessing the disk.
    pub fn new(disk: &Arc<dyn Disk>, config: &Config, waits_for_lock: bool) -> Opener {
        Opener { disk: disk.clone(), dir: data_dir(disk, config), waits_for_lock, is_move_accepted: false }
    }

    /// Returns whether the member has been started or restored before.
    pub fn has_log(&self) -> bool {
        self.dir.is_initialized()
    }
}

/// Opens the listeners, calls `on_bound`, and opens or creates the files. Must be called inside a runtime.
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
        let is_restart = files.has_log();
        if is_restart {
            pin_directories(&pinned, &config);
        } else {
            task::root_user::check(&config).map_err(Error::other)?;
        }
        let config = if is_restart { config } else { discovery::prepare(&config).await? };
        on_bound();
        lifecycle_log::starting(&config, is_restart);

        let begun = Instant::now();
        let dialer = Dialer::new(&config).map_err(Error::other).inspect_err(log_failure)?;
        let ports = Ports { dialer: &dialer, standby: &standby, peer_listeners: &listeners.peers };
        let member = if is_restart {
            files.restart(&config, ports).await
        } else {
            files.first_start(&config, ports).await
        };
        let member = member.inspect_err(log_failure)?;
        pin_directories(&pinned, &config);
        lifecycle_log::booted(&config, &member);

        Ok(Opened {
            started: StartTimes { begun, opened: begun.elapsed(), took: member.took },
            database: crate::database(&disk, &config),
            disk: pinned,
            config,
            listeners,
            client_limits,
            peer_limits,
            standby,
            dialer,
            member,
        })
    })
}

fn log_failure(error: &Error) {
    if !matches!(error, Error::FilesChanged) {
        log::error!("bootstrap failed", "error" = error.explain().without_advice().to_owned());
    }
}

fn pin_directories(disk: &PinnedDisk, config: &Config) {
    for dir in [config.data_dir.clone().into(), config.snap_path(), config.wal_path()] {
        disk.pin(&dir);
    }
}
