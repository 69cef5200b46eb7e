//! Makes a plan from a file of `etcdctl export` or `etcdctl get -w json`, for `etcdctl import`.
mod dump;
mod entry;
mod input;
mod json;
mod parse;

use bytes::Bytes;
use client::{Client, range};
use futures_util::future::join_all;
use futures_util::stream::{self, StreamExt, TryStreamExt};
use kubernetes::printable_line;
use kubernetes::registry::Registry;
use proto::etcdserverpb::request_op::Request::RequestRange;
use proto::etcdserverpb::response_op::Response::ResponseRange;
use proto::etcdserverpb::{RequestOp, TxnRequest};
use proto::mvccpb::KeyValue;

pub use self::dump::{Dump, DumpOptions};
use self::dump::{OUT_OF_MEMORY, Record};
pub use self::parse::DumpError;
use crate::objects::Position;
use crate::spool::Stored;
use crate::{Action, Error, Keys, Plan, Result, Selection, Skip, State, Step};

/// Half of the default of `--max-txn-ops`.
pub(crate) const BATCH_KEYS_MAX: usize = 64;
/// Limit on the keys and values of a batch, as they are in the file. The cluster's values probably have similar sizes.
const BATCH_BYTES_MAX: usize = 1 << 20;
const CONCURRENT_BATCHES: usize = 4;
/// The default of `--max-request-bytes`. Members do not report their limit.
const REQUEST_BYTES_DEFAULT: usize = 1536 * 1024;

impl Plan {
    /// Compares the keys of a dump with those of a cluster, and calls `advance` for each. Writes nothing.
    pub async fn import(
        client: &Client,
        dump: Dump,
        registry: Registry,
        overwrite: bool,
        advance: impl Fn(),
    ) -> Result<Plan> {
        let (steps, unchanged) = compare(client, &dump, overwrite, advance).await?;
        // `apply` reads the selection, so it must be a key that the user may read.
        let first = dump.records.iter().find(|record| !record.has_lease).map(|record| dump.key(record));
        let mut plan = Plan {
            steps,
            unchanged,
            target: client.endpoints().join(","),
            warnings: dump.warnings,
            on_retry: |_| {},
            selection: Selection { keys: Keys::Range((first.unwrap_or_default(), Bytes::new())), registry },
            spool: dump.spool,
        };

        if plan.writes().any(|step| plan.selection.registry.place(&step.key).is_some()) {
            let text = "import does not check how Kubernetes reacts to objects; while it runs, prefer `etcdctl revert`";
            plan.warnings.push(text.into());
        }
        Ok(plan)
    }

    /// Returns the first key to write that members refuse unless their `--max-request-bytes` is raised.
    pub fn first_large_key(&self) -> Option<&Bytes> {
        let is_large = |step: &&Step| 2 * step.key.len() + step.past.len >= REQUEST_BYTES_DEFAULT;
        self.writes().find(is_large).map(|step| &step.key)
    }
}

/// Returns the steps, and the number of keys that need none.
async fn compare(
    client: &Client,
    dump: &Dump,
    overwrite: bool,
    advance: impl Fn(),
) -> Result<(Vec<Step>, usize)> {
    let mut steps = Vec::new();
    steps.try_reserve_exact(dump.key_count()).map_err(|_| Error::Failed(OUT_OF_MEMORY.into()))?;
    let mut unchanged = 0;

    let mut reads = stream::iter(batches(&dump.records))
        .map(|batch| async move {
            let keys = batch.iter().filter(|record| !record.has_lease).map(|record| dump.key(record));
            Ok::<_, Error>((batch, read(client, &Vec::from_iter(keys)).await?))
        })
        .buffered(CONCURRENT_BATCHES);
    while let Some((batch, found)) = reads.try_next().await? {
        let mut found = found.into_iter().peekable();
        for record in batch {
            advance();
            let key = dump.key(record);
            let present = found.next_if(|kv| kv.key == key);

            let skip = match &present {
                None => record.has_lease.then_some(Skip::LeaseInFile),
                // A put would detach the key from its lease, so that a lock would never be released.
                Some(kv) if kv.lease != 0 => Some(Skip::LeaseInCluster),
                Some(kv) if kv.value == dump.spool.get(record.value)? => {
                    unchanged += 1;
                    continue;
                }
                Some(_) => (!overwrite).then_some(Skip::Differs),
            };

            steps.push(Step {
                key,
                action: if present.is_some() { Action::Change } else { Action::Create },
                skip,
                mod_revision: present.map_or(0, |kv| kv.mod_revision),
                lease: 0,
                replaces: false,
                source: None,
                past: record.value,
                present: Stored::default(),
                object: None,
                // Kubernetes objects of different families are written concurrently, each with its own revision.
                position: Position { family: steps.len(), ..Position::default() },
            });
        }
    }
    Ok((steps, unchanged))
}

fn batches(mut records: &[Record]) -> impl Iterator<Item = &[Record]> {
    std::iter::from_fn(move || {
        let mut bytes = 0;
        let fitting = records.iter().take(BATCH_KEYS_MAX).take_while(|record| {
            bytes += record.key.len() + record.value.len;
            bytes <= BATCH_BYTES_MAX
        });
        let len = fitting.count().max(1);
        records.split_off(..len)
    })
}

/// Returns those of the keys that exist, in their order.
///
/// Each key has its own range, because a wider one could contain many other keys, or some that the user may not read.
pub(crate) async fn read(client: &Client, keys: &[Bytes]) -> Result<Vec<KeyValue>> {
    if keys.is_empty() {
        return Ok(Vec::new());
    }

    let success = keys.iter().map(|key| RequestOp { request: Some(RequestRange(range::key(key.clone()))) });
    let txn = TxnRequest { success: success.collect(), ..TxnRequest::default() };
    let response = match client.txn(txn).await {
        Ok(response) => response,
        // A second attempt would double the time that the user has set.
        Err(error @ client::Error::Deadline) => return Err(error.into()),
        Err(_) => return read_one_by_one(client, keys).await,
    };

    let found = response.responses.into_iter().filter_map(|op| match op.response {
        Some(ResponseRange(mut range)) => range.kvs.pop(),
        _ => None,
    });
    Ok(found.collect())
}

/// Unlike a transaction, single reads are within all limits, show which key is denied, and are retried by the client.
async fn read_one_by_one(client: &Client, keys: &[Bytes]) -> Result<Vec<KeyValue>> {
    let state = State::of_cluster(client);
    let results = join_all(keys.iter().map(|key| state.get(key))).await;
    let mut found = Vec::new();
    for (key, result) in keys.iter().zip(results) {
        match result {
            Ok(kv) => found.extend(kv),
            Err(error) if error.is_denied() => return Err(Error::Denied(printable_line(key).into())),
            Err(error) => return Err(error),
        }
    }
    Ok(found)
}
