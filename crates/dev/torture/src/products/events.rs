//! The cluster under the products, and what happens to it.
use std::fs::File;
use std::path::Path;
use std::thread::sleep;
use std::time::{Duration, Instant};

use cluster::{Cluster, Setup, WAIT_MAX};
use proto::etcdserverpb as pb;

use crate::clients::{Clients, prefix};
use crate::machines::Machines;
use crate::plan::{Fault, Kind};
use crate::sandbox::DIR;
use crate::{Result, network};

const MEMBERS: usize = 3;
/// The member that leads when an event begins.
const LEADER: usize = 0;
/// Longer than the leases of all products, which last up to 30 s.
const FAULT_TIME: Duration = Duration::from_secs(40);

#[derive(Clone, Copy)]
pub struct Event {
    pub name: &'static str,
    pub text: &'static str,
    /// Returns when the fault is over and all members are started.
    pub stage: fn(&mut Machines) -> Result,
}

/// Long events come first, so that a run does not wait for one at its end.
pub const EVENTS: [Event; 6] = [
    Event { name: "lost-quorum", text: "the leader and a follower are down for 40 s", stage: lose_quorum },
    Event { name: "stalled-disk", text: "the leader's disk hangs for 40 s", stage: stall_disk },
    Event { name: "slow-start", text: "the leader reboots, and needs 40 s to start", stage: start_slowly },
    Event { name: "cut-off", text: "the leader cannot reach its peers for 40 s", stage: cut_off },
    Event { name: "rollout", text: "each member restarts after SIGTERM", stage: roll_out },
    Event { name: "killed-leader", text: "the leader restarts 10 s after SIGKILL", stage: kill_leader },
];

/// Starts three members with default settings.
pub fn start_cluster(program: &Path, out: &Path) -> Result<Machines> {
    let mut machines = Machines::for_trial(Setup::new(program, MEMBERS, Path::new(DIR)), out)?;
    (0..MEMBERS).try_for_each(|at| start(&mut machines, at))?;
    wait_healthy(&mut machines)?;
    Ok(machines)
}

fn start(machines: &mut Machines, at: usize) -> Result {
    machines.disks[at].attach(|| Ok(machines.cluster.spawn(at)?))
}

pub fn wait_healthy(machines: &mut Machines) -> Result {
    Ok(machines.cluster.members.iter_mut().try_for_each(|member| member.wait_healthy())?)
}

/// Transfers the leadership to [`LEADER`].
pub fn place_leader(cluster: &Cluster) -> Result {
    let clients = Clients::new(cluster)?;
    let status = clients.call(LEADER, |c| c.status(pb::StatusRequest {}))?;
    let target_id = status.header.unwrap_or_default().member_id;
    // Only the leader accepts the request.
    let transfer = |at| clients.call(at, |c| c.move_leader(pb::MoveLeaderRequest { target_id }));
    if status.leader == target_id || (0..MEMBERS).any(|at| transfer(at).is_ok()) {
        return Ok(());
    }
    Err("the leadership could not be transferred".into())
}

/// Returns just after Milvus has renewed the session of its root coordinator, or at once without Milvus.
fn await_renewal_of_milvus(cluster: &Cluster) -> Result {
    let clients = Clients::new(cluster)?;
    let sessions = clients.call(LEADER, |c| c.range(prefix("by-dev/meta/session/rootcoord")))?.kvs;
    let Some(session) = sessions.first() else { return Ok(()) };

    let start = Instant::now();
    let mut previous_ttl = i64::MAX;
    while start.elapsed() < WAIT_MAX {
        let request = pb::LeaseTimeToLiveRequest { id: session.lease, keys: false };
        let ttl = clients.call(LEADER, |c| c.lease_time_to_live(request))?.ttl;
        if ttl > previous_ttl {
            return Ok(());
        }
        previous_ttl = ttl;
        sleep(Duration::from_millis(100));
    }
    Err("Milvus does not renew its session".into())
}

fn on_leader(kind: Kind) -> Fault {
    Fault { kind, member: LEADER, peer: None, variant: 0, strength: None, during_ms: 0..0 }
}

fn lose_quorum(machines: &mut Machines) -> Result {
    // Milvus renews every 10 s, and gives up at a fixed time after the last success. Its other sessions follow the
    // root coordinator's within a few seconds.
    await_renewal_of_milvus(&machines.cluster)?;
    sleep(Duration::from_secs(4));

    let lost = [LEADER, LEADER + 1];
    lost.into_iter().for_each(|at| machines.cluster.members[at].kill());
    sleep(FAULT_TIME);
    lost.into_iter().try_for_each(|at| start(machines, at))
}

fn stall_disk(machines: &mut Machines) -> Result {
    machines.disks[LEADER].apply(vec![on_leader(Kind::HungWal), on_leader(Kind::HungDb)])?;
    sleep(FAULT_TIME);
    machines.disks[LEADER].apply(Vec::new())
}

fn start_slowly(machines: &mut Machines) -> Result {
    // The host is silent until the member listens again. After a refused connection, Patroni would move on and never
    // meet the starting member.
    network::apply(&[on_leader(Kind::Vanish)])?;
    machines.cluster.members[LEADER].kill();
    // The wait for this lock stands for the time to open a large database.
    let database = File::open(machines.cluster.members[LEADER].data_dir.join("member/snap/db"))?;
    database.lock()?;
    start(machines, LEADER)?;
    sleep(Duration::from_secs(1));
    network::apply(&[])?;

    sleep(FAULT_TIME);
    Ok(database.unlock()?)
}

fn cut_off(_: &mut Machines) -> Result {
    network::apply(&[on_leader(Kind::Cut)])?;
    sleep(FAULT_TIME);
    network::apply(&[])
}

fn roll_out(machines: &mut Machines) -> Result {
    for at in (0..MEMBERS).rev() {
        machines.cluster.members[at].stop()?;
        sleep(Duration::from_secs(2));
        start(machines, at)?;
        wait_healthy(machines)?;
        sleep(Duration::from_secs(3));
    }
    Ok(())
}

fn kill_leader(machines: &mut Machines) -> Result {
    machines.cluster.members[LEADER].kill();
    sleep(Duration::from_secs(10));
    start(machines, LEADER)
}
