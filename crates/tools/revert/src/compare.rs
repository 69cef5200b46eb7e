//! Makes a plan from an earlier state and the present.
//!
//! The present is not read at one revision, which could be compacted meanwhile. Each write checks its own key instead.
use std::collections::{BTreeSet, VecDeque};

use bytes::Bytes;
use client::Client;
use futures_util::stream::{self, StreamExt, TryStreamExt};
use kubernetes::Decoded;
use proto::etcdserverpb::LeaseTimeToLiveRequest;
use proto::mvccpb::KeyValue;

use crate::spool::Spool;
use crate::{Options, Plan, Result, Scan, Selection, Skip, State, objects};

const LEASE_REQUESTS_MAX: usize = 32;

impl Plan {
    /// Compares the selected keys of `past` with those of a cluster. Writes nothing.
    pub async fn make(
        client: &Client,
        past: &State,
        selection: Selection,
        options: &Options,
    ) -> Result<Plan> {
        let present = State::of_cluster(client);
        let ranges = selection.ranges(&[past, &present]).await?;
        let mut plan =
            Plan { steps: Vec::new(), unchanged: 0, warnings: Vec::new(), selection, spool: Spool::new() };
        for range in ranges {
            let [mut old, mut new] =
                [past, &present].map(|state| Cursor::new(state, Scan::values(range.clone())));
            let mut limit = options
                .max_mod_revision
                .map(|revision| Cursor::new(&present.at(revision), Scan::keys(range)));
            while let Some(key) = [old.peek().await?, new.peek().await?].into_iter().flatten().min() {
                let (old, new) = (old.take(&key).await?, new.take(&key).await?);
                let at_limit = match &mut limit {
                    Some(limit) => limit.take(&key).await?,
                    None => None,
                };
                let is_later = match &new {
                    Some(kv) => is_foreign(kv, old.is_none(), options),
                    None => at_limit.is_some(),
                };
                plan.add(old.as_ref(), new.as_ref(), is_later, options)?;
            }
        }
        plan.check_leases(client, options).await?;
        objects::adapt(&mut plan, past, &present).await?;
        Ok(plan)
    }

    async fn check_leases(&mut self, client: &Client, options: &Options) -> Result<()> {
        let ids = BTreeSet::from_iter(self.writes().map(|step| step.lease).filter(|id| *id != 0));
        let ended: BTreeSet<Option<i64>> = stream::iter(ids)
            .map(async |id| {
                let lease = client.lease_time_to_live(LeaseTimeToLiveRequest { id, keys: false }).await;
                lease.map(|lease| (lease.ttl < 0).then_some(id))
            })
            .buffer_unordered(LEASE_REQUESTS_MAX)
            .try_collect()
            .await?;
        for step in self.steps.iter_mut().filter(|step| step.puts() && ended.contains(&Some(step.lease))) {
            step.lease = 0;
            step.skip = (!options.without_leases).then_some(Skip::LeaseEnded);
        }
        Ok(())
    }
}

/// Returns whether the options leave a key alone. Controllers soon write the status of a new object, so its creation
/// decides.
fn is_foreign(kv: &KeyValue, is_new: bool, options: &Options) -> bool {
    let is_kept = |revision: i64| {
        options.max_mod_revision.is_some_and(|max| revision > max)
            || options.kept_revisions.contains(&revision)
    };
    let has_status = || matches!(kubernetes::decode(&kv.value), Decoded::Object(object) if object.content["status"].is_object());
    is_kept(kv.mod_revision) && (!is_new || is_kept(kv.create_revision) || !has_status())
}

/// Reads a range key by key.
struct Cursor {
    state: State,
    scan: Scan,
    page: VecDeque<KeyValue>,
}

impl Cursor {
    fn new(state: &State, scan: Scan) -> Cursor {
        Cursor { state: state.clone(), scan, page: VecDeque::new() }
    }

    async fn peek(&mut self) -> Result<Option<Bytes>> {
        while self.page.is_empty()
            && let Some(page) = self.scan.next(&self.state).await?
        {
            self.page = page.into();
        }
        Ok(self.page.front().map(|kv| kv.key.clone()))
    }

    /// Moves beyond `key`, and returns it if it exists.
    async fn take(&mut self, key: &Bytes) -> Result<Option<KeyValue>> {
        while self.peek().await?.is_some_and(|next| next <= key) {
            if let Some(kv) = self.page.pop_front().filter(|kv| kv.key == key) {
                return Ok(Some(kv));
            }
        }
        Ok(None)
    }
}
