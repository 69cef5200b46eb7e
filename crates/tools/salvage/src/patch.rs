//! Writes a database from single keys and tables. It has no history.
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use backend::Bucket;
use backend::schema::meta;
use bytes::Bytes;
use kubernetes::registry::{self, Registry};
use mvcc::Revision;
use prost::Message;
use proto::etcdserverpb::{InternalRaftRequest, request_op::Request};
use proto::mvccpb::KeyValue;
use store::Store;

use crate::keys::{self, Keys, Place, Version};
use crate::replay::{self, put};
use crate::{Evidence, Finding, Report, Result, requests, tables};

/// The TTL of a lease that is only known from its keys: that of the events of Kubernetes.
const LOST_LEASE_SECONDS: i64 = 3600;
/// A higher index is damage, and must not make the raised revision overflow.
const INDEX_MAX: u64 = 1 << 40;

pub fn write(
    evidence: &Evidence,
    keys: Keys<'_>,
    tables: &Store,
    out: &Path,
    report: &mut Report,
) -> Result<()> {
    let _progress = (evidence.input.progress)("writing the keys", 0);
    let mut backend = replay::open(evidence.input.disk.clone(), out)?;
    for bucket in tables::BUCKETS {
        for record in tables.backend().range(bucket, b"", None) {
            let (key, value) = record?;
            backend.put(bucket, key, value);
        }
    }

    for (key, &Version { lease: id, .. }) in keys.without_lease(tables) {
        let lease = proto::leasepb::Lease { id, ttl: LOST_LEASE_SECONDS, remaining_ttl: 0 };
        put(&mut backend, Bucket::Lease, &id.to_be_bytes(), &lease.encode_to_vec())?;
        report.add(key, Finding::LeaseLost);
    }

    let mut versions = Vec::from_iter(&keys.newest);
    let mut references = References::default();
    versions.sort_by_key(|(_, version)| version.revision);
    // No client must know a revision from the log with another value. Each entry has used at most one.
    let stored =
        versions.iter().map(|(_, version)| version.revision.main).filter(|main| *main < keys::REVISION_MAX);
    report.revision =
        stored.fold(evidence.revision, i64::max) + evidence.last_index().min(INDEX_MAX) as i64 + 1;

    for (key, version) in versions {
        let mut revision = version.revision;
        if let Place::Log(_) = version.place {
            report.revision += 1;
            revision = Revision::new(report.revision, 0);
        }
        let Some(kv) = read(evidence, key, version, revision) else {
            report.add(key, Finding::Missing);
            continue;
        };
        references.add(key, &kv.value);
        report.keys += 1;
        put(&mut backend, Bucket::Key, &revision.to_bytes(), &kv.encode_to_vec())?;
    }

    if report.keys == 0 {
        return Err("no key is left in the files; restore a backup".into());
    }
    references.check(&keys, report);

    // As in a restore, an empty record holds the latest revision.
    report.revision += 1;
    let last = Revision::new(report.revision, 0).to_bytes();
    put(&mut backend, Bucket::Key, &last, b"")?;
    put(&mut backend, Bucket::Meta, meta::SCHEDULED_COMPACT, &last)?;
    replay::finish(&mut backend, tables.members().cluster_version)
}

fn read(evidence: &Evidence, key: &Bytes, version: &Version<'_>, revision: Revision) -> Option<KeyValue> {
    match &version.place {
        Place::Inline(record) => KeyValue::decode(&record[..]).ok(),
        Place::Leaf(file, leaf) => {
            let mut found = None;
            let wanted = revision.to_bytes();
            file.leaf(*leaf, &mut |record| {
                if record.key == wanted && found.is_none() && !record.integrity.is_damaged() {
                    found = keys::decode(&record).map(|(_, kv)| kv).filter(|kv| kv.key == key);
                }
            });
            found
        }
        Place::Log(index) => {
            let request =
                InternalRaftRequest::decode(evidence.log.entries_after(index - 1).next()?.data).ok()?;
            let value =
                requests::operations(request).into_iter().find_map(|(operation, _)| match operation {
                    Request::RequestPut(put) if Some(keys::hash(&put.key, &put.value)) == version.value => {
                        Some(put.value)
                    }
                    _ => None,
                })?;

            Some(KeyValue {
                key: key.clone(),
                value,
                lease: version.lease,
                version: 1,
                create_revision: revision.main,
                mod_revision: revision.main,
            })
        }
    }
}

/// The references between objects of Kubernetes, which reveal losses that have left no other trace.
#[derive(Default)]
struct References {
    uids: BTreeSet<String>,
    /// By the UID of an owner or a claim: its description, and the keys that need it.
    needed: BTreeMap<String, (String, Vec<Bytes>)>,
}

impl References {
    fn add(&mut self, key: &Bytes, value: &[u8]) {
        let Some(object) =
            kubernetes::may_be_object(value).then(|| kubernetes::decode(value).into_content()).flatten()
        else {
            return;
        };
        let metadata = &object["metadata"];
        let spec = &object["spec"];
        self.uids.extend(metadata["uid"].as_str().map(String::from));
        let claim = (spec["persistentVolumeReclaimPolicy"] != "Retain").then_some(&spec["claimRef"]);
        for owner in metadata["ownerReferences"].as_array().into_iter().flatten().chain(claim) {
            if let [Some(uid), Some(kind), Some(name)] =
                ["uid", "kind", "name"].map(|field| owner[field].as_str())
            {
                let (_, dependents) =
                    self.needed.entry(uid.into()).or_insert_with(|| (format!("{kind} {name}"), Vec::new()));
                dependents.push(key.clone());
            }
        }
    }

    fn check(&self, keys: &Keys<'_>, report: &mut Report) {
        for (_, (owner, dependents)) in self.needed.iter().filter(|(uid, _)| !self.uids.contains(*uid)) {
            report
                .doubts
                .push(format!("{} is missing or encrypted.", kubernetes::printable_line(owner.as_bytes())));
            for key in dependents {
                report.add(key, Finding::OwnerMissing);
            }
        }

        let registry = Registry::new("/registry");
        let namespaces =
            BTreeSet::from_iter(keys.newest.keys().filter_map(|key| registry.place(key)?.namespace));
        for key in namespaces.into_iter().map(|name| registry.key(registry::Place::of_namespace(name))) {
            if !self.uids.is_empty() && !keys.newest.contains_key(key.as_bytes()) {
                report.add(key.as_bytes(), Finding::Missing);
            }
        }
    }
}
