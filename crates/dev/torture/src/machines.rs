//! The machines of a round or a trial: each member has a host and a disk that can get faults.
use std::path::Path;

use cluster::lived::Trait;
use cluster::{Cluster, Setup};

use crate::disk::Disk;
use crate::drive::FileSystem;
use crate::shaper::Shaper;
use crate::{Result, network};

/// A cluster whose past is over, and whose members are stopped.
pub struct Machines {
    pub cluster: Cluster,
    pub disks: Vec<Disk>,
    pub shaper: Shaper,
}

impl Machines {
    pub fn create(mut setup: Setup, fs: Option<&FileSystem>) -> Result<Machines> {
        let lived = setup.lived.clone();
        setup.hosts = network::create(setup.programs.len())?;
        // The caller decides when a member starts again, and the disks are the only mounts.
        setup.lived.remove(Trait::Supervised);
        setup.lived.remove(Trait::Mounts);
        let mut cluster = Cluster::prepare(setup)?;

        let mut disks = Vec::new();
        for member in &mut cluster.members {
            // The log stays on the member's only disk, so that faults of that disk hit it.
            if let Some(dir) = &mut member.wal_dir {
                *dir = member.data_dir.join("log/wal");
            }
            disks.push(Disk::mount(&member.data_dir, &member.wal_path(), fs)?);
            std::fs::create_dir_all(member.data_dir.join("lost+found"))?;
        }
        cluster.live()?;
        Ok(Machines { cluster, disks, shaper: Shaper::new(&lived)? })
    }

    /// Prepares the machines for a comparison of servers: members log to `out`, and disks are sparse.
    pub fn for_trial(setup: Setup, out: &Path) -> Result<Machines> {
        let mut machines = Machines::create(setup, None)?;
        for (member, disk) in machines.cluster.members.iter_mut().zip(&mut machines.disks) {
            member.log = out.join(&member.name).with_extension("log");
            disk.is_sparse = true;
        }
        Ok(machines)
    }
}
