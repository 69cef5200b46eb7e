//! Makes a plan from an earlier state and the present.
//!
//! The present is not read at one revision, which could be compacted meanwhile. Each write checks its own key instead.
use std::collections::{BTreeSet, VecDeque};

use bytes::Bytes;
use client::Client;
use futures_util::stream::{self, StreamExt, TryStreamExt};
use kubernetes::Decoded;
use proto::etcdserverpb::{LeaseTimeToLiveRequest, MemberListRequest};
use proto::mvccpb::KeyValue;

use crate::spool::Spool;
use crate::{Action, Error, KeyRange, Options, Plan, Result, Scan, Selection, Skip, State, Step, objects};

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
        let target = format!(
            "cluster {:x} at {}",
            present.cluster_id(&selection.bounds().0).await?,
            client.endpoints().join(",")
        );
        let mut plan = Plan {
            steps: Vec::new(),
            unchanged: 0,
            warnings: Vec::new(),
            target,
            on_retry: |_| {},
            selection,
            spool: Spool::new(),
        };

        let has_other_history = plan.compare(ranges, past, &present, options).await?;
        objects::locate(&mut plan, past, &present).await?;
        plan.check_source(client, past, has_other_history, options).await?;

        let ranges = plan.custom_resources(options);
        let delete = options.delete && options.max_mod_revision.is_some();
        plan.compare(ranges, past, &present, &Options { overwrite: false, delete, ..options.clone() })
            .await?;

        plan.check_leases(client, options).await?;
        objects::adapt(&mut plan, past, &present, options).await?;
        Ok(plan)
    }

    /// Returns the ranges of the objects that come back with their definitions, or go with them in an undo.
    fn custom_resources(&self, options: &Options) -> Vec<KeyRange> {
        let registry = &self.selection.registry;
        let is_whole = |step: &&Step| {
            let is_undone = step.action == Action::Delete && options.max_mod_revision.is_some();
            step.replaces || (step.skip.is_none() && (step.action == Action::Create || is_undone))
        };
        let resources = self
            .steps
            .iter()
            .filter(is_whole)
            .filter_map(|step| registry.place(&step.key)?.defined_resource());
        let ranges =
            resources.map(|resource| client::range::prefix(registry.global_key(&resource, "").as_bytes()));
        ranges
            .filter(|(start, _)| {
                !self.selection.contains(start) && !self.steps.iter().any(|step| step.key.starts_with(start))
            })
            .collect()
    }

    /// Refuses the objects of another Kubernetes cluster. Other keys only cause a warning, because a restore changes all ids.
    async fn check_source(
        &mut self,
        client: &Client,
        past: &State,
        has_other_history: bool,
        options: &Options,
    ) -> Result<()> {
        let Some(members) = past.members() else { return Ok(()) };
        let present = State::of_cluster(client);
        let key = self.selection.bounds().0;
        let is_other = match objects::is_other_cluster(&self.selection.registry, past, &present).await? {
            Some(true) if !options.other_cluster => {
                return Err(Error::Failed(format!(
                    "this state is from another Kubernetes cluster than {}: kube-system has another UID. Check --endpoints \
                     and the source; to copy objects, use -w yaml or add --other-cluster",
                    self.target
                )));
            }
            Some(is_other) => is_other,
            None => {
                let listed = client.member_list(MemberListRequest::default()).await;
                has_other_history
                    || past.latest_revision(&key).await? > present.latest_revision(&key).await?
                    || listed
                        .is_ok_and(|list| list.members.iter().all(|member| !members.contains(&member.id)))
            }
        };

        if is_other {
            self.warnings.push("this state is from another cluster, or from before a restore; check --endpoints and the source".into());
        }
        Ok(())
    }

    /// Adds the keys that differ. Returns whether one of them cannot have come from its earlier state.
    async fn compare(
        &mut self,
        ranges: Vec<KeyRange>,
        past: &State,
        present: &State,
        options: &Options,
    ) -> Result<bool> {
        let mut has_other_history = false;
        for range in ranges {
            let [mut old, mut new] =
                [past, present].map(|state| Cursor::new(state, Scan::values(range.clone())));
            let mut limit = options
                .max_mod_revision
                .map(|revision| Cursor::new(&present.at(revision), Scan::keys(range)));

            while let Some(key) = [old.peek().await?, new.peek().await?].into_iter().flatten().min() {
                let old = old.take(&key).await?;
                let new = new.take(&key).await?;
                let at_limit = match &mut limit {
                    Some(limit) => limit.take(&key).await?,
                    None => None,
                };
                let is_later = match &new {
                    Some(kv) => is_foreign(kv, old.is_none(), options),
                    None => at_limit.is_some(),
                };

                has_other_history |= old
                    .as_ref()
                    .zip(new.as_ref())
                    .is_some_and(|(old, new)| new.mod_revision <= old.mod_revision && old != new);
                self.add(old.as_ref(), new.as_ref(), is_later, options)?;
            }
        }
        Ok(has_other_history)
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

/// Returns whether the options leave a key alone because another client has written it. For a new object with a status,
/// the revision of its creation decides, because controllers write the status soon afterwards.
fn is_foreign(kv: &KeyValue, is_new: bool, options: &Options) -> bool {
    let is_kept = |revision: i64| {
        options.max_mod_revision.is_some_and(|max| revision > max)
            || options.kept_revisions.contains(&revision)
    };
    let has_status = || match kubernetes::decode(&kv.value) {
        Decoded::Object(object) => object.content["status"].is_object(),
        _ => false,
    };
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
