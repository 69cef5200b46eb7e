//! Compares the objects of a plan with the rest of the cluster.
use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use client::range;
use kubernetes::printable_line;
use kubernetes::registry::{CLAIMS, DEFINITIONS, Place, Registry, SERVICES, VOLUMES, may_have_kind};
use proto::mvccpb::KeyValue;

use super::facts::{Form, Object, Owner, Role};
use super::{hazards, object};
use crate::{Action, Error, Keys, Options, Plan, Result, Scan, Skip, State, count_keys, selection};

/// Runs all checks, which skip steps and add warnings. A check that the user may not make only causes a warning.
pub async fn run(plan: &mut Plan, past: &State, present: &State, options: &Options) -> Result<()> {
    let registry = plan.selection.registry.clone();
    let mut checks = Checks { plan, registry: &registry, past, present, options };
    checks.check_values()?;

    // Each check relies on what the earlier ones have skipped or added.
    let results = [
        checks.skip_foreign_values().await,
        checks.check_namespaces().await,
        checks.protect_bound_claims().await,
        checks.protect_surplus_claims().await,
        checks.protect_containers().await,
        checks.check_dependencies().await,
        checks.check_allocations().await,
        checks.check_encodings().await,
        checks.skip_orphans().await,
        checks.check_volumes().await,
    ];

    let (denied, failed): (Vec<Error>, _) =
        results.into_iter().filter_map(Result::err).partition(Error::is_denied);
    if !denied.is_empty() {
        let is_storage =
            |key: &[u8]| registry.place(key).is_some_and(|place| [CLAIMS, VOLUMES].contains(&place.resource));
        for (key, at) in checks.positions() {
            if is_storage(&key) {
                checks.skip(at, Skip::Unchecked);
            }
        }
        let prefix = printable_line(registry.prefix().as_bytes());
        plan.warnings.push(format!(
            "namespaces, owners, addresses and encodings are not checked without permission to read {prefix}"
        ));
    }

    if plan.writes().any(|step| step.action == Action::Delete && step.object.is_some()) {
        plan.warnings.push("objects are deleted without their finalizers; prefer `kubectl delete`".into());
    }
    let puts_node_port = plan.writes().any(|step| {
        step.action != Action::Delete && step.object.as_ref().is_some_and(|facts| facts.has_node_port())
    });
    if puts_node_port {
        let text = "for some minutes, the API server can give the node ports of reverted Services to others; \
                    restart one API server right afterwards, or create no Services for 5 minutes";
        plan.warnings.push(text.into());
    }

    failed.into_iter().next().map_or(Ok(()), Err)
}

pub(super) struct Checks<'a> {
    pub plan: &'a mut Plan,
    pub registry: &'a Registry,
    past: &'a State,
    pub present: &'a State,
    options: &'a Options,
}

impl Checks<'_> {
    /// Skips a step, unless the user has asked for exactly that.
    pub fn skip(&mut self, at: usize, reason: Skip) {
        if reason == Skip::OldEncoding && self.options.old_encodings {
            return;
        }

        let step = &mut self.plan.steps[at];
        match reason.consequence().filter(|_| self.plan.selection.is_only(&step.key)) {
            Some(consequence) => self.plan.warnings.push(consequence.into()),
            None => step.skip = step.skip.or(Some(reason)),
        }
    }

    /// Returns the positions of the steps that are not skipped, by their keys.
    pub fn positions(&self) -> BTreeMap<Bytes, usize> {
        let steps = self.plan.steps.iter().enumerate().filter(|(_, step)| step.skip.is_none());
        steps.map(|(at, step)| (step.key.clone(), at)).collect()
    }

    /// Returns the positions of the steps that write a wanted object, by their resource.
    pub fn puts_by_resource(&self, is_wanted: impl Fn(&Object) -> bool) -> BTreeMap<String, Vec<usize>> {
        let mut found: BTreeMap<String, Vec<usize>> = BTreeMap::new();
        for (at, step) in self.plan.steps.iter().enumerate().filter(|(_, step)| step.puts()) {
            if let Some(place) =
                self.registry.place(&step.key).filter(|_| step.object.as_deref().is_some_and(&is_wanted))
            {
                found.entry(place.resource.into()).or_default().push(at);
            }
        }
        found
    }

    /// Returns the object that a key will have after the revert.
    pub async fn afterwards(&self, positions: &BTreeMap<Bytes, usize>, key: &str) -> Result<Option<Object>> {
        match positions.get(key.as_bytes()).map(|at| &self.plan.steps[*at]).filter(|step| step.skip.is_none())
        {
            Some(step) => Ok(Object::read(&self.plan.spool.get(step.past)?)),
            None => object(self.present, key).await,
        }
    }

    /// Passes on the present objects of a resource while `each` returns true.
    pub async fn visit(&self, resource: &str, mut each: impl FnMut(&[u8], Object) -> bool) -> Result<()> {
        let mut scan = Scan::values(range::prefix(self.registry.global_key(resource, "").as_bytes()));
        while let Some(page) = scan.next(self.present).await? {
            for kv in &page {
                let Some(object) = Object::read(&kv.value) else { continue };
                if !each(&kv.key, object) {
                    return Ok(());
                }
            }
        }
        Ok(())
    }

    /// Skips the steps whose earlier and present values alone show a hazard.
    fn check_values(&mut self) -> Result<()> {
        for at in self.positions().into_values() {
            let step = &self.plan.steps[at];
            let Some(object) = step.object.as_deref() else { continue };
            let past = step.puts().then_some(object);
            let value = self.plan.spool.get(step.present)?;

            let reason = match self.registry.place(&step.key) {
                _ if step.puts() && object.form == Form::Damaged => Some(Skip::Unreadable),
                _ if step.puts() && object.is_terminating => Some(Skip::Terminating),
                None => None,
                Some(place) => match hazards::find(place, past, Object::read(&value).as_ref()) {
                    None if step.action == Action::Change
                        && kubernetes::has_same_spec(&self.plan.spool.get(step.past)?, &value) =>
                    {
                        Some(Skip::OnlyStatus)
                    }
                    reason => reason,
                },
            };

            if let (Action::Create, Role::CronJob { last_run, is_suspended: false }) =
                (step.action, &object.role)
                && !last_run.is_empty()
            {
                let [key, time] = [&step.key[..], last_run.as_bytes()].map(printable_line);
                let text = format!("{key} runs at once if it was due after {time}, also if it has run since");
                self.plan.warnings.push(text);
            }

            let is_replaced = step.replaces && self.registry.place(&step.key).is_some();
            if let Some(reason) = reason {
                self.skip(at, reason);
            }
            if is_replaced {
                self.skip(at, Skip::Replaced);
            }
        }
        Ok(())
    }

    /// Keeps the namespaces and the definitions of the objects that stay.
    async fn protect_containers(&mut self) -> Result<()> {
        let deleted = BTreeMap::from_iter(
            self.positions().into_iter().filter(|(_, at)| self.plan.steps[*at].action == Action::Delete),
        );

        for (key, at) in &deleted {
            let ranges = match self.registry.place(key).map(|place| (place, place.defined_resource())) {
                Some((_, Some(resource))) => {
                    vec![range::prefix(self.registry.global_key(&resource, "").as_bytes())]
                }
                Some((place, _)) if place == Place::of_namespace(place.name) => {
                    let contents = crate::Selection {
                        keys: Keys::Namespace(place.name.into()),
                        registry: self.registry.clone(),
                    };
                    contents.ranges(&[self.present]).await?.split_off(1)
                }
                _ => continue,
            };

            for (start, end) in ranges {
                let present_count = self.present.count((start.clone(), end.clone())).await? as usize;
                if present_count > deleted.range(start..end).count() {
                    self.skip(*at, Skip::InUse);
                    break;
                }
            }
        }
        Ok(())
    }

    /// Skips values that are not objects, if an API server would read them. The namespace `default` shows that there is
    /// an API server, because each one creates it.
    async fn skip_foreign_values(&mut self) -> Result<()> {
        let foreign =
            Vec::from_iter(self.plan.steps.iter_mut().filter(|step| {
                step.puts() && step.object.is_none() && self.registry.place(&step.key).is_some()
            }));
        if !foreign.is_empty()
            && object(self.present, &self.registry.key(Place::of_namespace("default"))).await?.is_some()
        {
            for step in foreign {
                step.skip = Some(Skip::Unreadable);
            }
        }
        Ok(())
    }

    /// Keeps objects out of namespaces that are being deleted.
    async fn check_namespaces(&mut self) -> Result<()> {
        let is_terminating = async |state: &State, key: &str| {
            object(state, key).await.map(|object| object.is_some_and(|object| object.is_terminating))
        };
        let is_whole = matches!(self.plan.selection.keys, Keys::Namespace(_));
        let written = self.written();

        let mut contents: BTreeMap<String, Vec<usize>> = BTreeMap::new();
        for (at, step) in self.plan.steps.iter().enumerate() {
            let name = self.registry.place(&step.key).and_then(|place| place.scope());
            if let Some(name) = name.filter(|_| step.puts() || step.skip == Some(Skip::Terminating)) {
                contents.entry(self.registry.key(Place::of_namespace(name))).or_default().push(at);
            }
        }

        for (key, steps) in contents {
            if is_whole && is_terminating(self.past, &key).await? {
                return Err(Error::Failed(
                    "the namespace has a deletionTimestamp at this moment, so objects are missing already; choose an \
                     earlier one, which the list of the namespace's changes shows".into(),
                ));
            }

            if !is_terminating(self.present, &key).await? {
                continue;
            }

            if written.contains(key.as_bytes()) {
                self.plan.warnings.push(format!(
                    "Kubernetes is deleting {} and may finish its current pass; revert again in a minute",
                    printable_line(key.as_bytes())
                ));
            } else if is_whole {
                let text = "Kubernetes is still deleting the namespace, and would delete its objects again; wait until \
                            it is gone, or cancel the deletion with --overwrite";
                return Err(Error::Failed(text.into()));
            } else {
                for at in steps {
                    self.plan.steps[at].skip = Some(Skip::NamespaceTerminating);
                }
            }
        }
        Ok(())
    }

    /// Skips objects that would share an address, a device or a disk with another one.
    async fn check_allocations(&mut self) -> Result<()> {
        let replaced = self.positions();
        for (resource, steps) in self.puts_by_resource(|object| !object.allocations.is_empty()) {
            let mut taken = BTreeSet::new();
            self.visit(&resource, |key, other| {
                taken.extend(other.allocations.into_iter().filter(|_| !replaced.contains_key(key)));
                true
            })
            .await?;

            for at in steps {
                let object = self.plan.steps[at].object.as_deref();
                if object.is_some_and(|object| object.allocations.iter().any(|name| taken.contains(name))) {
                    self.skip(at, if resource == SERVICES { Skip::AddressInUse } else { Skip::Allocated });
                }
            }
        }
        Ok(())
    }

    /// Finds what the objects depend on and would lack. Adds missing definitions and volumes to the plan, and warns about
    /// the rest.
    async fn check_dependencies(&mut self) -> Result<()> {
        let mut needed: BTreeMap<String, usize> = BTreeMap::new();
        for step in self.plan.writes().filter(|step| step.puts()) {
            let Some(place) = self.registry.place(&step.key) else { continue };
            let mut keys =
                Vec::from_iter(place.namespace.map(|name| self.registry.key(Place::of_namespace(name))));
            keys.extend(place.definition().map(|name| self.registry.global_key(DEFINITIONS, &name)));
            match step.object.as_ref().map(|object| &object.role) {
                Some(Role::Claim { volume }) => keys.push(self.registry.global_key(VOLUMES, volume)),
                Some(Role::Extension { services }) => keys.extend(services.iter().map(|service| {
                    self.registry.key(Place {
                        resource: SERVICES,
                        namespace: Some(&service.namespace),
                        name: &service.name,
                    })
                })),
                _ => {}
            }
            for key in keys {
                *needed.entry(key).or_default() += 1;
            }
        }

        let written = self.written();
        for (key, count) in needed.iter().map(|(key, count)| (key.as_bytes(), *count)) {
            if written.contains(key) || self.present.get(key).await?.is_some() {
                continue;
            }
            if self.past.get(key).await?.is_none() {
                continue;
            }

            if self.registry.place(key).is_some_and(|place| [DEFINITIONS, VOLUMES].contains(&place.resource))
                && let Some(kv) = before_deletion(self.past, key).await?
            {
                self.plan.steps.retain(|step| step.key != key);
                self.plan.add(Some(&kv), None, false, &Options::default())?;
                let is_hidden = Object::read(&kv.value).is_some_and(|object| object.form != Form::Readable);
                if is_hidden && self.registry.place(key).is_some_and(|place| place.resource == VOLUMES) {
                    self.skip(self.plan.steps.len() - 1, Skip::Unchecked);
                }
            } else {
                let key = printable_line(key);
                let count = count_keys(count);
                self.plan.warnings.push(format!(
                    "{key} is needed by {count}, but is missing too; revert it first, to before its deletion"
                ));
            }
        }
        Ok(())
    }

    /// Skips objects that the garbage collector would delete, and in turn their dependents.
    async fn skip_orphans(&mut self) -> Result<()> {
        let mut exists = BTreeMap::<Owner, bool>::new();
        let mut resources = BTreeSet::new();
        let mut owned =
            Vec::from_iter(self.puts_by_resource(|object| !object.owners.is_empty()).into_values().flatten());

        loop {
            let written =
                self.plan.writes().filter(|step| step.puts()).filter_map(|step| step.object.as_ref());
            let uids = BTreeSet::from_iter(written.map(|object| object.uid.clone()));
            let positions = self.positions();

            let mut orphans = BTreeSet::new();
            'steps: for at in &owned {
                let step = &self.plan.steps[*at];
                let owners = || step.object.iter().flat_map(|object| &object.owners);
                for owner in owners() {
                    if !uids.contains(&owner.uid) && !exists.contains_key(owner) {
                        if resources.is_empty() {
                            resources = selection::resources(self.registry, self.present).await?;
                            resources.extend(self.puts_by_resource(|_| true).into_keys());
                        }
                        exists.insert(
                            owner.clone(),
                            self.find_owner(&positions, &resources, &step.key, owner).await?.is_some(),
                        );
                    }
                    if uids.contains(&owner.uid) || exists[owner] {
                        continue 'steps;
                    }
                }
                orphans.insert(*at);
            }

            if orphans.is_empty() {
                return Ok(());
            }
            owned.retain(|at| !orphans.contains(at));
            for at in orphans {
                self.skip(at, Skip::OwnerMissing);
            }
        }
    }

    /// Returns an owner of the object at `key`, as it is after the steps in `positions`.
    pub async fn find_owner(
        &self,
        positions: &BTreeMap<Bytes, usize>,
        resources: &BTreeSet<String>,
        key: &[u8],
        owner: &Owner,
    ) -> Result<Option<Object>> {
        for resource in resources.iter().filter(|resource| may_have_kind(resource, &owner.kind)) {
            for namespace in [self.registry.place(key).and_then(|place| place.namespace), None] {
                let owner_key = self.registry.key(Place { resource, namespace, name: &owner.name });
                let found = self.afterwards(positions, &owner_key).await?;
                if found.as_ref().is_some_and(|found| found.uid == owner.uid || found.form != Form::Readable)
                {
                    return Ok(found);
                }
            }
        }
        Ok(None)
    }

    /// Returns the keys that get a value.
    fn written(&self) -> BTreeSet<Bytes> {
        self.plan.writes().filter(|step| step.puts()).map(|step| step.key.clone()).collect()
    }
}

/// Returns the last version of an object that has no `deletionTimestamp`, if it is stored and readable.
async fn before_deletion(past: &State, key: &[u8]) -> Result<Option<KeyValue>> {
    let mut version = past.get(key).await?;
    while let Some(kv) = version.take_if(|kv| kubernetes::is_terminating(&kv.value)) {
        version = match past.at(kv.mod_revision - 1).get(key).await {
            Err(error) if error.is_compacted() => None,
            result => result?,
        };
    }
    Ok(version.filter(|kv| Object::read(&kv.value).is_some_and(|object| object.form != Form::Damaged)))
}
