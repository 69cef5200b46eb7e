//! The scenarios, and the environment in which they run.
mod api_server;
mod big;
pub mod cluster;
mod commands;
mod failover;
mod flood;
mod idle;
mod json;
pub mod kube138;
mod kubernetes;
pub mod kv;
mod large;
mod leases;
pub mod pods;
mod quiet;
mod size;
mod stalls;
mod tools;
mod waits;
mod watch;

use std::path::Path;
use std::time::Duration;

use benchmark::counter::Counter;
use benchmark::load::{ClosedLoop, Failures, LoadResult, LoadSpec, NextRequest};
use benchmark::report::Figure;
use hdrhistogram::Histogram;
use nix::unistd::Pid;
pub use stalls::settle;

use crate::member::{Cost, Member, Program};
use crate::options::Options;
use crate::{Result, certificates};

/// The server or cluster on which a scenario runs.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Stage {
    /// A new cluster of three members with TLS.
    Kubernetes,
    /// The same with five members.
    KubernetesFive,
    /// A new cluster with this number of members, for a real API server.
    ApiServer(usize),
    /// A new cluster of three members at a distance.
    Distant,
    /// A new server without earlier writes that could still reach the disk.
    Quiet,
    /// A new server with TLS.
    Tools,
    /// A new server for each scenario, because these change it for good.
    Waits,
    /// A new server.
    Fresh,
    /// A new cluster of three members.
    Cluster,
    /// The same for each scenario.
    Flood,
    /// A new cluster with this number of members.
    Failover(usize),
    /// A server with a million keys.
    Large,
    /// A server with two gigabytes.
    Big,
    /// A new server with a high quota. These scenarios run only if they are named.
    Size,
}

pub const STAGES: &[Stage] = &[
    Stage::Kubernetes,
    Stage::KubernetesFive,
    Stage::ApiServer(1),
    Stage::ApiServer(3),
    Stage::Distant,
    Stage::Quiet,
    Stage::Tools,
    Stage::Waits,
    Stage::Fresh,
    Stage::Cluster,
    Stage::Flood,
    Stage::Failover(3),
    Stage::Large,
    Stage::Big,
    Stage::Size,
];

impl Stage {
    /// Whether the scenarios of the stage run in order on the same servers.
    pub fn is_shared(self) -> bool {
        !matches!(self, Stage::Kubernetes | Stage::KubernetesFive | Stage::Waits | Stage::Flood | Stage::Size)
    }

    /// Returns the number of rounds. Slow stages have half as many.
    pub fn rounds(self, requested: usize) -> usize {
        if matches!(
            self,
            Stage::Kubernetes
                | Stage::KubernetesFive
                | Stage::Tools
                | Stage::Waits
                | Stage::Fresh
                | Stage::Cluster
        ) {
            requested
        } else {
            requested.div_ceil(2)
        }
    }
}

pub struct Scenario {
    pub name: &'static str,
    pub description: &'static str,
    pub stage: Stage,
    pub run: fn(&mut Env<'_>) -> Result<Vec<Figure>>,
}

/// Names that select all scenarios that start with them.
pub const GROUPS: &[&str] = &["kubernetes", "kube138", "apiserver", "failover", "flood", "commands"];

#[rustfmt::skip]
pub const SCENARIOS: &[Scenario] = &[
    Scenario { name: "kubernetes-200", stage: Stage::Kubernetes, run: |env| kubernetes::at_rate(env, 200),
        description: "three members with TLS; 200 conditional writes of 1 to 5 KB per second, watches, lists and compactions" },
    Scenario { name: "nodes-5k", stage: Stage::Kubernetes, run: |env| kubernetes::nodes(env, 5000, 100),
        description: "three members with TLS; the load of `benchmark nodes` for 5,000 nodes, with compactions" },
    Scenario { name: "kubernetes-max", stage: Stage::Kubernetes, run: |env| kubernetes::at_rate(env, 0),
        description: "kubernetes-200 at the highest rate at which the watchers keep up" },
    Scenario { name: "large-values", stage: Stage::Kubernetes, run: cluster::large_values,
        description: "three members with TLS; 300 puts of 1 MB from four clients" },
    Scenario { name: "kube138-reads", stage: Stage::Kubernetes, run: kube138::reads,
        description: "the storage code of Kubernetes 1.38 on three members with TLS: reads of quiet kinds, beside 200 Leases per second" },
    Scenario { name: "kube138-conflicts", stage: Stage::Kubernetes, run: kube138::conflicts,
        description: "the same with updates and deletes that lose a race against another API server" },
    Scenario { name: "kube138-kinds", stage: Stage::Kubernetes, run: kube138::kinds,
        description: "the same with 50 kinds, each read 20 times per second by each of three API servers" },
    Scenario { name: "kube138-pods-3", stage: Stage::Kubernetes, run: kube138::pods,
        description: "the same code and members: 32 writers update pods of 30 kB, with compactions" },
    Scenario { name: "kube138-pods-5", stage: Stage::KubernetesFive, run: kube138::pods,
        description: "the same with five members" },
    Scenario { name: "apiserver-1", stage: Stage::ApiServer(1), run: api_server::latencies,
        description: "create, get and list through the kube-apiserver on the PATH: one member" },
    Scenario { name: "apiserver-3", stage: Stage::ApiServer(3), run: api_server::latencies,
        description: "the same with three members as its endpoints" },
    Scenario { name: "distant", stage: Stage::Distant, run: cluster::distant,
        description: "three members with round trips of 40 ms; gets and puts at the leader and at a follower" },
    Scenario { name: "quiet", stage: Stage::Quiet, run: quiet::quiet,
        description: "ten puts of 600 bytes per second for 20 s: bytes and flushes at the block device" },
    Scenario { name: "tools", stage: Stage::Tools, run: tools::tools,
        description: "etcdctl put and get with a client certificate; uses the etcdctl beside each etcd" },
    Scenario { name: "login", stage: Stage::Waits, run: waits::login,
        description: "one user logs in again and again, as each `etcdctl --user` does" },
    Scenario { name: "growth", stage: Stage::Waits, run: waits::growth,
        description: "one member gets a second voter, which is started at once" },
    Scenario { name: "idle", stage: Stage::Fresh, run: idle::idle,
        description: "no requests for 10 s" },
    Scenario { name: "put-many", stage: Stage::Fresh, run: kv::put_many,
        description: "puts of random keys (8 to 32 bytes, values of 256): 1000 clients on 100 connections" },
    Scenario { name: "put-one", stage: Stage::Fresh, run: kv::put_one,
        description: "the same puts: one client" },
    Scenario { name: "get-lin-many", stage: Stage::Fresh, run: kv::get_lin_many,
        description: "linearizable gets of one of 10,000 keys: 1000 clients on 100 connections" },
    Scenario { name: "get-lin-one", stage: Stage::Fresh, run: kv::get_lin_one,
        description: "linearizable gets: one client" },
    Scenario { name: "get-ser-many", stage: Stage::Fresh, run: kv::get_ser_many,
        description: "serializable gets: 1000 clients on 100 connections" },
    Scenario { name: "list10k", stage: Stage::Fresh, run: large::list_10k,
        description: "10,000 keys of 1 KB in one response: one client" },
    Scenario { name: "keepalive", stage: Stage::Fresh, run: leases::keep_alive,
        description: "keep-alives of 1000 leases, each on a stream of its own, on 100 connections" },
    Scenario { name: "watch-1k", stage: Stage::Fresh, run: watch::watch_1k,
        description: "1000 watchers of one prefix on 100 streams, 50 puts per second for 10 s" },
    Scenario { name: "watch-10k", stage: Stage::Fresh, run: watch::watch_10k,
        description: "10,000 watchers of one prefix on 100 streams, 5 puts per second for 10 s" },
    Scenario { name: "json-put", stage: Stage::Fresh, run: json::put,
        description: "puts as in put-many through the JSON gateway: 100 clients, each on an HTTP/1.1 connection" },
    Scenario { name: "json-range-100", stage: Stage::Fresh, run: json::range_100,
        description: "linearizable ranges of 100 keys (values of 256 bytes) through the JSON gateway: the same clients" },
    Scenario { name: "cluster-put-leader", stage: Stage::Cluster, run: cluster::put_leader,
        description: "three members; puts as in put-many, all to the leader" },
    Scenario { name: "cluster-put-all", stage: Stage::Cluster, run: cluster::put_all,
        description: "three members; the same puts, connections distributed among all" },
    Scenario { name: "cluster-put-one", stage: Stage::Cluster, run: cluster::put_one,
        description: "three members; the same puts: one client, to the leader" },
    Scenario { name: "cluster-get-all", stage: Stage::Cluster, run: cluster::get_all,
        description: "three members; linearizable gets as in get-lin-many, connections distributed among all" },
    Scenario { name: "flood-writes", stage: Stage::Flood, run: flood::writes,
        description: "three members; 200 small puts per second, while 100 connections put values of 512 KiB" },
    Scenario { name: "flood-ranges", stage: Stage::Flood, run: flood::ranges,
        description: "the same, while 100 connections read 10,000 keys of 1 KB" },
    Scenario { name: "failover-3", stage: Stage::Failover(3), run: failover::killed_process,
        description: "three members; the leader is killed 50 times under writes, none of which may be lost" },
    Scenario { name: "lost-leader", stage: Stage::Failover(3), run: failover::lost_machine,
        description: "the same, but all packets of the leader are dropped, as when its machine is lost" },
    Scenario { name: "frozen-leader", stage: Stage::Failover(3), run: failover::frozen_process,
        description: "the same, but the leader's process is frozen 11 times" },
    Scenario { name: "fill", stage: Stage::Large, run: large::fill,
        description: "puts of a million keys of 32 bytes, values of 256: 200 clients on 20 connections" },
    Scenario { name: "page", stage: Stage::Large, run: large::page,
        description: "500 keys from a random one on: one client" },
    Scenario { name: "read-all", stage: Stage::Large, run: large::read_all,
        description: "memory after each of the million keys has been read" },
    Scenario { name: "watch-history", stage: Stage::Large, run: watch::history,
        description: "a watcher that starts at the first of the million puts" },
    Scenario { name: "restart", stage: Stage::Large, run: large::restart,
        description: "restart with the million keys" },
    Scenario { name: "stalls", stage: Stage::Big, run: stalls::stalls,
        description: "500 puts per second during HashKV, snapshot, compaction and defragmentation of 2 GB" },
    Scenario { name: "commands-20k", stage: Stage::Size, run: |env| commands::commands(env, 20_000),
        description: "only if named: the commands of the etcdctl and etcdutl beside each etcd, with 20,000 keys of uneven sizes" },
    Scenario { name: "commands-2m", stage: Stage::Size, run: |env| commands::commands(env, 2_000_000),
        description: "only if named: the same with 2,000,000 keys" },
    Scenario { name: "join-2g", stage: Stage::Size, run: |env| pods::join(env, 2),
        description: "only if named: adding a member to 2 GB of values of 10 to 20 KB, under 200 puts per second" },
    Scenario { name: "pods-2g", stage: Stage::Size, run: |env| pods::with_defragmentation(env, 2),
        description: "only if named: 2 GB of values of 10 to 20 KB; 50 MB/s, cold start, adding a member, defragmentation" },
    Scenario { name: "pods-30g", stage: Stage::Size, run: |env| pods::of_gigabytes(env, 30),
        description: "only if named: the same with 30 GB, without defragmentation; needs 51 GB of free space, better 80" },
];

/// Time after a load during which deferred work still counts as its cost. Go etcd commits every 100 ms.
const DEFERRED_WORK_TIME: Duration = Duration::from_millis(300);

/// Name of the figure for the CPU time per operation.
pub const CPU_MICROS: &str = "server CPU, µs per operation";

/// A running server or cluster, and its state.
pub struct Env<'a> {
    pub options: &'a Options,
    /// The server, or the leader of the cluster.
    pub member: Member,
    /// The other members of the cluster.
    pub followers: Vec<Member>,
    pub failures: Failures,
    /// Whether the keys for the gets exist.
    pub has_get_keys: bool,
    /// Whether the million keys exist.
    pub has_large_keys: bool,
    /// Whether the million keys of 1 KB exist.
    pub has_big_keys: bool,
}

impl<'a> Env<'a> {
    /// Starts the server or cluster for a stage, with its data in `dir`.
    pub fn start(options: &'a Options, program: Program, dir: &Path, stage: Stage) -> Result<Env<'a>> {
        let has_tls = match stage {
            Stage::Kubernetes | Stage::KubernetesFive | Stage::Tools => true,
            Stage::ApiServer(_) => false,
            _ => options.servers.has_tls,
        };
        certificates::set_enabled(has_tls);

        let mut members = match stage {
            Stage::Kubernetes | Stage::Cluster | Stage::Flood => {
                Member::start_cluster(&program, dir, cluster::MEMBERS, None)?
            }
            Stage::KubernetesFive => Member::start_cluster(&program, dir, 5, None)?,
            Stage::Distant => {
                Member::start_cluster(&program, dir, cluster::MEMBERS, Some(cluster::ROUND_TRIP))?
            }
            Stage::Failover(members) | Stage::ApiServer(members) => {
                Member::start_cluster(&program, dir, members, None)?
            }
            Stage::Size => vec![Member::start(Program { flags: size::FLAGS, ..program }, dir)?],
            _ => vec![Member::start(program, dir)?],
        };
        Ok(Env {
            options,
            member: members.remove(0),
            followers: members,
            failures: Failures::default(),
            has_get_keys: false,
            has_large_keys: false,
            has_big_keys: false,
        })
    }

    pub fn stop(&mut self) -> Result<()> {
        self.followers.iter_mut().try_for_each(Member::stop)?;
        self.member.stop()
    }

    fn members(&self) -> impl Iterator<Item = &Member> {
        [&self.member].into_iter().chain(&self.followers)
    }

    pub fn pids(&self) -> Vec<Pid> {
        self.members().map(Member::pid).collect()
    }

    /// Returns the total resource usage of all members.
    fn cost(&self) -> Result<Cost> {
        let followers = self.followers.iter().map(Member::cost);
        followers.into_iter().try_fold(self.member.cost()?, |sum, cost| Ok(sum + cost?))
    }

    /// Runs a closed loop, after a warm-up with a tenth of the operations.
    pub fn measure(
        &mut self,
        spec: LoadSpec,
        operations: u64,
        next: NextRequest<'_>,
    ) -> Result<LoadMeasurement> {
        self.measure_at(&[self.member.port], spec, operations, next)
    }

    /// Like [`Env::measure`], with the connections distributed among `ports`.
    pub fn measure_at(
        &mut self,
        ports: &[u16],
        spec: LoadSpec,
        operations: u64,
        next: NextRequest<'_>,
    ) -> Result<LoadMeasurement> {
        self.measure_load(ClosedLoop::open_all(ports, spec)?, operations, next)
    }

    /// Like [`Env::measure`], with connections that the caller has opened.
    pub fn measure_load(
        &mut self,
        mut load: ClosedLoop,
        operations: u64,
        next: NextRequest<'_>,
    ) -> Result<LoadMeasurement> {
        let warm_up = load.run(operations.div_ceil(10), next)?;
        self.failures.merge(warm_up.failures);
        self.cost_of(|_| load.run(operations, next))
    }

    /// Measures the resource usage of the server or cluster during a load, including deferred work.
    pub fn cost_of(
        &mut self,
        load: impl FnOnce(&mut Env<'a>) -> Result<LoadResult>,
    ) -> Result<LoadMeasurement> {
        let counter = Counter::start(&self.pids());
        let before = self.cost()?;
        let mut result = load(self)?;
        std::thread::sleep(DEFERRED_WORK_TIME);
        let cost = self.cost()? - before;
        let instructions = counter.and_then(Counter::read);
        self.failures.merge(std::mem::take(&mut result.failures));
        let resident = self.member.resident_bytes()?;
        let anonymous = self.member.anonymous_bytes()?;
        Ok(LoadMeasurement { result, cost, instructions, resident, anonymous })
    }
}

/// Results of a load, and the server's resource usage.
pub struct LoadMeasurement {
    pub result: LoadResult,
    pub cost: Cost,
    /// `None` if the machine cannot count them.
    instructions: Option<u64>,
    resident: u64,
    anonymous: u64,
}

impl LoadMeasurement {
    pub fn per_operation(&self, total: f64) -> f64 {
        total / self.result.operations as f64
    }

    /// Returns the figures common to all loads. Quantiles are only included if at least ten operations are above them.
    pub fn figures(&self) -> Vec<Figure> {
        let operations = self.result.operations;
        let rate = operations as f64 / self.result.elapsed.as_secs_f64();
        let own_cpu = self.per_operation(micros(self.result.own_cpu));

        let mut figures = vec![
            Figure::less(CPU_MICROS, self.per_operation(micros(self.cost.cpu))),
            Figure::more("operations per second", rate),
        ];
        figures.extend(
            self.instructions
                .map(|count| Figure::less("instructions per operation", self.per_operation(count as f64))),
        );

        for (name, quantile, needed) in
            [("p50, µs", 0.5, 0), ("p99, µs", 0.99, 1_000), ("p99.9, µs", 0.999, 10_000)]
        {
            if operations >= needed {
                let nanoseconds = self.result.latency.value_at_quantile(quantile);
                figures.push(Figure::less(name, nanoseconds as f64 / 1e3));
            }
        }

        figures.push(Figure::less("resident after, MiB", mebibytes(self.resident)));
        figures.push(Figure::less("anonymous after, MiB", mebibytes(self.anonymous)));
        figures.push(Figure::neither("client CPU, µs per operation", own_cpu));
        figures
    }

    /// Bytes written according to the kernel. The value is useful to compare two builds of Balsa, but not different
    /// servers, because the kernel counts whole folios of varying size.
    pub fn written_bytes(&self) -> Figure {
        let per_operation = self.per_operation(self.cost.written_bytes as f64);
        Figure::neither("written to disk, bytes per operation", per_operation)
    }
}

pub fn micros(duration: Duration) -> f64 {
    duration.as_secs_f64() * 1e6
}

pub fn quantile_ms(nanoseconds: &Histogram<u64>, quantile: f64) -> f64 {
    nanoseconds.value_at_quantile(quantile) as f64 / 1e6
}

pub fn mebibytes(bytes: u64) -> f64 {
    bytes as f64 / f64::from(1 << 20)
}
