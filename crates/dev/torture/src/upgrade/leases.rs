//! Many leases that fall due together. Each client sends its renewals on one stream at once, as Go's client does.
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use client::Client;
use client::relay::Relay;
use history::locks::{Call, Lease, Op};
use parking_lot::Mutex;
use prost::Message;
use proto::etcdserverpb::{LeaseGrantRequest, LeaseKeepAliveRequest, LeaseKeepAliveResponse};
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::Result;
use crate::clients::{Clients, put};
use crate::load::LEASED;
use crate::record::{Record, now_ms};
use crate::sandbox::{self, DIR};

/// The ids of 2,000 leases. The past of a cluster uses lower ones.
const IDS: std::ops::Range<i64> = 1000..3000;
const TTL_MS: u64 = 21_000;
pub const INTERVAL_MS: u64 = TTL_MS / 3;
const RETRY_PAUSE: Duration = Duration::from_millis(500);
const CONCURRENT_GRANTS: usize = 20;
const METHOD: &str = "/etcdserverpb.Lease/LeaseKeepAlive";

/// Grants all leases, with a key each.
pub async fn grant(clients: &Clients, record: &Mutex<Record>) -> Result {
    let client = Client::connect_lazily(clients.options.clone())?.with_timeout(Some(cluster::WAIT_MAX));
    for ids in Vec::from_iter(IDS).chunks(CONCURRENT_GRANTS) {
        let grants = JoinSet::from_iter(ids.iter().map(|id| grant_one(client.clone(), *id)));
        for granted in grants.join_all().await {
            let (lease, key) = granted?;
            let mut record = record.lock();
            record.leases.insert(lease.id, lease);
            record.acknowledged.insert(key, String::new());
        }
    }
    Ok(())
}

async fn grant_one(client: Client, id: i64) -> Result<(Lease, String)> {
    let called = now_ms();
    client.lease_grant(LeaseGrantRequest { id, ttl: TTL_MS as i64 / 1000 }).await?;
    let calls = vec![Call { called, returned: now_ms(), op: Op::Granted }];

    let key = format!("{LEASED}{id:x}");
    client.put(put(&key, "", id)).await?;
    Ok((Lease { id, ttl: TTL_MS, calls }, key))
}

/// Returns the settings for renewals. Only [`Relay`] sends many on one stream, and it needs a certificate without a
/// common name, so this issues one from the cluster's CA.
pub fn renewal_options(clients: &Clients, token: String) -> Result<client::Options> {
    let mut options = client::Options { token: Some(token), ..clients.options.clone() };
    let files = options.tls.as_mut().ok_or("an upgrade needs TLS")?;
    files.cert_file = format!("{DIR}/renewals.pem");
    sandbox::run(&format!(
        "openssl req -config /dev/null -subj /O=renewals -addext extendedKeyUsage=clientAuth \
         -CA {DIR}/pki/ca/ca.pem -CAkey {DIR}/pki/ca/ca.key -key {} -out {}",
        files.key_file, files.cert_file
    ))?;
    Ok(options)
}

/// Renews one member's share of the granted leases until `is_done` is set. After a failure, it tries the next member.
pub fn keep_alive(
    clients: &Clients,
    options: &client::Options,
    member: usize,
    record: &Mutex<Record>,
    is_done: &AtomicBool,
) {
    while !is_done.load(Relaxed) {
        let next_ms = now_ms() + INTERVAL_MS;
        let mut due =
            BTreeSet::from_iter(record.lock().leases.keys().copied().skip(member).step_by(clients.count()));
        let mut options = options.clone();
        options.endpoints.rotate_left(member);

        while let Err(error) = clients.runtime.block_on(renew(options.clone(), &mut due, record)) {
            record.lock().note(member, format!("{} renewals have failed: {error}", due.len()));
            if is_done.load(Relaxed) {
                return;
            }
            options.endpoints.rotate_left(1);
            std::thread::sleep(RETRY_PAUSE);
        }
        std::thread::sleep(Duration::from_millis(next_ms.saturating_sub(now_ms())));
    }
}

/// Renews the leases in `due`, and removes each one when its response arrives.
async fn renew(options: client::Options, due: &mut BTreeSet<i64>, record: &Mutex<Record>) -> Result {
    if due.is_empty() {
        return Ok(());
    }
    let patience = Duration::from_millis(TTL_MS);
    let requests = due.iter().flat_map(|&id| frame(&LeaseKeepAliveRequest { id })).collect();
    let token = options.token.as_deref().unwrap_or_default();
    let metadata = [("token".parse()?, token.parse()?)].into_iter().collect();
    let relay = Relay::new(options, false)?;
    let called = now_ms();
    let (_sender, mut responses) = timeout(patience, relay.call(METHOD, &metadata, requests, true)).await??;

    let mut received = Vec::new();
    while !due.is_empty() {
        received.extend(timeout(patience, responses.data()).await??.ok_or("the stream has ended")?);
        while let Some(message) = take_message(&mut received) {
            let response = LeaseKeepAliveResponse::decode(&message[..])?;
            let op = if response.ttl > 0 { Op::Renewed } else { Op::NotFound };
            let call = Call { called, returned: now_ms(), op };
            record.lock().leases.entry(response.id).and_modify(|lease| lease.calls.push(call));
            due.remove(&response.id);
        }
    }
    Ok(())
}

/// Encodes a message with the header of gRPC: a flag for compression, and the length.
fn frame(message: &impl Message) -> Vec<u8> {
    let body = message.encode_to_vec();
    [&[0][..], &(body.len() as u32).to_be_bytes(), &body].concat()
}

/// Removes the first frame if it is complete, and returns its message.
fn take_message(received: &mut Vec<u8>) -> Option<Vec<u8>> {
    let (length, rest) = received.get(1..)?.split_first_chunk()?;
    let (message, rest) = rest.split_at_checked(u32::from_be_bytes(*length) as usize)?;
    let message = message.to_vec();
    *received = rest.to_vec();
    Some(message)
}
