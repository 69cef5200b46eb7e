//! The approved recovery for which a member stops.

use membership::rescue::Approval;
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::members_file::Attempts;

/// A recovery that a person has approved.
pub struct ApprovedRecovery {
    pub approval: Approval,
    /// The names or ids of the members that are known to have no quorum.
    pub lost: Vec<String>,
}

/// Passes a recovery from the running member to the stopped one.
#[derive(Default)]
pub struct Recoveries {
    requested: watch::Sender<Option<ApprovedRecovery>>,
    attempts: Mutex<Attempts>,
}

impl Recoveries {
    /// Fails with the error of the last attempt, until it is time for another.
    pub(super) fn request(&self, approval: Approval, lost: Vec<String>) -> Result<(), String> {
        self.attempts.lock().admit(&approval)?;
        self.requested.send_replace(Some(ApprovedRecovery { approval, lost }));
        Ok(())
    }

    /// Waits until the running member must stop for a recovery.
    pub async fn wait_requested(&self) {
        // `self` owns the sender, so the wait cannot fail.
        let _ = self.requested.subscribe().wait_for(Option::is_some).await;
    }

    /// Returns and removes the request of the last run.
    pub fn take(&self) -> Option<ApprovedRecovery> {
        self.requested.send_replace(None)
    }

    /// Notes the result of a recovery.
    pub fn record(&self, recovery: ApprovedRecovery, result: &Result<(), String>) {
        self.attempts.lock().record(recovery.approval, result);
    }
}
