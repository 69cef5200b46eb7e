//! Why a member ends.

use std::sync::{Arc, OnceLock};

use replica::{Classify, Database, Explanation, Finding};
use thiserror::Error;
use tokio::sync::Notify;

/// Any error of a start, including those of listeners, certificates and threads.
pub type StartError = Box<dyn std::error::Error + Send + Sync>;

/// The reason why a member has ended.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum End {
    /// It was asked to stop.
    #[error("the member was stopped")]
    Stopped,
    /// It was removed from its cluster. Its data directory cannot be used again.
    #[error(
        "the member was removed from the cluster; keep its data directory until you know that the others have all writes"
    )]
    Removed,
    /// The check at its start found that its data differs from that of the other members.
    #[error("{0}")]
    Inconsistent(String),
    /// It could not keep its guarantees, for example after a failed sync. What it has acknowledged is durable.
    #[error(transparent)]
    Failed(Fatal),
}

/// An error after which the state of a member is unknown until it reads its files again.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("{what}: {error}")]
#[non_exhaustive]
pub struct Fatal {
    /// What failed, with the text of etcd's log line.
    pub what: &'static str,
    /// The cause.
    pub error: String,
    /// `error`, with its advice kept apart.
    explanation: Explanation,
    finding: Option<Finding>,
}

impl Fatal {
    #[doc(hidden)]
    pub fn new(what: &'static str, error: impl Into<Explanation>, finding: Option<Finding>) -> Fatal {
        let explanation = error.into();
        Fatal { what, error: explanation.to_string(), explanation, finding }
    }

    /// Returns the field `error` without its advice, for a member that has a remedy under way.
    #[doc(hidden)]
    pub fn error_without_advice(&self) -> &str {
        self.explanation.without_advice()
    }

    /// Returns the whole text, with its advice kept apart.
    #[doc(hidden)]
    pub fn explain(&self) -> Explanation {
        Explanation::new(format!("{}: ", self.what)).followed_by(self.explanation.clone())
    }

    /// Returns what is wrong with the data, unless the cause lies elsewhere.
    #[doc(hidden)]
    pub fn finding(&self) -> Option<Finding> {
        self.finding
    }

    /// Returns whether the cause is a damaged page or record of the database, and not a failed write.
    #[must_use]
    pub fn is_damaged_database(&self) -> bool {
        self.finding == Some(Finding::DamagedDatabase)
    }
}

/// The first fatal error of a member, shared by its threads. Once it is set, no stage writes or acknowledges anything.
#[derive(Clone)]
pub struct Failure(Arc<Shared>);

struct Shared {
    first: OnceLock<Fatal>,
    was_set: Notify,
    on_fatal: Option<fn(&Fatal)>,
    database: Option<Database>,
}

impl Failure {
    /// See [`crate::Host::on_fatal`]. Damage is recorded in the data status of `database`.
    pub fn new(on_fatal: Option<fn(&Fatal)>, database: Option<Database>) -> Failure {
        Failure(Arc::new(Shared { first: OnceLock::new(), was_set: Notify::new(), on_fatal, database }))
    }

    /// Ends the member. The caller must not continue its work.
    pub fn set(&self, what: &'static str, error: &dyn Classify) {
        self.set_fatal(Fatal::new(what, error.explain(), error.finding()));
    }

    /// Like [`Failure::set`], for an error that is already classified.
    pub fn set_fatal(&self, fatal: Fatal) {
        if self.0.first.set(fatal.clone()).is_err() {
            return;
        }

        if fatal.is_damaged_database()
            && let Some(database) = &self.0.database
        {
            // Without the marker, the first comparison after a restart finds the damage.
            let _ = database.mark_unreadable();
        }

        match self.0.on_fatal {
            Some(on_fatal) => on_fatal(&fatal),
            None => logging::error!(fatal.what, "error" = fatal.error),
        }
        self.0.was_set.notify_one();
    }

    /// Ends the member because the cluster contradicts its files.
    pub fn contradict(&self, finding: Finding) {
        let error = finding.explain(self.0.database.as_ref().map_or("NAME", Database::member_name));
        self.set_fatal(Fatal::new(
            "the cluster contradicts the data directory of this member",
            error,
            Some(finding),
        ));
    }

    /// Stores a fact about the log, or ends the member. Blocks.
    pub fn record(&self, change: impl FnOnce(&mut replica::LogStatus)) {
        if let Some(database) = &self.0.database
            && let Err(error) = database.update_log_status(change)
        {
            self.set("failed to write a marker in the data directory", &error);
        }
    }

    /// Returns a guard for work without which the member cannot go on. A panic during its lifetime ends the member.
    pub fn on_panic(&self, work: &'static str) -> PanicGuard<'_> {
        PanicGuard { failure: self, work }
    }

    /// Spawns a task without which the member cannot go on. Its panic ends the member.
    pub fn spawn_task(&self, task: impl Future<Output = ()> + Send + 'static) {
        tokio::spawn(self.guarded(task));
    }

    /// Wraps `task`, so that its panic ends the member.
    pub fn guarded<F: Future<Output = ()>>(&self, task: F) -> impl Future<Output = ()> + use<F> {
        let failure = self.clone();
        async move {
            let _guard = failure.on_panic("task");
            task.await;
        }
    }

    /// Returns whether the member has failed.
    pub fn is_set(&self) -> bool {
        self.get().is_some()
    }

    /// Returns the first error.
    pub fn get(&self) -> Option<&Fatal> {
        self.0.first.get()
    }

    /// Waits for the first error. Only one task may wait.
    pub async fn wait(&self) -> Fatal {
        loop {
            self.0.was_set.notified().await;
            if let Some(fatal) = self.get() {
                return fatal.clone();
            }
        }
    }
}

/// See [`Failure::on_panic`].
pub struct PanicGuard<'a> {
    failure: &'a Failure,
    work: &'static str,
}

impl Drop for PanicGuard<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.failure.set_fatal(Fatal::new("a thread of the member has panicked", self.work, None));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn damage_is_told_from_a_failed_write() {
        let is_damage =
            |error: store::Error| Fatal::new("", error.explain(), error.finding()).is_damaged_database();
        assert!(is_damage(backend::Error::Damaged { page: 2, what: "" }.into()));
        assert!(is_damage(backend::Error::NestedBucket.into()));
        assert!(is_damage(mvcc::Error::Damaged(String::new()).into()));
        assert!(is_damage(store::Error::Damaged { bucket: "lease", what: String::new() }));
        let source = Arc::new(std::io::ErrorKind::StorageFull.into());
        assert!(!is_damage(backend::Error::Disk { doing: "sync the pages of the bolt file", source }.into()));
    }

    #[test]
    fn fatal_error_keeps_its_cause_apart_from_the_advice() {
        let damage = Explanation::new("/mnt/no. 2; old is damaged").with_advice("; repair it");
        let failure = Failure::new(Some(|_| ()), None);
        failure.set("failed", &replica::DataDirError::DamagedDatabase(damage));

        let fatal = failure.get().unwrap();
        assert_eq!(fatal.error, "/mnt/no. 2; old is damaged; repair it");
        assert_eq!(fatal.error_without_advice(), "/mnt/no. 2; old is damaged");
        assert_eq!(fatal.explain().without_advice(), "failed: /mnt/no. 2; old is damaged");
        assert_eq!(fatal.explain().to_string(), fatal.to_string());
    }

    #[tokio::test]
    async fn panic_of_a_task_ends_the_member() {
        let failure = Failure::new(None, None);
        failure.spawn_task(async { panic!("a bug") });
        assert_eq!(failure.wait().await.to_string(), "a thread of the member has panicked: task");
    }
}
