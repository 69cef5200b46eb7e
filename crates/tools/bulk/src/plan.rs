//! What a revert does with each key.
use bytes::Bytes;
use proto::mvccpb::KeyValue;
use serde::{Deserialize, Serialize};

use crate::objects::{Object, Position};
use crate::spool::{Spool, Stored};
use crate::{Error, Result, Selection};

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
    /// Objects are written although no present one has their encryption key or version.
    pub old_encodings: bool,
    /// Objects may come from another Kubernetes cluster.
    pub other_cluster: bool,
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
    LeaseInFile,
    LeaseInCluster,
    Lock,
    Terminating,
    NamespaceTerminating,
    Unreadable,
    AddressInUse,
    Allocated,
    Replaced,
    OwnerMissing,
    RunsAgain,
    OnlyStatus,
    LiveState,
    InUse,
    Unchecked,
    ErasesVolume,
    Reclaimed,
    OldEncoding,
    Conflict,
    TooLarge,
}

impl Skip {
    /// Returns whether the cluster has refused a write that is still needed.
    pub fn is_failure(self) -> bool {
        matches!(self, Skip::TooLarge | Skip::LeaseDenied)
    }

    /// Returns the warning for a key that the user has named alone, if that overrides this reason.
    pub(crate) fn consequence(self) -> Option<&'static str> {
        Some(match self {
            Skip::Replaced => {
                "the present object has another UID, so Kubernetes takes it for deleted, and deletes all that it owns"
            }
            Skip::RunsAgain => "this runs again, although it may have run since",
            Skip::OnlyStatus => "only the status differs, which its controller will write again",
            Skip::LiveState => "Kubernetes will act on an outdated state, and may give something out twice",
            Skip::InUse => "objects that depend on this one are deleted or become unreachable",
            Skip::Unchecked => "it cannot be checked whether this erases a volume or runs a Job again",
            _ => return None,
        })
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
            Skip::LeaseInFile => {
                "has a lease in the file, and a copy would never expire; let its client put it again"
            }
            Skip::LeaseInCluster => "has a lease in the cluster; to replace such a key, delete it first",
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
            Skip::Allocated => {
                "another object has its addresses, device or disk; create it anew with kubectl"
            }
            Skip::Replaced => {
                "created anew since then, and the old UID would delete what the new one owns; -w yaml --overwrite prints the old contents for kubectl"
            }
            Skip::OwnerMissing => {
                "its owner is missing, skipped or has a new UID, so Kubernetes would delete it; revert the owner too, or use -w yaml"
            }
            Skip::RunsAgain => {
                "it would run again, and may have run since; revert its key alone if it should"
            }
            Skip::OnlyStatus => "only the status differs, which belongs to its controller",
            Skip::LiveState => {
                "Kubernetes keeps it up to date, and an old state would give something out twice"
            }
            Skip::InUse => "other objects depend on it; use `kubectl delete`",
            Skip::Unchecked => {
                "encrypted or not permitted, so it might erase a volume or run again; check that, and revert its key alone"
            }
            Skip::ErasesVolume => {
                "a claim would lose the volume that it uses now; change claims and volumes with kubectl"
            }
            Skip::Reclaimed => {
                "Kubernetes would erase the volume, because its claim is missing or new; revert the claim, which brings it along"
            }
            Skip::OldEncoding => {
                "present objects have another encryption key or version, and one that the API server cannot read keeps it from starting; if it still has the old one, add --old-encodings"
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
    pub mod_revision: i64,
    pub(crate) lease: i64,
    /// Whether the present object is another one with the same name.
    pub(crate) replaces: bool,
    /// The key of which this is the new name.
    pub(crate) source: Option<Box<Source>>,
    pub(crate) past: Stored,
    pub(crate) present: Stored,
    pub(crate) object: Option<Box<Object>>,
    pub(crate) position: Position,
}

/// A key that is deleted in the transaction of a step, which requires this revision of it.
pub(crate) struct Source {
    pub key: Bytes,
    pub mod_revision: i64,
}

impl Step {
    /// Returns the key that this step renames, if it renames one.
    pub fn old_name(&self) -> Option<&Bytes> {
        self.source.as_ref().map(|source| &source.key)
    }

    /// Returns whether Kubernetes sees the deletion of an object.
    pub(crate) fn removes(&self) -> bool {
        self.skip.is_none() && (self.action == Action::Delete || self.replaces)
    }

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
    /// The id and the endpoints of the cluster that is written.
    pub target: String,
    /// What the user should know before the keys are written.
    pub warnings: Vec<String>,
    /// Is called when a request of [`Plan::apply`] has failed and will be retried.
    pub on_retry: fn(&Error),
    pub(crate) selection: Selection,
    pub(crate) spool: Spool,
}

impl Plan {
    /// Returns the steps that are not skipped.
    pub fn writes(&self) -> impl Iterator<Item = &Step> {
        self.steps.iter().filter(|step| step.skip.is_none())
    }

    /// Returns the value that a step writes.
    pub fn value(&self, step: &Step) -> Result<Vec<u8>> {
        self.spool.get(step.past)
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
                if past.value != present.value || (past.lease == 0 && present.lease != 0) =>
            {
                (past, Action::Change, (!options.overwrite).then_some(Skip::Differs))
            }
            (None, Some(present)) => (present, Action::Delete, (!options.delete).then_some(Skip::New)),
            _ => {
                self.unchanged += 1;
                return Ok(());
            }
        };

        let replaces =
            past.zip(present).is_some_and(|(past, present)| crate::objects::is_replacement(past, present));
        // `Skip::Differs` would suggest --overwrite, which does not write a replaced object.
        let skip = skip.map(|skip| if replaces { Skip::Replaced } else { skip });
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
            replaces,
            source: None,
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
