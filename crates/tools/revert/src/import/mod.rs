//! Makes a plan from the output of `etcdctl get -w json`, for `etcdctl import`.
mod dump;

use bytes::Bytes;
use client::Client;
use futures_util::stream::{self, StreamExt, TryStreamExt};
use kubernetes::registry::Registry;

pub use self::dump::Dump;
use crate::objects::Position;
use crate::spool::{Spool, Stored};
use crate::{Action, Error, Keys, Plan, Result, Selection, Skip, State, Step};

const READS_MAX: usize = 64;

impl Plan {
    /// Compares the keys of a dump with those of a cluster, and calls `advance` for each. Writes nothing.
    ///
    /// Each key is read alone, because a range could contain many other keys, or some that the user may not read.
    pub async fn import(
        client: &Client,
        dump: Dump,
        registry: Registry,
        overwrite: bool,
        advance: impl Fn(),
    ) -> Result<Plan> {
        // `apply` reads the selection, so it must be a key that the user may read.
        let first = dump.records.iter().find(|(_, record)| !record.has_lease).map(|(key, _)| key.clone());
        let mut plan = Plan {
            steps: Vec::new(),
            unchanged: 0,
            target: client.endpoints().join(","),
            warnings: dump.warnings,
            selection: Selection { keys: Keys::Range((first.unwrap_or_default(), Bytes::new())), registry },
            spool: Spool::new(),
        };

        let state = &State::of_cluster(client);
        let mut reads = stream::iter(dump.records)
            .map(|(key, record)| async move {
                let present = if record.has_lease { None } else { state.get(&key).await? };
                Ok::<_, Error>((key, record, present))
            })
            .buffered(READS_MAX);
        let mut has_objects = false;
        while let Some((key, record, present)) = reads.try_next().await? {
            advance();
            let skip = match &present {
                None => record.has_lease.then_some(Skip::LeaseInFile),
                // A put would detach the key from its lease, so that a lock would never be released.
                Some(kv) if kv.lease != 0 => Some(Skip::LeaseInCluster),
                Some(kv) if kv.value == record.value => {
                    plan.unchanged += 1;
                    continue;
                }
                Some(_) => (!overwrite).then_some(Skip::Differs),
            };
            has_objects |= skip.is_none() && plan.selection.registry.place(&key).is_some();
            let step = Step {
                key,
                action: if present.is_some() { Action::Change } else { Action::Create },
                skip,
                mod_revision: present.map_or(0, |kv| kv.mod_revision),
                lease: 0,
                replaces: false,
                past: if skip.is_none() { plan.spool.add(&record.value)? } else { Stored::default() },
                present: Stored::default(),
                object: None,
                // Kubernetes objects of different families are written concurrently, each with its own revision.
                position: Position { family: plan.steps.len(), ..Position::default() },
            };
            plan.steps.push(step);
        }

        if has_objects {
            let text = "import does not check how Kubernetes reacts to objects; while it runs, prefer `etcdctl revert`";
            plan.warnings.push(text.into());
        }
        Ok(plan)
    }
}
