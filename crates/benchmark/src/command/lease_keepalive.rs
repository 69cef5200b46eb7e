//! `benchmark lease-keepalive`
use proto::etcdserverpb::{LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest};

use super::job::Job;
use super::recorder::Section;
use super::{Command, Run, TOTAL, servers};
use crate::Result;
use crate::request;

const TTL_SECONDS: i64 = 100;

pub static COMMAND: Command = Command {
    usage: "lease-keepalive",
    about: "Measures renewals of leases",
    flags: &[TOTAL],
    run: Some(Run::Load(run)),
    ..Command::DEFAULTS
};

/// Renews one lease per client, each time on a new stream.
fn run(job: &Job<'_>) -> Result<Vec<Section>> {
    let grant = |_| -> Result<i64> {
        let request = LeaseGrantRequest { id: 0, ttl: TTL_SECONDS };
        Ok(servers::call::<LeaseGrantResponse>(&job.targets[0], request::LEASE_GRANT, &request)?.id)
    };
    let leases = (0..job.clients()).map(grant).collect::<Result<Vec<_>>>()?;
    let measurement = job.measure("lease-keepalive", request::KEEP_ALIVE, &mut |_, client, out| {
        request::push(&LeaseKeepAliveRequest { id: leases[client as usize] }, out);
    })?;
    Ok(vec![Section::new("", measurement)])
}
