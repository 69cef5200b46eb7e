//! Makes a plan that copies or renames a key or a folder.
use bytes::Bytes;
use client::{Client, range};
use kubernetes::registry::Registry;
use proto::mvccpb::KeyValue;

use crate::objects::Position;
use crate::plan::Source;
use crate::spool::{Spool, Stored};
use crate::{Action, Error, KeyRange, Keys, Plan, Result, Scan, Selection, Skip, State, Step, import};

// A plan holds all keys in memory, and all values in a temporary file. These are the limits on both.
const KEYS_MAX: usize = 100_000;
const KEY_BYTES_MAX: usize = 32_000_000;
const VALUE_BYTES_MAX: usize = 256_000_000;

/// A copy or a rename. Each new key has the lease of the old one.
pub struct Transfer {
    /// The key or the folder.
    pub from: Bytes,
    /// Its new name.
    pub to: Bytes,
    /// Whether both are folders, which end with a slash.
    pub is_folder: bool,
    /// Whether each key is deleted in the transaction that writes its copy.
    pub is_rename: bool,
    /// Whether keys with another value are replaced.
    pub overwrite: bool,
}

impl Transfer {
    fn check(&self) -> Result<()> {
        let Transfer { from, to, is_folder, .. } = self;
        let refuse = |reason: &str| Err(Error::Failed(reason.into()));

        if from.is_empty() || to.is_empty() {
            return refuse("the name is empty; give the whole new name");
        }
        if from == to {
            return refuse("the new name is the old one; choose another");
        }
        if !is_folder {
            return Ok(());
        }

        if !from.ends_with(b"/") || !to.ends_with(b"/") {
            return refuse("the name of a folder ends with a slash; add one");
        }
        if from.starts_with(to) || to.starts_with(from) {
            return refuse(
                "the folders overlap, because one is inside the other; go by way of a third folder",
            );
        }
        Ok(())
    }

    fn range(&self, name: &Bytes) -> KeyRange {
        if self.is_folder { range::prefix(name) } else { (name.clone(), Bytes::new()) }
    }

    /// Returns the key that is copied to `destination`.
    pub fn source(&self, destination: &[u8]) -> Bytes {
        [&self.from, &destination[self.to.len()..]].concat().into()
    }

    fn destination(&self, key: &[u8]) -> Bytes {
        [&self.to, &key[self.from.len()..]].concat().into()
    }
}

impl Plan {
    /// Compares the keys of one revision with those at their destinations. Writes nothing.
    pub async fn transfer(client: &Client, transfer: &Transfer, registry: Registry) -> Result<Plan> {
        transfer.check()?;
        let present = State::of_cluster(client);
        let state = present.at(present.latest_revision(&transfer.from).await?);
        let mut plan = Plan {
            steps: Vec::new(),
            unchanged: 0,
            target: client.endpoints().join(","),
            warnings: Vec::new(),
            on_retry: |_| {},
            selection: Selection { keys: Keys::Range(transfer.range(&transfer.to)), registry },
            spool: Spool::new(),
        };

        let mut scan = Scan::values(transfer.range(&transfer.from));
        let mut key_bytes = 0;
        let mut value_bytes = 0;

        while let Some(page) = scan.next(&state).await? {
            key_bytes += page.iter().map(|kv| 2 * kv.key.len() + transfer.to.len()).sum::<usize>();
            value_bytes += page.iter().map(|kv| kv.value.len()).sum::<usize>();
            if scan.total > Some(KEYS_MAX as i64)
                || key_bytes > KEY_BYTES_MAX
                || value_bytes > VALUE_BYTES_MAX
            {
                return Err(Error::Failed(format!(
                    "the folder has more than {KEYS_MAX} keys, {} of old and new names, or {} of values; take its \
                     subfolders one by one",
                    golang::size(KEY_BYTES_MAX as u64),
                    golang::size(VALUE_BYTES_MAX as u64)
                )));
            }

            for batch in page.chunks(import::BATCH_KEYS_MAX) {
                let keys = Vec::from_iter(batch.iter().map(|kv| transfer.destination(&kv.key)));
                let mut found = import::read(client, &keys).await?.into_iter().peekable();
                for (kv, key) in batch.iter().zip(keys) {
                    let existing = found.next_if(|existing| existing.key == key);
                    plan.add_transfer(transfer, kv, key, existing)?;
                }
            }
        }
        Ok(plan)
    }

    fn add_transfer(
        &mut self,
        transfer: &Transfer,
        kv: &KeyValue,
        key: Bytes,
        existing: Option<KeyValue>,
    ) -> Result<()> {
        let skip = match &existing {
            None => None,
            // A put would detach the key from its lease, so that a lock would never be released.
            Some(existing) if existing.lease != 0 && existing.lease != kv.lease => Some(Skip::LeaseInCluster),
            Some(existing) if existing.value != kv.value || existing.lease != kv.lease => {
                (!transfer.overwrite).then_some(Skip::Differs)
            }
            Some(_) if transfer.is_rename => None,
            Some(_) => {
                self.unchanged += 1;
                return Ok(());
            }
        };

        // A copy of the key does not keep the whole response in memory.
        let source =
            || Box::new(Source { key: Bytes::copy_from_slice(&kv.key), mod_revision: kv.mod_revision });
        self.steps.push(Step {
            key,
            action: if existing.is_some() { Action::Change } else { Action::Create },
            skip,
            mod_revision: existing.map_or(0, |existing| existing.mod_revision),
            lease: kv.lease,
            replaces: false,
            source: transfer.is_rename.then(source),
            past: if skip.is_none() { self.spool.add(&kv.value)? } else { Stored::default() },
            present: Stored::default(),
            object: None,
            position: Position { family: self.steps.len(), ..Position::default() },
        });
        Ok(())
    }
}
