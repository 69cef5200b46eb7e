//! Keep-alives.

use benchmark::load::{ClosedLoop, LoadSpec};
use benchmark::report::Figure;
use benchmark::request::{self};
use proto::etcdserverpb::{LeaseGrantRequest, LeaseKeepAliveRequest};

use super::Env;
use super::kv::many_clients;
use crate::Result;

const TTL_SECONDS: i64 = 3600;
/// ID of the first lease that [`grant`] creates.
pub const LEASE: i64 = 1 << 40;

/// Grants leases with consecutive IDs.
pub fn grant(env: &mut Env<'_>, count: u64, ttl: i64) -> Result<()> {
    let mut grants = ClosedLoop::open(env.member.port, many_clients(request::LEASE_GRANT, 1))?;
    let granted = grants.run(count, &mut |number, _, out| {
        request::push(&LeaseGrantRequest { id: LEASE + number as i64, ttl }, out);
    })?;
    env.failures.merge(granted.failures);
    Ok(())
}

pub fn keep_alive(env: &mut Env<'_>) -> Result<Vec<Figure>> {
    let spec = LoadSpec { streaming: true, ..many_clients(request::KEEP_ALIVE, 1) };
    grant(env, spec.clients as u64, TTL_SECONDS)?;
    let operations = env.options.scaled(100_000);
    let measured = env.measure(spec, operations, &mut |_, client, out| {
        request::push(&LeaseKeepAliveRequest { id: LEASE + i64::from(client) }, out);
    })?;
    Ok(measured.figures())
}
