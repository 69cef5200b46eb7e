//! Provides the configuration, the clock, a thread and the log output to the start of a member.

use std::cell::Cell;
use std::time::{Duration, Instant};

use backend::Backend;
use engine::opened_member::StartDurations;
use engine::own_version;
use logging as log;
use replica::{Database, Ids, StartEnv, StartEvent};
use settings::Config;
use store::Store;

/// Pause between attempts to open a database that another process has locked.
const LOCK_RETRY: Duration = Duration::from_millis(100);
/// Time after which waiting for the lock is logged.
const LOCK_NOTICE: Duration = Duration::from_secs(10);

/// The environment of a start in the server.
pub struct Env<'a> {
    config: &'a Config,
    waits_for_lock: bool,
    pub took: Cell<StartDurations>,
}

impl Env<'_> {
    pub fn new(config: &Config, waits_for_lock: bool) -> Env<'_> {
        Env { config, waits_for_lock, took: Cell::default() }
    }
}

impl StartEnv for Env<'_> {
    fn open_store(&self, backend: Backend, ids: Ids) -> Result<Store, store::Error> {
        let (store, elapsed) = timed(|| Store::open(backend, store_options(self.config, ids)));
        self.took.update(|took| StartDurations { store: took.store + elapsed, ..took });
        store
    }

    fn open_backend(&self, database: &Database) -> Result<Backend, backend::Error> {
        let (backend, elapsed) =
            timed(|| if self.waits_for_lock { open_backend(database) } else { database.open() });
        self.took.update(|took| StartDurations { backend: took.backend + elapsed, ..took });

        match backend.as_ref().map(Backend::outline_use) {
            Ok(backend::OutlineUse::Used) => log::info!("opened the database from its outline"),
            Ok(backend::OutlineUse::Refused(reason)) => log::info!(
                "read the whole database instead of its outline",
                "reason" = log::Value::text(reason)
            ),
            Ok(backend::OutlineUse::Absent) | Err(_) => {}
        }
        backend
    }

    fn defragment_if_due(&self, backend: &mut Backend) -> Result<(), backend::Error> {
        let (result, elapsed) = timed(|| defragment_if_due(backend, self.config));
        self.took.update(|took| StartDurations { backend: took.backend + elapsed, ..took });
        result
    }

    fn run_both<L: Send, S>(
        &self,
        read_log: impl Fn() -> L + Sync,
        load_store: impl FnOnce() -> S,
    ) -> (L, S) {
        let read_log = || timed(&read_log);
        std::thread::scope(|scope| {
            let thread = std::thread::Builder::new().name("log".into()).spawn_scoped(scope, read_log);
            let store = load_store();
            let (log, elapsed) = match thread {
                Ok(thread) => thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)),
                Err(_) => read_log(),
            };
            self.took.update(|took| StartDurations { log: elapsed, ..took });
            (log, store)
        })
    }

    fn report(&self, event: StartEvent<'_>) {
        match event {
            StartEvent::Warning(finding) => {
                log::warning!(
                    "starting with doubtful data",
                    "reason" = finding.explain(&self.config.name).to_string()
                )
            }
            StartEvent::RenamingDatabase { from, to } => log::warning!(
                "renamed the existing database, because a joining member must start with an empty one",
                "path" = log::Value::text(from.display()),
                "new-path" = log::Value::text(to.display())
            ),
            StartEvent::AdoptingSnapshot { applied, snapshot } => log::info!(
                "Recovering from snapshot backend",
                "consistent-index" = applied.0,
                "snapshot-index" = snapshot.0
            ),
            StartEvent::RepairedLog { path, offset } => log::info!(
                "repaired WAL",
                "path" = log::Value::text(path.display()),
                "offset" = offset,
                "error" = "the last write was incomplete"
            ),
            StartEvent::DroppedEntries { count } => log::warning!(
                "removed intact entries after an unreadable part of the WAL; unless the power has failed, check the disk",
                "entries" = count
            ),
            StartEvent::CorrectedMembers => {
                log::warning!("corrected the members in the database to those in the WAL")
            }
            StartEvent::AdoptingDatabase { applied, last } => log::warning!(
                "continuing from the database, which is ahead of the WAL after a crash of Go etcd",
                "consistent-index" = applied.0,
                "last-index" = last.0
            ),
            StartEvent::DroppingV2Keys => engine::warn_of_v2_keys("data directory"),
            StartEvent::MayLackTxn => log::warning!(
                "this member may lack a transaction that an older Go etcd has executed; run 'etcdctl endpoint hashkv --cluster \
                 --explain'. Replace the member if it differs, and otherwise delete member/data.refused.*"
            ),
            StartEvent::CommittingEntries { count } => {
                log::info!(
                    "forcing a new cluster, and committing the whole log",
                    "uncommitted-entries" = count
                );
            }
            StartEvent::IgnoringForce => {
                log::warning!(
                    "ignoring --force-new-cluster, which has had its effect; remove it from the settings"
                );
            }
        }
    }
}

fn timed<T>(work: impl FnOnce() -> T) -> (T, Duration) {
    let start = Instant::now();
    (work(), start.elapsed())
}

/// Opens the database. As in etcd, waits while another process has locked the file.
fn open_backend(database: &Database) -> Result<Backend, backend::Error> {
    let start = Instant::now();
    let mut has_logged = false;
    loop {
        match database.open() {
            Err(backend::Error::Locked(_)) => std::thread::sleep(LOCK_RETRY),
            opened => return opened,
        }
        if !has_logged && start.elapsed() >= LOCK_NOTICE {
            has_logged = true;
            log::info!(
                "db file is flocked by another process, or taking too long",
                "path" = log::Value::text(database.path().display()),
                "took" = start.elapsed()
            );
        }
    }
}

/// Defragments the database if that frees at least `--bootstrap-defrag-threshold-megabytes`.
fn defragment_if_due(backend: &mut Backend, config: &Config) -> Result<(), backend::Error> {
    let threshold = config.bootstrap_defrag_threshold_megabytes.saturating_mul(1 << 20);
    let size = backend.size();
    let in_use = backend.size_in_use();
    if threshold == 0 {
        return Ok(());
    }

    if size.saturating_sub(in_use) < threshold {
        log::info!(
            "Skipping defragmentation",
            "current-db-size-bytes" = size,
            "current-db-size" = golang::size(size),
            "current-db-size-in-use-bytes" = in_use,
            "current-db-size-in-use" = golang::size(in_use),
            "bootstrap-defrag-threshold-bytes" = threshold,
            "bootstrap-defrag-threshold" = golang::size(threshold)
        );
        return Ok(());
    }

    log::info!("defragmenting", "path" = log::Value::text(config.db_path().display()));
    backend.defragment()?;
    if let Some(error) = backend.defragment_error() {
        log::warning!("failed to defragment", "error" = error.to_string());
        return Ok(());
    }
    log::info!(
        "finished defragmenting directory",
        "path" = log::Value::text(config.db_path().display()),
        "current-db-size-bytes-diff" = size.saturating_sub(backend.size()),
        "current-db-size-bytes" = backend.size()
    );
    Ok(())
}

fn store_options(config: &Config, ids: Ids) -> store::Options {
    // The shortest lease lasts one and a half election timeouts.
    let min_ttl_ms = (3 * u64::from(config.election_ticks())) / 2 * config.heartbeat_ms;
    store::Options {
        member_id: ids.member,
        cluster_id: ids.cluster,
        lease_ttl_min: i64::try_from(min_ttl_ms.div_ceil(1000)).unwrap_or(i64::MAX),
        quota_bytes: config.quota_backend_bytes,
        // The settings are validated.
        prefix_quotas: store::quota::prefix_rules(&config.prefix_quota, config.quota_backend_bytes)
            .unwrap_or_default(),
        txn_response_bytes: engine::resources::Budgets::new(config).txn_response,
        emulated_version: own_version(config),
        emulated_release: config.emulated_release(),
        lease_checkpoint_persist: config.features.lease_checkpoint_persist,
        learners_max: usize::try_from(config.max_learners).unwrap_or(0),
        token_kind: if config.auth_token.starts_with("simple") {
            store::TokenKind::Simple
        } else {
            store::TokenKind::Jwt
        },
        hash_password: Some(store::HashPassword {
            hash: |password, cost| bcrypt::hash(password, cost).ok(),
            cost: config.bcrypt_cost(),
        }),
    }
}
