//! The requests that make a cluster look years old. They are the same in each run.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::gateway::{Gateway, encode};

/// The prefix of all keys from the past.
pub const PREFIX: &str = "lived/";
/// The number of entries between two snapshots while a cluster ages.
pub(super) const SNAPSHOT_COUNT: usize = 20;

const KEYS: usize = 1000;
/// A transaction may have 128 operations.
const KEYS_PER_TXN: usize = 100;
const LEASES: i64 = 10;
/// The leases outlast each test.
const LEASE_TTL_SECONDS: i64 = 86_400;
const UNKNOWN_LEASE: i64 = 404;
/// This many values of 1.2 MB exceed a segment of the log.
const LARGE_PUTS: usize = 55;
const LARGE_BASE64_BYTES: usize = 1_600_000;
const PASSWORD: &str = "password";

/// A client that knows which keys its requests leave.
pub(super) struct Client {
    gateway: Gateway,
    pub keys: BTreeMap<String, String>,
    /// The number of values so far, which makes each one different.
    written: usize,
}

impl Client {
    pub fn new(gateway: Gateway) -> Client {
        Client { gateway, keys: BTreeMap::new(), written: 0 }
    }

    /// Writes each `step`th key. Values have 100 to 1,000 bytes, and a few need several pages.
    pub fn write_keys(&mut self, step: usize) -> Result<(), String> {
        for numbers in Vec::from_iter((0..KEYS).step_by(step)).chunks(KEYS_PER_TXN) {
            let puts =
                numbers.iter().map(|number| json!({"request_put": self.put(&format!("{number:04}"), 0)}));
            let txn = json!({"success": Value::from_iter(puts)});
            self.gateway.call("kv/txn", &txn)?;
        }
        Ok(())
    }

    /// Returns a put of a new value, and expects the key to have it.
    fn put(&mut self, name: &str, lease: i64) -> Value {
        self.written += 1;
        let repetitions = if self.written.is_multiple_of(97) { 1000 } else { 10 + self.written * 37 % 90 };
        let key = format!("{PREFIX}{name}");
        let value = format!("{:09} ", self.written).repeat(repetitions);
        let put = json!({"key": encode(&key), "value": encode(&value), "lease": lease});
        self.keys.insert(key, value);
        put
    }

    fn send_put(&mut self, name: &str, lease: i64) -> Result<(), String> {
        let put = self.put(name, lease);
        self.gateway.call("kv/put", &put).map(drop)
    }

    /// Overwrites and deletes keys, and compacts their history, so that later writes reuse its pages.
    pub fn churn(&mut self, round: usize) -> Result<(), String> {
        self.write_keys(round + 2)?;
        let deleted = format!("{PREFIX}0{round}5");
        self.gateway.call("kv/deleterange", &prefix(&deleted))?;
        self.keys.retain(|key, _| !key.starts_with(&deleted));

        let revision = &self.gateway.call("kv/range", &json!({"key": encode(PREFIX)}))?["header"]["revision"];
        self.gateway.call("kv/compaction", &json!({"revision": revision, "physical": true})).map(drop)
    }

    /// Fills a segment of the log. The puts fail, so the database stays small.
    pub fn fill_a_segment(&self) -> Result<(), String> {
        let value = "A".repeat(LARGE_BASE64_BYTES);
        let put = format!(r#"{{"key":"{}","value":"{value}","lease":{UNKNOWN_LEASE}}}"#, encode(PREFIX));
        (0..LARGE_PUTS).try_for_each(|_| self.gateway.call_refused("kv/put", &put, "lease not found"))
    }

    /// Writes enough entries for a snapshot on each member.
    pub fn cause_a_snapshot(&mut self) -> Result<(), String> {
        (0..2 * SNAPSHOT_COUNT + 2).try_for_each(|_| self.send_put("counter", 0))
    }

    /// Grants leases with a key each, and revokes the last.
    pub fn use_leases(&mut self) -> Result<(), String> {
        for id in 1..=LEASES {
            self.gateway.call("lease/grant", &json!({"ID": id, "TTL": LEASE_TTL_SECONDS}))?;
            self.send_put(&format!("leased/{id}"), id)?;
        }
        self.keys.remove(&format!("{PREFIX}leased/{LEASES}"));
        self.gateway.call("lease/revoke", &json!({"ID": LEASES})).map(drop)
    }

    /// Creates users, of whom one tries to delete all keys and is refused. Authentication is off afterwards.
    pub fn use_authentication(&self) -> Result<(), String> {
        for name in ["root", "reader"] {
            self.gateway.call("auth/user/add", &json!({"name": name, "password": PASSWORD}))?;
            self.gateway.call("auth/role/add", &json!({"name": name}))?;
            self.gateway.call("auth/user/grant", &json!({"user": name, "role": name}))?;
        }
        self.gateway.call("auth/role/grant", &json!({"name": "reader", "perm": prefix(PREFIX)}))?;
        self.gateway.call("auth/enable", &json!({}))?;

        let reader = self.gateway.login("reader", PASSWORD)?;
        reader.call_refused("kv/deleterange", &prefix(PREFIX).to_string(), "permission denied")?;
        self.gateway.login("root", PASSWORD)?.call("auth/disable", &json!({})).map(drop)
    }

    /// Sends requests that enter the log, but change nothing.
    pub fn send_failing_requests(&self) -> Result<(), String> {
        let delete_all = json!({"request_delete_range": prefix(PREFIX)});
        let never = json!({"key": encode("absent"), "target": "VERSION", "result": "EQUAL", "version": 1});
        self.gateway.call("kv/txn", &json!({"compare": [never], "success": [delete_all]}))?;

        let overwrite = json!({"key": encode(&format!("{PREFIX}0000")), "lease": UNKNOWN_LEASE});
        for (method, request, error) in [
            ("kv/put", overwrite, "lease not found"),
            ("kv/compaction", json!({"revision": 1}), "has been compacted"),
            ("lease/grant", json!({"ID": 1, "TTL": 1}), "lease already exists"),
        ] {
            self.gateway.call_refused(method, &request.to_string(), error)?;
        }
        Ok(())
    }
}

/// Returns the range of the keys that begin with `text`, which is ASCII.
fn prefix(text: &str) -> Value {
    let mut end = text.to_owned();
    let next = end.pop().map(|last| char::from(last as u8 + 1));
    end.extend(next);
    json!({"key": encode(text), "range_end": encode(&end)})
}
