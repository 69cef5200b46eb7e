//! What a revert does with each key.
use bytes::Bytes;
use proto::mvccpb::KeyValue;
use serde::{Deserialize, Serialize};

use crate::objects::{Object, Position};
use crate::spool::{Spool, Stored};
use crate::{Result, Selection};

/// What a revert may do besides creating missing keys.
#[derive(Clone, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Options {
    /// Keys with another value get their earlier one.
    pub overwrite: bool,
    /// Keys that did not exist are deleted.
    pub delete: bool,
    /// Keys whose lease has ended are written without one.
    pub without_leases: bool,
    /// Keys that are named like those of locks are written too.
    pub locks: bool,
    /// Keys that have changed after this revision of the cluster are left alone.
    pub max_mod_revision: Option<i64>,
    /// Keys that were last written in these revisions are left alone.
    pub kept_revisions: Vec<i64>,
}

/// The write that gives a key its earlier state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Action {
    /// The key is missing.
    Create,
    /// The key has another value.
    Change,
    /// The key did not exist.
    Delete,
}

/// Why a key is not written.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
#[allow(missing_docs, reason = "`explanation` describes each variant")]
pub enum Skip {
    Differs,
    New,
    ChangedLater,
    LeaseEnded,
    LeaseDenied,
    Lock,
    Terminating,
    NamespaceTerminating,
    Unreadable,
    AddressInUse,
    Conflict,
    TooLarge,
}

impl Skip {
    /// Returns whether the cluster has refused a write that is still needed.
    pub fn is_failure(self) -> bool {
        matches!(self, Skip::TooLarge | Skip::LeaseDenied)
    }

    /// Returns the reason, and what is possible instead.
    pub fn explanation(self) -> &'static str {
        match self {
            Skip::Differs => "the value is different now; --overwrite replaces it",
            Skip::New => "created since then; --delete deletes such keys",
            Skip::ChangedLater => {
                "changed by others, according to --max-mod-rev or --keep-rev; leave out these flags to include such keys"
            }
            Skip::LeaseEnded => {
                "the lease has ended; --without-leases writes such keys so that they never expire"
            }
            Skip::LeaseDenied => "the user may not write it, or another key of its lease; use another --user",
            Skip::Lock => {
                "named after its lease like a lock, and could block others; --locks writes such keys"
            }
            Skip::Terminating => {
                "has a deletionTimestamp, so Kubernetes would delete it again; choose an earlier moment"
            }
            Skip::NamespaceTerminating => {
                "Kubernetes is still deleting the namespace; wait until that is gone"
            }
            Skip::Unreadable => {
                "no readable object, so it would break `kubectl get` for its kind; choose another moment"
            }
            Skip::AddressInUse => {
                "another Service has its cluster IP or node port; with -w yaml, it gets a new one"
            }
            Skip::Conflict => "changed after the preview; revert again to see the difference",
            Skip::TooLarge => "too large for a transaction; raise --max-request-bytes of the members",
        }
    }
}

/// A key that differs from its earlier state.
pub struct Step {
    /// The key.
    pub key: Bytes,
    /// What would give it that state.
    pub action: Action,
    /// Why that is not done.
    pub skip: Option<Skip>,
    /// The write requires this revision of the key, which is 0 for a missing key.
    pub(crate) mod_revision: i64,
    pub(crate) lease: i64,
    pub(crate) past: Stored,
    pub(crate) present: Stored,
    pub(crate) object: Option<Box<Object>>,
    pub(crate) position: Position,
}

impl Step {
    /// Returns whether a value is written.
    pub(crate) fn puts(&self) -> bool {
        self.skip.is_none() && self.action != Action::Delete
    }
}

/// The difference between an earlier state and the present. It has all values that it writes.
pub struct Plan {
    /// In the order of writing.
    pub steps: Vec<Step>,
    /// Number of keys that have their earlier value.
    pub unchanged: usize,
    /// What the user should know before the keys are written.
    pub warnings: Vec<String>,
    pub(crate) selection: Selection,
    pub(crate) spool: Spool,
}

impl Plan {
    /// Returns the steps that are not skipped.
    pub fn writes(&self) -> impl Iterator<Item = &Step> {
        self.steps.iter().filter(|step| step.skip.is_none())
    }

    /// Adds a key that exists in at least one of the states. `is_later` says that others have changed it.
    pub(crate) fn add(
        &mut self,
        past: Option<&KeyValue>,
        present: Option<&KeyValue>,
        is_later: bool,
        options: &Options,
    ) -> Result<()> {
        let (kv, action, skip) = match (past, present) {
            (Some(past), None) => {
                (past, Action::Create, (is_lock(past) && !options.locks).then_some(Skip::Lock))
            }
            (Some(past), Some(present))
                if past.value != present.value || past.lease == 0 && present.lease != 0 =>
            {
                (past, Action::Change, (!options.overwrite).then_some(Skip::Differs))
            }
            (None, Some(present)) => (present, Action::Delete, (!options.delete).then_some(Skip::New)),
            _ => {
                self.unchanged += 1;
                return Ok(());
            }
        };
        let skip = skip.or(is_later.then_some(Skip::ChangedLater));
        let mut keep = |kv: Option<&KeyValue>| match kv {
            Some(kv) if skip.is_none() => self.spool.add(&kv.value),
            _ => Ok(Stored::default()),
        };
        let step = Step {
            // A copy does not keep the whole response in memory.
            key: Bytes::copy_from_slice(&kv.key),
            action,
            skip,
            mod_revision: present.map_or(0, |kv| kv.mod_revision),
            lease: past.map_or(0, |kv| kv.lease),
            past: keep(past)?,
            present: keep(present)?,
            object: skip.is_none().then(|| Object::read(&kv.value)).flatten().map(Box::new),
            position: Position::default(),
        };
        self.steps.push(step);
        Ok(())
    }
}

/// Returns whether a key has the name that locks and elections use.
fn is_lock(kv: &KeyValue) -> bool {
    kv.lease != 0 && kv.key.ends_with(format!("/{:x}", kv.lease).as_bytes())
}
