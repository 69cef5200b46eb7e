//! Adapts a plan to Kubernetes, whose controllers react to each write. Writes to etcd pass none of its checks.
mod checks;
mod encodings;
mod facts;
mod hazards;
mod manifest;
mod order;
mod registry;
mod volumes;

use std::time::Duration;

use futures_util::stream::{self, StreamExt, TryStreamExt};

use self::facts::Form;
pub use self::facts::Object;
pub use self::hazards::is_replacement;
pub use self::manifest::remove;
pub use self::order::Position;
pub use self::registry::{is_other_cluster, locate};
pub use self::volumes::is_still_safe;
use crate::{Action, Options, Plan, Result, State};

/// The time in which controllers usually see a write.
pub const REACTION_TIME: Duration = Duration::from_secs(1);
const READS_MAX: usize = 32;

async fn object(state: &State, key: &str) -> Result<Option<Object>> {
    Ok(state.get(key.as_bytes()).await?.and_then(|kv| Object::read(&kv.value)))
}

/// Skips the objects that would do harm or not stay, warns about what they lack, and orders the rest.
pub async fn adapt(plan: &mut Plan, past: &State, present: &State, options: &Options) -> Result<()> {
    let registry = plan.selection.registry.clone();
    if plan.writes().any(|step| step.object.is_some() || registry.place(&step.key).is_some()) {
        checks::run(plan, past, present, options).await?;
        order::arrange(&mut plan.steps, &registry);
    }
    Ok(())
}

/// Waits for the controllers, and returns the positions of created objects with an owner that they have deleted.
pub async fn find_removed(plan: &Plan, present: &State) -> Result<Vec<usize>> {
    let owned = Vec::from_iter(plan.steps.iter().enumerate().filter_map(|(at, step)| {
        let object = step.object.as_ref().filter(|object| !object.owners.is_empty())?;
        (step.puts() && step.action == Action::Create).then_some((at, &step.key, &object.uid))
    }));
    if !owned.is_empty() {
        tokio::time::sleep(REACTION_TIME).await;
    }

    let reads = stream::iter(owned).map(async |(at, key, uid)| -> Result<Option<usize>> {
        let now = present.get(key).await?.and_then(|kv| Object::read(&kv.value));
        let is_removed =
            now.is_none_or(|now| now.is_terminating || (now.form == Form::Readable && now.uid != *uid));
        Ok(is_removed.then_some(at))
    });
    Ok(reads.buffered(READS_MAX).try_collect::<Vec<_>>().await?.into_iter().flatten().collect())
}
