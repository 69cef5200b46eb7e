//! Asks all members who causes their load.
use std::time::Duration;

use client::Client;
use futures_util::future::join_all;
use usage::{QuotaUse, Report};

use super::{Member, Source, Top, uncounted};
use crate::members::{Target, USER_NAME_EMPTY, reason};
use crate::sample::Sampler;

/// The errors with which a member refuses a user. They are protocol.
const DENIALS: [&str; 5] = [
    "etcdserver: permission denied",
    USER_NAME_EMPTY,
    "etcdserver: user name not found",
    "etcdserver: invalid auth token",
    "etcdserver: authentication failed",
];

/// The members refuse to tell this user about their load.
#[derive(Clone, Debug)]
pub struct Denied(pub String);

/// Returns `None` if the member does not count its load.
pub(crate) async fn report(client: &Client) -> Result<Option<Report>, String> {
    let json = client.load_report().await.map_err(|error| reason(&error))?;
    let report = json.map(|json| serde_json::from_str(&json)).transpose();
    report.map_err(|error| format!("its report cannot be read ({error}); use a newer etcdctl"))
}

fn is_denial(error: &str) -> bool {
    DENIALS.iter().any(|denial| error.contains(*denial))
}

impl Sampler {
    /// Returns the load of the cluster. If a member does not count its load, it is observed for `window`.
    pub async fn top(&mut self, window: Duration) -> Result<Top, Denied> {
        let results = self.reports().await;

        let mut members = Vec::new();
        let mut reports = Vec::new();
        let mut others = Vec::new();
        for (target, result) in self.targets.iter().zip(results) {
            let (source, error) = match result {
                Ok(Some(report)) => {
                    reports.push(report);
                    (Source::Counts, None)
                }
                Ok(None) => {
                    others.push(target.clone());
                    (Source::Watch, None)
                }
                Err(error) => (Source::Missing, Some(error)),
            };
            members.push(Member { name: target.name(), endpoint: target.endpoint.clone(), source, error });
        }
        let is_permitted = !reports.is_empty();

        let mut writes = None;
        let mut watch_error = None;
        if !others.is_empty() {
            let (watched, methods) = tokio::join!(
                uncounted::writes(self.watched_member(&others), window),
                uncounted::methods(&self.client, &others, &self.metrics_urls, window)
            );
            for (member, result) in
                members.iter_mut().filter(|member| member.source == Source::Watch).zip(methods)
            {
                match result {
                    Ok(report) => reports.push(report),
                    Err(error) => member.error = Some(error),
                }
            }
            match watched {
                Ok(rows) => writes = Some(rows),
                Err(error) => watch_error = Some(error),
            }
        }

        let mut errors = members.iter().flat_map(|member| &member.error).chain(&watch_error);
        if !is_permitted && let Some(error) = errors.find(|error| is_denial(error)) {
            return Err(Denied(error.clone()));
        }

        let mut top = Top { members, writes, ..Top::sum(&Vec::from_iter(&reports)) };
        top.explain_members();
        top.notes.extend(watch_error.map(|error| format!("The writes cannot be watched: {error}.")));
        top.notes
            .extend(self.list_error.iter().map(|error| format!("Other members cannot be listed: {error}.")));
        top.explain_polling();
        Ok(top)
    }

    /// Returns the quotas that members show to this user, the fullest first.
    pub async fn quotas(&mut self) -> Vec<QuotaUse> {
        super::quotas(self.reports().await.iter().flatten().flatten())
    }

    async fn reports(&mut self) -> Vec<Result<Option<Report>, String>> {
        self.update_targets().await;
        let reports = self.targets.iter_mut().map(|target| async move {
            let client = target.client.clone().map_err(|error| error.text)?;
            let result = report(&client).await;
            if let Err(error) = &result {
                // The next sample connects again.
                target.client = Err(error.as_str().into());
            }
            result
        });
        join_all(reports).await
    }

    /// Prefers a member that does not count, where the watch does not appear as a heavy client.
    fn watched_member<'a>(&'a self, uncounted: &'a [Target]) -> &'a Client {
        let mut voters = uncounted.iter().chain(&self.targets).filter(|target| !target.member.is_learner);
        voters.find_map(|target| target.client.as_ref().ok()).unwrap_or(&self.client)
    }
}
