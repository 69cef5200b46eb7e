//! Compares the objects of a plan with the rest of the cluster.
use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use client::range;
use kubernetes::printable_line;
use kubernetes::registry::{DEFINITIONS, Place, Registry, SERVICES, may_have_kind};
use proto::mvccpb::KeyValue;

use super::{Form, Object, Owner};
use crate::{Action, Error, Keys, Options, Plan, Result, Scan, Skip, State, count_keys, selection};

pub async fn run(plan: &mut Plan, past: &State, present: &State) -> Result<()> {
    let registry = plan.selection.registry.clone();
    let mut checks = Checks { plan, registry: &registry, past, present };
    checks.values();
    let results = [
        checks.foreign_values().await,
        checks.namespaces().await,
        checks.addresses().await,
        checks.dependencies().await,
        checks.owners().await,
    ];
    let (denied, failed): (Vec<Error>, _) =
        results.into_iter().filter_map(Result::err).partition(Error::is_denied);
    if !denied.is_empty() {
        let prefix = printable_line(registry.prefix().as_bytes());
        plan.warnings.push(format!(
            "namespaces, owners and addresses are not checked without permission to read {prefix}"
        ));
    }
    failed.into_iter().next().map_or(Ok(()), Err)
}

struct Checks<'a> {
    plan: &'a mut Plan,
    registry: &'a Registry,
    past: &'a State,
    present: &'a State,
}

impl Checks<'_> {
    fn values(&mut self) {
        let (mut encrypted, mut deleted) = (0, 0);
        for step in self.plan.steps.iter_mut().filter(|step| step.skip.is_none()) {
            match &step.object {
                Some(_) if step.action == Action::Delete => {
                    deleted += usize::from(self.registry.place(&step.key).is_some())
                }
                Some(object) if object.form == Form::Damaged => step.skip = Some(Skip::Unreadable),
                Some(object) if object.is_terminating => step.skip = Some(Skip::Terminating),
                Some(object) if object.form == Form::Encrypted => encrypted += 1,
                _ => {}
            }
        }
        if encrypted > 0 {
            self.plan.warnings.push(format!(
                "the values of {} are encrypted, and cannot be checked. If the API server no longer has their encryption \
                 key, `kubectl get` fails for their kinds",
                count_keys(encrypted)
            ));
        }
        if deleted > 0 {
            self.plan
                .warnings
                .push("objects are deleted without their finalizers; prefer `kubectl delete`".into());
        }
    }

    /// Skips values that are no objects, if an API server would read them. Each one creates the namespace `default`.
    async fn foreign_values(&mut self) -> Result<()> {
        let mut foreign =
            Vec::from_iter(self.plan.steps.iter_mut().filter(|step| {
                step.puts() && step.object.is_none() && self.registry.place(&step.key).is_some()
            }));
        if !foreign.is_empty()
            && object(self.present, &self.registry.key(Place::of_namespace("default"))).await?.is_some()
        {
            foreign.iter_mut().for_each(|step| step.skip = Some(Skip::Unreadable));
        }
        Ok(())
    }

    /// Keeps objects out of namespaces that are being deleted.
    async fn namespaces(&mut self) -> Result<()> {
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
            match is_terminating(self.present, &key).await? {
                true if written.contains(key.as_bytes()) => self.plan.warnings.push(format!(
                    "Kubernetes is deleting {} and may finish its current pass; revert again in a minute",
                    printable_line(key.as_bytes())
                )),
                true if is_whole => {
                    return Err(Error::Failed(
                        "Kubernetes is still deleting the namespace, and would delete its objects again; wait until it \
                         is gone, or cancel the deletion with --overwrite".into(),
                    ));
                }
                true => steps
                    .into_iter()
                    .for_each(|at| self.plan.steps[at].skip = Some(Skip::NamespaceTerminating)),
                false => {}
            }
        }
        Ok(())
    }

    /// Skips Services that would take the traffic of another one.
    async fn addresses(&mut self) -> Result<()> {
        let mut wanted: BTreeMap<String, usize> = BTreeMap::new();
        for (at, step) in self.plan.steps.iter().enumerate() {
            if step.puts() && self.registry.place(&step.key).is_some() {
                wanted.extend(
                    step.object
                        .iter()
                        .flat_map(|object| &object.addresses)
                        .map(|address| (address.clone(), at)),
                );
            }
        }
        let replaced = BTreeSet::from_iter(self.plan.writes().map(|step| step.key.clone()));
        let folder = self.registry.key(Place { resource: SERVICES, namespace: None, name: "" });
        let mut scan = Scan::values(range::prefix(folder.as_bytes()));
        while !wanted.is_empty()
            && let Some(page) = scan.next(self.present).await?
        {
            let others =
                page.iter().filter(|kv| !replaced.contains(&kv.key)).filter_map(|kv| Object::read(&kv.value));
            for at in others.flat_map(|other| other.addresses).filter_map(|address| wanted.get(&address)) {
                self.plan.steps[*at].skip = Some(Skip::AddressInUse);
            }
        }
        Ok(())
    }

    /// Finds the namespaces, definitions and volumes that the objects had and would lack. A whole namespace brings
    /// its definitions along.
    async fn dependencies(&mut self) -> Result<()> {
        let mut needed: BTreeMap<String, usize> = BTreeMap::new();
        for step in self.plan.writes().filter(|step| step.puts()) {
            let Some(place) = self.registry.place(&step.key) else { continue };
            let global =
                |resource: &str, name: &str| self.registry.key(Place { resource, namespace: None, name });
            let keys = [
                place.namespace.map(|name| self.registry.key(Place::of_namespace(name))),
                place
                    .resource
                    .split_once('/')
                    .map(|(group, plural)| global(DEFINITIONS, &format!("{plural}.{group}"))),
                step.object
                    .as_ref()
                    .and_then(|object| object.volume.as_ref())
                    .map(|name| global("persistentvolumes", name)),
            ];
            keys.into_iter().flatten().for_each(|key| *needed.entry(key).or_default() += 1);
        }
        let written = self.written();
        for (key, count) in needed.iter().map(|(key, count)| (key.as_bytes(), *count)) {
            if written.contains(key) || self.present.get(key).await?.is_some() {
                continue;
            }
            if self.past.get(key).await?.is_none() {
                continue;
            }
            let is_definition = self.registry.place(key).is_some_and(|place| place.resource == DEFINITIONS);
            if is_definition
                && matches!(self.plan.selection.keys, Keys::Namespace(_))
                && let Some(kv) = before_deletion(self.past, key).await?
            {
                self.plan.add(Some(&kv), None, false, &Options::default())?;
            } else {
                let (key, count) = (printable_line(key), count_keys(count));
                self.plan.warnings.push(format!(
                    "{key} is needed by {count}, but is missing too; revert it first, to before its deletion"
                ));
            }
        }
        Ok(())
    }

    /// Warns about objects that the garbage collector would delete.
    async fn owners(&mut self) -> Result<()> {
        let objects = || {
            self.plan
                .writes()
                .filter(|step| step.puts())
                .filter_map(|step| Some((step, step.object.as_ref()?)))
        };
        let uids = BTreeSet::from_iter(objects().map(|(_, object)| &object.uid));
        let mut outside: BTreeMap<(Option<&str>, &Owner), usize> = BTreeMap::new();
        for (step, object) in objects() {
            let Some(place) = self.registry.place(&step.key) else { continue };
            for owner in object.owners.iter().filter(|owner| !uids.contains(&owner.uid)) {
                *outside.entry((place.namespace, owner)).or_default() += 1;
            }
        }
        if outside.is_empty() {
            return Ok(());
        }
        let (resources, mut warnings) =
            (selection::resources(self.registry, self.present).await?, Vec::new());
        'owners: for ((namespace, Owner { kind, name, uid }), count) in outside {
            for resource in resources.iter().filter(|resource| may_have_kind(resource, kind)) {
                for namespace in [namespace, None] {
                    let found =
                        object(self.present, &self.registry.key(Place { resource, namespace, name })).await?;
                    if found.is_some_and(|found| found.uid == *uid || found.form != Form::Readable) {
                        continue 'owners;
                    }
                }
            }
            warnings.push(format!(
                "{} owns {}, but is missing or has a new UID. Kubernetes deletes objects without an owner; revert it \
                 first, or use -w yaml",
                printable_line(format!("{kind} {name}").as_bytes()),
                count_keys(count)
            ));
        }
        self.plan.warnings.append(&mut warnings);
        Ok(())
    }

    fn written(&self) -> BTreeSet<Bytes> {
        self.plan.writes().filter(|step| step.puts()).map(|step| step.key.clone()).collect()
    }
}

async fn object(state: &State, key: &str) -> Result<Option<Object>> {
    Ok(state.get(key.as_bytes()).await?.and_then(|kv| Object::read(&kv.value)))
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
