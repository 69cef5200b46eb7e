//! The clients of a year: each day they write, watch, and use leases, and they check what they get.
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use client::{Client, Watcher};
use proto::etcdserverpb::{LeaseGrantRequest, WatchCreateRequest};
use proto::mvccpb::event::EventType;

use super::{DAY_SECONDS, PATIENCE};
use crate::Result;
use crate::clients::{prefix, put};

const ALL: &str = "/year/";
/// The keys that have no lease.
pub const PLAIN: &str = "/year/plain/";
const LEASED: &str = "/year/leased/";
const RENEWED: &str = "/year/renewed";
pub const PUTS_PER_DAY: u64 = 100;
const KEYS: u64 = 250;
/// A lease of this length survives one night, but not two.
const LEASE_SECONDS: i64 = DAY_SECONDS * 3 / 2;

pub struct Churn {
    watcher: Watcher,
    /// The revisions, keys and values of the puts that the watcher has yet to report.
    unseen: VecDeque<(i64, String, String)>,
    renewed_lease: i64,
    /// The keys whose leases are not renewed, each with the first and the last day on which it may end.
    leased: BTreeMap<String, (u64, u64)>,
}

impl Churn {
    pub async fn start(client: &Client) -> Result<Churn> {
        let renewed_lease = grant(client).await?;
        let written = client.put(put(RENEWED, "", renewed_lease)).await?.header.unwrap_or_default().revision;
        let (key, range_end) = client::range::prefix(ALL.as_bytes());
        let request =
            WatchCreateRequest { key, range_end, start_revision: written + 1, ..Default::default() };
        Ok(Churn {
            watcher: client.watch(request),
            unseen: VecDeque::new(),
            renewed_lease,
            leased: BTreeMap::new(),
        })
    }

    /// A new leader may give each lease its whole length again.
    pub fn note_election(&mut self, day: u64) {
        self.leased.values_mut().for_each(|(_, last_day)| *last_day = day + 2);
    }

    pub async fn live_day(&mut self, clients: &[Client], day: u64) -> Result {
        let client = &clients[day as usize % clients.len()];
        let left = client.lease_keep_alive_once(self.renewed_lease).await?.ttl;
        if left != LEASE_SECONDS {
            return Err(format!("a renewal gives the lease {left} s instead of {LEASE_SECONDS} s").into());
        }
        let key = format!("{LEASED}{day}");
        self.put(client, &key, "", grant(client).await?).await?;
        self.leased.insert(key, (day + 2, day + 2));

        for number in day * PUTS_PER_DAY..(day + 1) * PUTS_PER_DAY {
            let client = &clients[number as usize % clients.len()];
            self.put(client, &format!("{PLAIN}{}", number % KEYS), &format!("{number:0200}"), 0).await?;
        }
        while !self.unseen.is_empty() {
            self.receive(day, PATIENCE)
                .await
                .map_err(|error| format!("waiting for {:?}: {error}", self.unseen[0]))?;
        }
        while let Some((key, _)) = self.leased.iter().find(|(_, (_, last_day))| *last_day <= day) {
            let key = key.clone();
            self.receive(day, PATIENCE)
                .await
                .map_err(|error| format!("the lease of {key} should have ended: {error}"))?;
        }

        let found = client.range(prefix(PLAIN)).await?.count.unsigned_abs();
        match found == KEYS.min(day * PUTS_PER_DAY) {
            true => Ok(()),
            false => Err(format!("a read finds {found} keys").into()),
        }
    }

    async fn put(&mut self, client: &Client, key: &str, value: &str, lease: i64) -> Result {
        let revision = client.put(put(key, value, lease)).await?.header.unwrap_or_default().revision;
        self.unseen.push_back((revision, key.into(), value.into()));
        Ok(())
    }

    /// Checks the next response of the watcher.
    async fn receive(&mut self, day: u64, patience: Duration) -> Result {
        let response = tokio::time::timeout(patience, self.watcher.next()).await??;
        for event in response.filter(|response| !response.canceled).ok_or("the watch has ended")?.events {
            let is_delete = event.r#type() == EventType::Delete;
            let kv = event.kv.unwrap_or_default();
            let key = String::from_utf8(kv.key.into())?;
            let value = String::from_utf8(kv.value.into())?;
            if is_delete {
                if self.leased.remove(&key).is_none_or(|(first_day, _)| day < first_day) {
                    return Err(format!("the lease of {key} has ended too early").into());
                }
            } else if self.unseen.front() == Some(&(kv.mod_revision, key.clone(), value)) {
                self.unseen.pop_front();
            } else {
                return Err(format!("the watcher gets {key} at revision {}", kv.mod_revision).into());
            }
        }
        Ok(())
    }
}

async fn grant(client: &Client) -> Result<i64> {
    Ok(client.lease_grant(LeaseGrantRequest { ttl: LEASE_SECONDS, id: 0 }).await?.id)
}
