//! Live changes below a prefix: as a list, or added up by prefix.
use std::collections::VecDeque;
use std::time::{Duration, Instant};

use bulk::{KeyRange, State};
use futures_util::stream::{self, LocalBoxStream, StreamExt};
use http::StatusCode;
use proto::etcdserverpb::{RangeRequest, WatchCreateRequest, WatchResponse};
use proto::mvccpb::KeyValue;
use serde::Deserialize;
use serde_json::{Value, json};

use super::stream::Output;
use crate::key::Key;
use crate::problem::{Problem, Result};
use crate::source::{Cluster, Source};
use crate::usage::{Tree, Usage};

const EVENTS_INTERVAL: Duration = Duration::from_millis(500);
/// Of more changes in an interval, only the latest are listed.
const EVENTS_MAX: usize = 200;
const ACTIVITY_INTERVAL: Duration = Duration::from_secs(2);
/// Each range of a restricted user needs its own watch.
const RANGES_MAX: usize = 32;

#[derive(Deserialize)]
pub struct Request {
    prefix: Key,
    /// `revision` and `total` of the last message before a pause.
    #[serde(default)]
    after: i64,
    #[serde(default)]
    total: u64,
}

pub async fn events(
    source: &Source,
    Request { prefix, after, mut total }: Request,
    output: &Output,
) -> Result<()> {
    let mut watch = Watch::start(source, prefix, after).await?;
    let has_gap = after > 0 && watch.revision != after;
    let mut events = VecDeque::<Value>::new();
    loop {
        // An empty message keeps proxies from closing the stream.
        let message = json!({
            "events": std::mem::take(&mut events),
            "total": total,
            "revision": watch.revision,
            "hasGap": has_gap,
        });
        output.send(message).await;

        let list = |kv: KeyValue| {
            total = total.saturating_add(1);
            events.truncate(EVENTS_MAX - 1);
            events.push_front(json!({
                "key": Key(kv.key),
                "revision": kv.mod_revision,
                "version": kv.version,
                "size": kv.value.len(),
            }));
        };
        watch.receive(EVENTS_INTERVAL, output, list).await?;
    }
}

pub async fn activity(source: &Source, prefix: Key, output: &Output) -> Result<()> {
    let mut watch = Watch::start(source, prefix.clone(), 0).await?;
    let start = Instant::now();
    let mut tree = Tree::new(prefix);
    loop {
        output.send(json!({"tree": tree.summary(), "seconds": start.elapsed().as_secs_f64()})).await;
        let count = |kv: KeyValue| tree.add(&kv.key, Usage { writes: 1, ..Usage::default() });
        watch.receive(ACTIVITY_INTERVAL, output, count).await?;
    }
}

struct Watch<'a> {
    cluster: &'a Cluster,
    /// The parts of the prefix that the user may read.
    ranges: Vec<KeyRange>,
    /// The revision up to which the changes have arrived.
    revision: i64,
    /// The revision of the cluster at the end of the last idle interval.
    idle_revision: i64,
    /// A stream, because waiting for its next item can be canceled without losing progress.
    responses: LocalBoxStream<'static, std::result::Result<WatchResponse, client::Error>>,
}

impl<'a> Watch<'a> {
    /// Watches the changes after a revision, or from now on if that is 0, compacted, or lost in a restore.
    async fn start(source: &'a Source, prefix: Key, after: i64) -> Result<Watch<'a>> {
        let cluster = source.cluster()?;
        let ranges = source.readable(&prefix.0).await?;
        if ranges.len() > RANGES_MAX {
            let problem = "This user has too many separate permissions here to watch them all.";
            return Err(Problem::new(StatusCode::CONFLICT, problem, "Choose a folder."));
        }

        let probe =
            RangeRequest { revision: after, keys_only: true, ..client::range::key(ranges[0].0.clone()) };
        let can_resume = after > 0
            && match source.range(probe).await {
                Ok(_) => true,
                Err(problem) if problem.is_timeout() => return Err(problem),
                Err(problem) => !problem.is_compacted() && !problem.is_future_revision(),
            };
        let revision = if can_resume { after } else { source.revision(&ranges[0].0).await? };
        let start_revision = revision.saturating_add(1);

        let watch = |(key, range_end): KeyRange| {
            let request = WatchCreateRequest {
                key,
                range_end,
                start_revision,
                progress_notify: true,
                ..WatchCreateRequest::default()
            };
            let responses = stream::unfold(cluster.client.watch(request), |mut watcher| async {
                Some((watcher.next().await.transpose()?, watcher))
            });
            responses.boxed_local()
        };
        let responses = stream::select_all(ranges.iter().cloned().map(watch)).boxed_local();
        Ok(Watch { cluster, ranges, revision, idle_revision: 0, responses })
    }

    /// Passes the changes of one interval to `each`. Deletions have version 0.
    async fn receive(
        &mut self,
        interval: Duration,
        output: &Output,
        mut each: impl FnMut(KeyValue),
    ) -> Result<()> {
        let end = Instant::now() + interval;
        let mut is_idle = true;
        while Instant::now() < end
            && let Ok(response) = tokio::time::timeout_at(end.into(), self.responses.next()).await
        {
            let Some(response) = response.transpose()?.filter(|response| !response.canceled) else {
                // A member also ends a watch whose user or permission is gone.
                for range in &self.ranges {
                    self.cluster.check_readable(range.clone()).await?;
                }
                let problem = "The cluster has ended the watch, so changes are missing.";
                return Err(Problem::new(
                    StatusCode::GONE,
                    problem,
                    "Try again to continue with new changes.",
                ));
            };
            is_idle = false;
            for kv in response.events.into_iter().filter_map(|event| event.kv) {
                self.revision = self.revision.max(kv.mod_revision);
                each(kv);
            }
        }

        // Go etcd checks the permission only when a watch begins.
        if self.cluster.is_visitor {
            for range in &self.ranges {
                match self.cluster.check_readable(range.clone()).await {
                    Err(problem) if !(is_idle && problem.is_timeout()) => return Err(problem),
                    _ => {}
                }
            }
        }

        // A watch reconnects silently, but a member that is down or has no leader must not look idle.
        let present = State::of_cluster(&self.cluster.client);
        if !is_idle {
            return Ok(());
        }
        loop {
            match present.latest_revision(&self.ranges[0].0).await {
                Ok(latest) => {
                    // The changes up to the previous revision have had a whole interval to arrive.
                    let previous = std::mem::replace(&mut self.idle_revision, latest);
                    self.revision = self.revision.max(previous);
                    return Ok(());
                }
                Err(error) => output.send(json!(Problem::from(error))).await,
            }
            tokio::time::sleep(interval).await;
        }
    }
}
