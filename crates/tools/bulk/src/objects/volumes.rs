//! Keeps Kubernetes from erasing a volume. It does that within seconds when no claim has the UID that the volume names.
use std::collections::{BTreeMap, BTreeSet};

use kubernetes::printable_line;
use kubernetes::registry::{CLAIMS, Place, Registry, VOLUMES};

use super::checks::Checks;
use super::facts::{Form, Object, Reference, Role};
use super::object;
use crate::{Action, Result, Skip, State, Step};

fn claim_key(registry: &Registry, claim: &Reference) -> String {
    registry.key(Place { resource: CLAIMS, namespace: Some(&claim.namespace), name: &claim.name })
}

fn holds(claim: Option<Object>, reference: &Reference) -> bool {
    claim.is_some_and(|claim| claim.uid == reference.uid && !claim.is_terminating)
}

/// Returns whether a volume is being deleted, or is bound to another claim than that with `claim_uid`.
fn is_lost_to_claim(volume: &Object, claim_uid: &str) -> bool {
    let Role::Volume { claim, .. } = &volume.role else { return false };
    volume.is_terminating || (!claim.uid.is_empty() && claim.uid != claim_uid)
}

/// Returns the claim without which the volume of a step would be erased.
fn vital_claim(step: &Step) -> Option<&Reference> {
    match &step.object.as_ref().filter(|_| step.puts())?.role {
        Role::Volume { claim, is_reclaimed: true } if !claim.uid.is_empty() => Some(claim),
        _ => None,
    }
}

/// Checks a step right before it is written. The write of its claim may have lost a race.
pub async fn is_still_safe(step: &Step, registry: &Registry, present: &State) -> Result<bool> {
    let Some(claim) = vital_claim(step) else { return Ok(true) };
    Ok(holds(object(present, &claim_key(registry, claim)).await?, claim))
}

impl Checks<'_> {
    /// Skips what would take a volume from its claim: writes to either, and the deletion of an owner of the claim.
    pub(super) async fn protect_bound_claims(&mut self) -> Result<()> {
        let written = self.positions();
        if self.plan.writes().all(|step| step.action == Action::Create) {
            return Ok(());
        }

        let mut claims = Vec::new();
        self.visit(CLAIMS, |key, claim| {
            claims.push((key.to_vec(), claim));
            true
        })
        .await?;

        let mut vital = Vec::new();
        let has_removal = self.plan.writes().any(Step::removes);
        for (key, claim) in claims {
            let Role::Claim { volume: name } = &claim.role else { continue };
            let volume_key = self.registry.global_key(VOLUMES, name);
            let [claim_step, volume_step] =
                [&key[..], volume_key.as_bytes()].map(|key| written.get(key).copied());
            let is_written = claim_step.or(volume_step).is_some();
            let may_lose_owner = has_removal && !claim.owners.is_empty();
            if !is_written && !may_lose_owner {
                continue;
            }
            let Some(volume) = object(self.present, &volume_key).await? else { continue };

            let role = |at: &usize| {
                Some(&self.plan.steps[*at])
                    .filter(|step| step.puts())
                    .and_then(|step| Some(&step.object.as_ref()?.role))
            };
            let rebinds = claim_step.filter(|at| role(at).is_some_and(|role| *role != claim.role));
            let unbinds = volume_step.filter(
                |at| !matches!(role(at), Some(Role::Volume { claim: then, .. }) if then.uid == claim.uid),
            );
            for at in rebinds.into_iter().chain(unbinds) {
                self.skip(at, Skip::ErasesVolume);
            }

            if volume.form != Form::Readable || matches!(volume.role, Role::Volume { is_reclaimed: true, .. })
            {
                vital.push((key, claim));
            }
        }

        if has_removal { self.spare(vital).await } else { Ok(()) }
    }

    /// Skips the removal of these objects, and of all their direct and indirect owners.
    async fn spare(&mut self, mut objects: Vec<(Vec<u8>, Object)>) -> Result<()> {
        if objects.is_empty() {
            return Ok(());
        }

        let resources = crate::selection::resources(self.registry, self.present).await?;
        let mut uids = BTreeSet::new();
        while let Some((key, object)) = objects.pop() {
            uids.insert(object.uid);
            for owner in object.owners {
                if uids.insert(owner.uid.clone()) {
                    let found = self.find_owner(&BTreeMap::new(), &resources, &key, &owner).await?;
                    objects.extend(found.map(|owner| (key.clone(), owner)));
                }
            }
        }

        for at in Vec::from_iter((0..self.plan.steps.len()).filter(|at| self.plan.steps[*at].removes())) {
            let present = Object::read(&self.plan.spool.get(self.plan.steps[at].present)?);
            if present.is_some_and(|present| !present.uid.is_empty() && uids.contains(&present.uid)) {
                self.skip(at, Skip::ErasesVolume);
            }
        }
        Ok(())
    }

    /// Skips a StatefulSet that would adopt more replicas than it wants, and delete their claims `TEMPLATE-SET-ORDINAL`.
    pub(super) async fn protect_surplus_claims(&mut self) -> Result<()> {
        for at in self.positions().into_values() {
            let step = &self.plan.steps[at];
            let Some(Object { role: Role::StatefulSet { ordinals, deletes_claims: true }, .. }) =
                step.object.as_deref().filter(|_| step.puts())
            else {
                continue;
            };
            let Some(Place { namespace: Some(namespace), name, .. }) = self.registry.place(&step.key) else {
                continue;
            };

            let infix = format!("-{name}-");
            let mut has_surplus = false;
            self.visit(&format!("{CLAIMS}/{namespace}"), |key, _| {
                let ordinal =
                    String::from_utf8_lossy(key).rsplit_once(&infix).and_then(|(_, rest)| rest.parse().ok());
                has_surplus = ordinal.is_some_and(|ordinal: u64| !ordinals.contains(&ordinal));
                !has_surplus
            })
            .await?;
            if has_surplus {
                self.skip(at, Skip::ErasesVolume);
            }
        }
        Ok(())
    }

    /// Skips the volumes that would be reclaimed, and warns about claims that may not get their data back.
    pub(super) async fn check_volumes(&mut self) -> Result<()> {
        let written = self.positions();
        for at in 0..self.plan.steps.len() {
            let step = &self.plan.steps[at];
            let name = || printable_line(&step.key).into_owned();
            if let Some(claim) = vital_claim(step) {
                if !holds(self.afterwards(&written, &claim_key(self.registry, claim)).await?, claim) {
                    self.skip(at, Skip::Reclaimed);
                } else if step.action == Action::Create {
                    let text = format!(
                        "{} was not set to Retain, so its data has probably been erased; check the storage",
                        name()
                    );
                    self.plan.warnings.push(text);
                }
            } else if let Some(Object { role: Role::Claim { volume }, uid, .. }) =
                step.object.as_deref().filter(|_| step.puts())
                && let Some(volume) =
                    self.afterwards(&written, &self.registry.global_key(VOLUMES, volume)).await?
                && is_lost_to_claim(&volume, uid)
            {
                let text = format!(
                    "the volume of {} is being deleted or has another claim; see `kubectl get pv`",
                    name()
                );
                self.plan.warnings.push(text);
            }
        }
        Ok(())
    }
}
