//! Updates the metrics of a member when something happens. Gauges of the current state are set by `service`
//! when the metrics page is requested.

mod calls;
pub(crate) mod commit_sampler;
pub mod fault_cause;
mod slow;
mod summary;
pub mod sync_timer;

use std::collections::VecDeque;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use grpc::connections::ConnectionTracker;
use grpc::refusals::{Limit, Refusals};
use logging as log;
use parking_lot::Mutex;
use prost::encoding::{DecodeContext, decode_key, decode_varint, skip_field};
use proto::methods::Method;

use crate::grpc_status::{self, Status};
use crate::metrics::{self, Histogram, Metrics, RpcMetrics};
pub use calls::{CallStats, MethodStats};
pub use slow::{CallSize, SlowRequest};
pub use summary::Summary;
use sync_timer::SyncTimer;

/// The metrics of a member, and what else it measures.
pub struct Stats {
    /// The metrics of the page `/metrics`.
    pub metrics: Metrics,
    /// How often clients have reached each limit.
    pub refusals: Arc<Refusals>,
    /// The open connections of clients.
    pub client_connections: OnceLock<Arc<ConnectionTracker>>,
    /// The connections that peers have opened.
    pub peer_connections: OnceLock<Arc<ConnectionTracker>>,
    /// Syncs of the WAL.
    pub wal_syncs: SyncTimer,
    /// Commits of the backend, each of which writes and syncs the bolt file.
    pub backend_commits: SyncTimer,
    /// Runs while a commit writes and syncs. Before that, it mostly needs a processor.
    pub backend_writes: SyncTimer,
    /// Samples of the time from the append of an entry to its commit.
    pub raft_commits: SyncTimer,
    /// When this member last resigned because its appends did not arrive.
    pub appends_lost_at: Mutex<Option<Instant>>,
    /// The index and the time of the last received snapshot, if the volume had no room for it.
    pub unfit_snapshot: Mutex<Option<(raft::Index, Instant)>>,
    /// How often writes have begun to wait for the backup.
    pub backup_waits: std::sync::atomic::AtomicU64,
    /// Whether a compaction waits for disk space.
    pub is_compaction_postponed: std::sync::atomic::AtomicBool,
    /// Revision up to which compactions run without pauses, because a defragmentation needs their pages.
    pub(crate) awaited_compaction: std::sync::atomic::AtomicI64,
    /// The expiry of each certificate file at the last check, ordered by path.
    pub certificates: Mutex<Vec<tls::Expiry>>,
    /// Whether RPCs have histograms of durations.
    is_extensive: bool,
    /// By index in [`Method::ALL`].
    calls: [OnceLock<Arc<RpcMetrics>>; Method::ALL.len()],
    /// By index in [`OPERATIONS`].
    apply_durations: [DurationHistograms; OPERATIONS.len()],
    request_durations: [DurationHistograms; OPERATIONS.len()],
    /// The histograms of ranges in `etcd_server_range_duration_seconds`.
    range_durations: DurationHistograms,
    /// The histograms of ranges in `etcd_server_request_duration_seconds`.
    range_request_durations: DurationHistograms,
    read_only_txn_durations: DurationHistograms,
    /// The last slow requests, oldest first.
    slow_requests: Mutex<VecDeque<SlowRequest>>,
}

impl Stats {
    /// Creates the metrics that exist before the first call. With `is_extensive`, RPCs also have histograms of durations.
    pub fn new(is_extensive: bool) -> Arc<Stats> {
        Stats::continuing(Arc::default(), is_extensive)
    }

    /// Like [`Stats::new`], with what the member has refused during its start.
    pub fn continuing(refusals: Arc<Refusals>, is_extensive: bool) -> Arc<Stats> {
        let stats = Stats {
            metrics: Metrics::default(),
            refusals,
            client_connections: OnceLock::new(),
            peer_connections: OnceLock::new(),
            wal_syncs: SyncTimer::default(),
            backend_commits: SyncTimer::default(),
            backend_writes: SyncTimer::default(),
            raft_commits: SyncTimer::default(),
            appends_lost_at: Mutex::default(),
            unfit_snapshot: Mutex::default(),
            backup_waits: 0.into(),
            is_compaction_postponed: false.into(),
            awaited_compaction: i64::MIN.into(),
            certificates: Mutex::default(),
            is_extensive,
            calls: std::array::from_fn(|_| OnceLock::new()),
            apply_durations: Default::default(),
            request_durations: Default::default(),
            range_durations: DurationHistograms::default(),
            range_request_durations: DurationHistograms::default(),
            read_only_txn_durations: DurationHistograms::default(),
            slow_requests: Mutex::default(),
        };

        // These metrics are listed before their first use.
        for method in Method::ALL.into_iter().filter(|method| metrics::is_listed_at_start(*method)) {
            stats.rpc(method);
        }
        for success in ["true", "false"] {
            stats.metrics.etcd_server_range_duration_seconds.with(&[success]);
        }
        Arc::new(stats)
    }

    fn rpc(&self, method: Method) -> &Arc<RpcMetrics> {
        self.calls[method as usize].get_or_init(|| Arc::new(self.metrics.rpc(method, self.is_extensive)))
    }

    /// Records the result of a check of `/livez` or `/readyz`.
    pub fn count_health_check(&self, kind: &str, name: &str, is_healthy: bool) {
        self.metrics.etcd_server_healthcheck.with(&[name, kind]).set_bool(is_healthy);
        let status = if is_healthy { "success" } else { "error" };
        self.metrics.etcd_server_healthchecks_total.with(&[name, status, kind]).inc();
    }

    /// Counts a request of `/health`.
    pub fn count_health_request(&self, is_healthy: bool) {
        let counter = if is_healthy {
            &self.metrics.etcd_server_health_success
        } else {
            &self.metrics.etcd_server_health_failures
        };
        counter.inc();
    }

    /// Records the duration of a range request.
    pub fn observe_range(&self, start: Instant, success: bool) {
        let took = start.elapsed();
        self.range_durations.observe(success, took, |success| {
            self.metrics.etcd_server_range_duration_seconds.with(&[success])
        });
        self.range_request_durations.observe(success, took, |success| {
            self.metrics.etcd_server_request_duration_seconds.with(&[success, "Range"])
        });
    }

    /// Records the duration of a Txn that does not write, without the wait for a quorum.
    pub fn observe_read_only_txn(&self, start: Instant, success: bool) {
        self.read_only_txn_durations.observe(success, start.elapsed(), |success| {
            self.metrics.etcd_server_request_duration_seconds.with(&[success, "ReadonlyTxn"])
        });
    }

    /// Records the duration of a proposed request. As in etcd, it is a success if it was applied, whatever its result.
    /// `field` is its number in `InternalRaftRequest`.
    pub fn observe_request(&self, field: u32, took: Duration, success: bool) {
        if let Some(at) = operation_at(field) {
            self.request_durations[at].observe(success, took, |success| {
                self.metrics.etcd_server_request_duration_seconds.with(&[success, OPERATIONS[at].1])
            });
        }
    }

    /// Records the duration of a sync of the WAL, and logs slow ones.
    pub fn observe_wal_sync(&self, took: Duration) {
        const WARN: Duration = Duration::from_secs(1);
        self.metrics.etcd_disk_wal_fsync_duration_seconds.observe_time(took);
        if took > WARN {
            log::warning!("slow fdatasync", "took" = took, "expected-duration" = WARN);
        }
    }

    /// Records the durations of writing a `.snap` file.
    pub fn observe_snap_save(&self, start: Instant, encoded: Instant, synced: Instant) {
        self.metrics.etcd_debugging_snap_save_marshalling_duration_seconds.observe_time(encoded - start);
        self.metrics.etcd_snap_fsync_duration_seconds.observe_time(synced - encoded);
        self.metrics.etcd_debugging_snap_save_total_duration_seconds.observe_time(synced - start);
    }

    /// Counts a client stream that failed. Streams that were canceled by the client are not included.
    pub fn count_stream_failure(&self, kind: &str, api: &str) {
        self.metrics.etcd_network_server_stream_failures_total.with(&[api, kind]).inc();
    }

    /// Records responses that a watch stream has passed to the connection: `batches` with `events` events in total, and
    /// `controls` responses to requests of the client.
    pub fn observe_watch_responses(&self, start: Instant, batches: usize, events: usize, controls: usize) {
        let took = start.elapsed();
        self.metrics.etcd_debugging_mvcc_events_total.add(events as u64);
        if batches > 0 {
            self.metrics
                .etcd_debugging_server_watch_send_loop_watch_stream_duration_seconds
                .observe_time(took);
        }
        if events > 0 {
            self.metrics
                .etcd_debugging_server_watch_send_loop_watch_stream_duration_per_event_seconds
                .observe(took.as_secs_f64() / events as f64);
        }
        if controls > 0 {
            self.metrics
                .etcd_debugging_server_watch_send_loop_control_stream_duration_seconds
                .observe_time(took);
        }
    }

    /// Counts and logs a refusal. Clients recognize the returned error by its text, so only the log names the limit.
    pub fn overloaded(&self, limit: Limit) -> Status {
        self.refusals.add(limit, None);
        grpc_status::TOO_MANY_REQUESTS
    }

    /// Counts the operations on the v2 store with which etcd creates the content of a `.snap` file: it creates the members,
    /// sets their attributes and the cluster version, and reads everything.
    pub fn count_v2_store_operations(&self, members: &store::Members) {
        let versions = usize::from(members.cluster_version.is_some());
        let writes = &self.metrics.etcd_debugging_store_writes_total;
        writes.with(&["create"]).add((members.list.len() + members.removed.len()) as u64);
        writes.with(&["set"]).add((members.list.len() + versions) as u64);
        self.metrics.etcd_debugging_store_reads_total.with(&["getRecursive"]).inc();
    }

    /// Records the time that it took to apply a request.
    pub fn observe_apply(&self, request: &[u8], success: bool, took: Duration) {
        if let Some(at) = operation(request) {
            self.apply_durations[at].observe(success, took, |success| {
                self.metrics.etcd_server_apply_duration_seconds.with(&[OPERATIONS[at].1, success, "v3"])
            });
        }
    }

    /// Counts the reads of a transaction of the store that does not write.
    pub fn count_reads(&self, reads: u64) {
        self.count_operations(reads, 0);
    }

    /// Counts the reads of a transaction of the store. As in etcd, only one with several operations counts as a txn.
    fn count_operations(&self, reads: u64, writes: u64) {
        if reads > 0 {
            self.metrics.etcd_mvcc_range_total.add(reads);
        }
        if reads + writes > 1 {
            self.metrics.etcd_mvcc_txn_total.inc();
        }
    }

    /// Counts the reads and changes of an applied request. etcd checks a txn in a separate transaction of the store.
    pub fn count_changes(&self, outcome: &store::Outcome) {
        let (puts, deletes) = writes(outcome);
        self.metrics.etcd_mvcc_delete_total.add(deletes);
        self.count_reads(outcome.reads.checks);
        self.count_operations(outcome.reads.operations, puts + deletes);

        let Some(batch) = &outcome.events else { return };
        let keys = &self.metrics.etcd_debugging_mvcc_keys_total;
        let mut deleted = batch.len();
        for event in batch.puts() {
            deleted -= 1;
            self.metrics.etcd_mvcc_put_total.inc();
            if event.create_revision == event.mod_revision {
                keys.add(1.0);
            }
            let put_bytes = (event.key.len() + value_len(&event.record)) as f64;
            self.metrics.etcd_debugging_mvcc_total_put_size_in_bytes.add(put_bytes);
        }
        if deleted > 0 {
            keys.add(-(deleted as f64));
        }
    }

    /// Records the duration of a step of a compaction that began at `begun`. `done` is true for the last step.
    pub fn observe_compaction_step(&self, step: Duration, begun: Instant, done: bool) {
        let millis = |took: Duration| took.as_secs_f64() * 1000.0;
        self.metrics.etcd_debugging_mvcc_db_compaction_pause_duration_milliseconds.observe(millis(step));
        if done {
            self.metrics.etcd_debugging_mvcc_index_compaction_pause_duration_milliseconds.observe(0.0);
            self.metrics
                .etcd_debugging_mvcc_db_compaction_total_duration_milliseconds
                .observe(millis(begun.elapsed()));
            let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
            self.metrics.etcd_debugging_mvcc_db_compaction_last.set(now.map_or(0.0, |d| d.as_secs() as f64));
        }
    }

    /// Counts a granted lease.
    pub fn count_lease_grant(&self, ttl: i64) {
        self.metrics.etcd_debugging_lease_granted_total.inc();
        self.metrics.etcd_debugging_lease_ttl_total.observe(ttl as f64);
    }

    /// Sets the gauges of watch streams and watchers.
    pub fn set_watch_gauges(&self, stats: mvcc::watch::HubStats) {
        let number = |n: usize| i64::try_from(n).unwrap_or(i64::MAX);
        self.metrics.etcd_debugging_mvcc_watch_stream_total.set_int(number(stats.streams));
        self.metrics.etcd_debugging_mvcc_watcher_total.set_int(number(stats.watchers));
        self.metrics.etcd_debugging_mvcc_slow_watcher_total.set_int(number(stats.lagging));
        self.metrics.etcd_debugging_mvcc_pending_events_total.set_int(number(stats.waiting));
    }
}

fn bool_label(success: bool) -> &'static str {
    if success { "true" } else { "false" }
}

/// Histograms of the durations of failed and of successful requests. Each is created at its first use, as in Go.
#[derive(Default)]
struct DurationHistograms([OnceLock<Arc<Histogram>>; 2]);

impl DurationHistograms {
    fn observe(&self, success: bool, took: Duration, make: impl FnOnce(&'static str) -> Arc<Histogram>) {
        let histogram = self.0[usize::from(success)].get_or_init(|| make(bool_label(success)));
        histogram.observe_time(took);
    }
}

/// Measures a commit of the backend and its phases.
pub struct CommitTimes<'a> {
    metrics: &'a Metrics,
    start: Instant,
    phase: Instant,
}

impl CommitTimes<'_> {
    /// Starts the measurement.
    pub fn start(stats: &Stats) -> CommitTimes<'_> {
        let now = Instant::now();
        CommitTimes { metrics: &stats.metrics, start: now, phase: now }
    }

    /// Records the duration of a phase that has ended.
    pub fn observe_phase(&mut self, phase: backend::Phase) {
        let began = std::mem::replace(&mut self.phase, Instant::now());
        let took = self.phase - began;
        let histogram = match phase {
            backend::Phase::Change => return,
            backend::Phase::Rebalance => {
                &self.metrics.etcd_debugging_disk_backend_commit_rebalance_duration_seconds
            }
            backend::Phase::Spill => &self.metrics.etcd_debugging_disk_backend_commit_spill_duration_seconds,
            backend::Phase::Write => &self.metrics.etcd_debugging_disk_backend_commit_write_duration_seconds,
        };
        histogram.observe_time(took);
    }

    /// Records and returns the duration of the whole commit.
    pub fn committed(self) -> Duration {
        let took = self.start.elapsed();
        self.metrics.etcd_disk_backend_commit_duration_seconds.observe_time(took);
        took
    }
}

/// Returns the number of puts and of deletes as etcd counts them: one delete for each range, even if it was empty, and
/// one for each key of a revoked lease.
fn writes(outcome: &store::Outcome) -> (u64, u64) {
    use proto::etcdserverpb::response_op::Response::{ResponseDeleteRange, ResponsePut, ResponseTxn};
    match &outcome.result {
        Ok(store::Response::Put(_)) => (1, 0),
        Ok(store::Response::DeleteRange(_)) => (0, 1),
        Ok(store::Response::Txn(txn)) => {
            let mut puts = 0;
            let mut deletes = 0;
            let mut txns = Vec::new();
            let mut outermost = Some(txn);
            while let Some(txn) = outermost.take().or_else(|| txns.pop()) {
                for response in txn.responses.iter().filter_map(|op| op.response.as_ref()) {
                    match response {
                        ResponsePut(_) => puts += 1,
                        ResponseDeleteRange(_) => deletes += 1,
                        ResponseTxn(txn) => txns.push(txn),
                        _ => {}
                    }
                }
            }
            (puts, deletes)
        }
        Ok(store::Response::LeaseRevoke(..)) => {
            (0, outcome.events.as_ref().map_or(0, |batch| batch.len() as u64))
        }
        _ => (0, 0),
    }
}

/// Returns the length of the value in an encoded `mvccpb.KeyValue`.
fn value_len(mut record: &[u8]) -> usize {
    const VALUE: u32 = 5;
    while let Ok((field, wire)) = decode_key(&mut record) {
        if field == VALUE {
            return decode_varint(&mut record).map_or(0, |len| len as usize);
        }
        if skip_field(wire, field, &mut record, DecodeContext::default()).is_err() {
            break;
        }
    }
    0
}

/// Returns the operation of an encoded `InternalRaftRequest` as an index in [`OPERATIONS`]: its first field that is
/// neither the header nor the id.
fn operation(mut request: &[u8]) -> Option<usize> {
    loop {
        let (field, wire) = decode_key(&mut request).ok()?;
        if let Some(at) = operation_at(field) {
            return Some(at);
        }
        skip_field(wire, field, &mut request, DecodeContext::default()).ok()?;
    }
}

fn operation_at(field: u32) -> Option<usize> {
    OPERATIONS.iter().position(|(number, _)| *number == field)
}

macro_rules! operations {
    ($($field:ident = $number:literal $name:literal;)*) => {
        /// Field numbers of `InternalRaftRequest`.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        #[allow(missing_docs)]
        #[repr(u32)]
        pub enum Field { $($field = $number),* }

        /// The field numbers, and the names of their operations in etcd's metrics.
        const OPERATIONS: [(u32, &str); 28] = [$(($number, $name)),*];
    };
}

operations! {
    Put = 4 "Put";
    DeleteRange = 5 "DeleteRange";
    Txn = 6 "Txn";
    Compaction = 7 "Compaction";
    LeaseGrant = 8 "LeaseGrant";
    LeaseRevoke = 9 "LeaseRevoke";
    Alarm = 10 "Alarm";
    LeaseCheckpoint = 11 "LeaseCheckpoint";
    AuthEnable = 1000 "AuthEnable";
    AuthDisable = 1011 "AuthDisable";
    Authenticate = 1012 "Authenticate";
    AuthStatus = 1013 "AuthStatus";
    UserAdd = 1100 "AuthUserAdd";
    UserDelete = 1101 "AuthUserDelete";
    UserGet = 1102 "AuthUserGet";
    UserChangePassword = 1103 "AuthUserChangePassword";
    UserGrantRole = 1104 "AuthUserGrantRole";
    UserRevokeRole = 1105 "AuthUserRevokeRole";
    UserList = 1106 "AuthUserList";
    RoleList = 1107 "AuthRoleList";
    RoleAdd = 1200 "AuthRoleAdd";
    RoleDelete = 1201 "AuthRoleDelete";
    RoleGet = 1202 "AuthRoleGet";
    RoleGrantPermission = 1203 "AuthRoleGrantPermission";
    RoleRevokePermission = 1204 "AuthRoleRevokePermission";
    ClusterVersionSet = 1300 "ClusterVersionSet";
    ClusterMemberAttrSet = 1301 "ClusterMemberAttrSet";
    DowngradeInfoSet = 1302 "DowngradeInfoSet";
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn operation_is_the_first_field_that_is_no_header() {
        use prost::Message as _;
        use proto::etcdserverpb as pb;
        let put = pb::InternalRaftRequest {
            header: Some(pb::RequestHeader { id: 7, ..Default::default() }),
            put: Some(pb::PutRequest::default()),
            ..Default::default()
        };
        assert_eq!(operation(&put.encode_to_vec()).map(|at| OPERATIONS[at].1), Some("Put"));
        assert_eq!(operation(&[]), None);
        assert_eq!(operation(b"\xff"), None);
    }

    #[test]
    fn value_len_reads_the_length_of_an_encoded_value() {
        use prost::Message as _;
        let mut record =
            proto::mvccpb::KeyValue { key: "k".into(), mod_revision: 300, lease: 7, ..Default::default() };
        assert_eq!(value_len(&record.encode_to_vec()), 0);
        record.value = vec![5; 200].into();
        assert_eq!(value_len(&record.encode_to_vec()), 200);
        assert_eq!(value_len(b"\xff"), 0);
    }
}
