//! A data file of more than 2 GB: two versions of a million keys of 1 KB.
use benchmark::load::{ClosedLoop, LoadSpec};
use benchmark::request::{self, NumberedKeys};
use proto::etcdserverpb::TxnRequest;

use super::Env;
use super::kv::many_clients;
use crate::Result;

pub const KEYS: NumberedKeys = NumberedKeys { prefix: "big", bytes: 32 };
pub const VALUE_BYTES: usize = 1024;
const VERSIONS: u64 = 2;
/// Puts per transaction, to fill the store faster.
const TXN_PUTS: u64 = 50;

/// Creates the keys if they do not exist.
pub fn ensure_keys(env: &mut Env<'_>) -> Result<()> {
    if std::mem::replace(&mut env.has_big_keys, true) {
        return Ok(());
    }
    let keys = env.options.scale.keys;
    let value = request::value(VALUE_BYTES);
    let spec = LoadSpec { connections: 20, clients: 40, ..many_clients(request::TXN, 1) };
    let mut load = ClosedLoop::open(env.member.port, spec)?;
    for _ in 0..VERSIONS {
        let result = load.run(keys.div_ceil(TXN_PUTS), &mut |number, _, out| {
            let first = number * TXN_PUTS;
            let puts =
                (first..keys.min(first + TXN_PUTS)).map(|key| request::put_op(KEYS.key(key), value.clone()));
            request::push(&TxnRequest { success: puts.collect(), ..TxnRequest::default() }, out);
        })?;
        env.failures.merge(result.failures);
    }
    Ok(())
}
