//! File size and compaction time of a small store with values like those of Kubernetes.
use std::time::{Duration, Instant};

use bytes::Bytes;
use fastrand::Rng;
use proto::etcdserverpb::{CompactionRequest, TxnRequest};

use super::kv::one_client;
use super::{Env, large, micros};
use crate::Result;
use crate::load::{ClosedLoop, LoadSpec};
use crate::report::Figure;
use crate::request::{self, NumberedKeys, TXN_OPS_MAX};
use crate::wire::Client;

const KEYS: NumberedKeys = NumberedKeys { prefix: "storage", bytes: 48 };
const KEY_COUNT: u64 = 30_000;
const VALUE_BYTES_MIN: usize = 700;
const VALUE_BYTES_MAX: usize = 4_200;
/// Time for the server to write all changes to its file.
const COMMIT_TIME: Duration = Duration::from_secs(1);

pub fn storage(env: &mut Env<'_>) -> Result<Vec<Figure>> {
    let (mut random, content) = (Rng::with_seed(1), request::value(VALUE_BYTES_MAX));
    let mut record =
        |number| (KEYS.key(number), content.slice(..random.usize(VALUE_BYTES_MIN..=VALUE_BYTES_MAX)));
    let keys = env.options.scaled(KEY_COUNT);
    let data_bytes = put_records(env, keys, &mut record)? + put_records(env, keys, &mut record)?;
    std::thread::sleep(COMMIT_TIME);
    let file_bytes = env.member.status()?.db_size;

    let compaction = CompactionRequest { revision: large::revision(env)?, physical: true };
    let mut client = Client::connect(env.member.port, 1, false)?;
    let (before, start) = (env.cost()?, Instant::now());
    client.unary(request::COMPACT, &compaction)?;
    let elapsed = start.elapsed();
    std::thread::sleep(super::DEFERRED_WORK_TIME);
    Ok(vec![
        Figure::less("compaction duration, ms", micros(elapsed) / 1e3),
        Figure::less("server CPU of the compaction, ms", micros((env.cost()? - before).cpu) / 1e3),
        Figure::less("file size ÷ data", file_bytes as f64 / data_bytes as f64),
    ])
}

/// Puts `count` records in large transactions. Returns the total length of their keys and values.
pub fn put_records(
    env: &mut Env<'_>,
    count: u64,
    record: &mut dyn FnMut(u64) -> (Bytes, Bytes),
) -> Result<usize> {
    let spec = LoadSpec { connections: 4, clients: 8, ..one_client(request::TXN, 1) };
    let (mut records, mut bytes) = ((0..count).map(record), 0);
    let mut load = ClosedLoop::open(env.member.port, spec)?;
    let result = load.run(count.div_ceil(TXN_OPS_MAX as u64), &mut |_, _, out| {
        let puts = records.by_ref().take(TXN_OPS_MAX).map(|(key, value)| {
            bytes += key.len() + value.len();
            request::put_op(key, value)
        });
        request::push(&TxnRequest { success: puts.collect(), ..TxnRequest::default() }, out);
    })?;
    env.failures.merge(result.failures);
    Ok(bytes)
}
