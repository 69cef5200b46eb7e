//! A restore drill with production's folders. The copy cannot reach production, but writes to the same backup.
use std::path::Path;

use cluster::{Host, Member};

use super::backup;
use super::chain::Chain;
use super::rescue::BestCopy;
use crate::{Result, sandbox};

const DIR: &str = "/run/drill";
const NAMESPACE: &str = "drill";

/// Restores the backup of the member `at` on a spare machine, tries the result, and discards it.
pub fn run(chain: &Chain, at: usize) -> Result {
    let best = BestCopy::in_backup(chain, at)?;
    chain
        .site
        .shell(&format!("mkdir {DIR} && ip netns add {NAMESPACE} && ip -n {NAMESPACE} link set lo up"))?;
    chain.cluster.give_to_members(Path::new(DIR))?;

    let mut copies = Vec::new();
    let mut same_state = String::new();
    for original in &chain.cluster.members {
        let copy = install(chain, original)?;
        let output = best.rescue(chain, &(backup::restore_command(chain, &copy) + &same_state))?;
        // Production keeps uploading between the restores.
        let flags = output.lines().find_map(|line| line.strip_prefix("All members need the same state:"));
        same_state = flags.ok_or("the restore prints no flags for the other members")?.into();
        copies.push(copy);
    }
    copies.iter_mut().try_for_each(Member::spawn)?;
    best.check_kept(chain, &copies[0], "the restore of a drill")?;
    backup::await_upload(chain, &copies[0])?;

    drop(copies);
    chain.site.shell(&format!("rm -r {DIR} && ip netns delete {NAMESPACE}")).map(drop)
}

/// Returns a member on the spare machine with the address and the settings of `original`.
fn install(chain: &Chain, original: &Member) -> Result<Member> {
    // Peers check the source address against the certificate, and all certificates cover 127.0.0.1.
    sandbox::run(&format!("ip -n {NAMESPACE} route add local {} dev lo src 127.0.0.1", original.address))?;
    let mut copy = Member::new(&chain.site.etcd, &Path::new(DIR).join(&original.name), original.ports);
    copy.place(&Host { namespace: Path::new("/run/netns").join(NAMESPACE), address: original.address });
    copy.log = original.log.with_extension("drill.log");
    copy.initial_cluster = Some(chain.cluster.initial());
    copy.client_scheme = original.client_scheme;
    copy.peer_scheme = original.peer_scheme;
    copy.name.clone_from(&original.name);
    copy.flags.clone_from(&original.flags);
    copy.tls_flags.clone_from(&original.tls_flags);
    copy.variables.clone_from(&original.variables);
    copy.lived.clone_from(&original.lived);

    if original.config_dir.exists() {
        sandbox::run(&format!("cp -a {} {}", original.config_dir.display(), copy.config_dir.display()))?;
    }
    // This writes the configuration file, which the restore reads.
    copy.command()?;
    Ok(copy)
}
