//! Automatic compaction by the leader. Retains the revisions of a period, or a number of revisions.

use std::sync::Arc;
use std::time::Duration;

use logging as log;
use proto::etcdserverpb as pb;
use replica::RetainedRevisions;
use settings::AutoCompaction;
use tokio::time::Instant;

use crate::grpc_status::{self, Status};
use crate::handle::{Engine, Field, Span};

/// Runs until the member stops.
pub async fn run<S: Span>(engine: Arc<Engine>, begin_span: impl Fn(&pb::CompactionRequest) -> S) {
    // The configuration was checked at the start.
    let retain = match engine.config().auto_compaction().unwrap_or(AutoCompaction::Off) {
        AutoCompaction::Off => return,
        AutoCompaction::Periodic(period) => {
            RetainedRevisions::Period(u64::try_from(period.as_millis()).unwrap_or(u64::MAX).max(1))
        }
        AutoCompaction::Revision(count) => RetainedRevisions::Count(count),
    };
    tokio::select! {
        () = compact_regularly(&engine, &begin_span, retain) => {}
        () = engine.wait_stopping() => {}
    }
}

/// Compacts while this member leads. Never returns.
async fn compact_regularly<S: Span>(
    engine: &Arc<Engine>,
    begin_span: &impl Fn(&pb::CompactionRequest) -> S,
    retain: RetainedRevisions,
) {
    let started = Instant::now();
    let now_ms = || u64::try_from(started.elapsed().as_millis()).unwrap_or(u64::MAX);
    let mut clock = replica::AutoCompaction::new(retain, 0, engine.store().revision());
    let pause = Duration::from_millis(clock.interval_ms());

    // The texts of etcd's log lines, and the name and value of their field for the retention.
    let ([starting, completed, failed], (retention_name, retention)) = match retain {
        RetainedRevisions::Period(ms) => (
            [
                "starting auto periodic compaction",
                "completed auto periodic compaction",
                "failed auto periodic compaction",
            ],
            ("compact-period", log::Value::from(Duration::from_millis(ms))),
        ),
        RetainedRevisions::Count(count) => (
            [
                "starting auto revision compaction",
                "completed auto revision compaction",
                "failed auto revision compaction",
            ],
            ("revision-compaction-retention", log::Value::from(count)),
        ),
    };
    let write = |mut line: log::Line| {
        line.fields.insert(1, (retention_name.into(), retention.clone()));
        log::write(&line);
    };

    loop {
        tokio::time::sleep(pause).await;
        let is_leader = engine.leadership().is_leader();
        let Some(revision) = clock.due_revision(now_ms(), engine.store().revision(), is_leader) else {
            continue;
        };

        write(log::line!(Info, logger: "", starting, "revision" = revision));
        let start = Instant::now();
        match compact(engine, begin_span, revision).await {
            Ok(()) => {
                clock.record_compaction(now_ms(), revision);
                write(log::line!(
                    Info,
                    logger: "",
                    completed,
                    "revision" = revision,
                    "took" = start.elapsed()
                ));
            }
            Err(status) => write(log::line!(
                Warn,
                logger: "",
                failed,
                "revision" = revision,
                "retry-interval" = pause,
                "error" = status.message.as_ref()
            )),
        }
    }
}

/// Compacts to `revision`. Succeeds also if the revision is already compacted.
pub async fn compact<S: Span>(
    engine: &Arc<Engine>,
    begin_span: &impl Fn(&pb::CompactionRequest) -> S,
    revision: i64,
) -> Result<(), Status> {
    let request = pb::CompactionRequest { revision, physical: false };
    match engine.propose_in(&begin_span(&request), &Default::default(), Field::Compaction, &request).await {
        Ok(_) => Ok(()),
        Err(status) if status == grpc_status::COMPACTED => Ok(()),
        Err(status) => Err(status),
    }
}
