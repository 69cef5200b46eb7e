//! Keeps a plan from filling the database, which would raise NOSPACE and stop all writers.
//!
//! The pages for some records can take twice their size. A plan is therefore refused at once only if it cannot fit, and
//! otherwise stops before the first round that might not fit.
use std::time::Duration;

use client::Client;
use proto::etcdserverpb::{StatusRequest, StatusResponse};

use crate::{Error, Plan, Result, State, Step, shell_word};

/// How often the space is checked before a plan fails. After a compaction, free space takes a moment to appear.
pub const CHECKS_MAX: usize = 10;
pub const PAUSE_BETWEEN_CHECKS: Duration = Duration::from_secs(1);
/// Members commit their database every 100 ms, and only then report its new size.
const COMMIT_TIME: Duration = Duration::from_millis(250);
/// What the database stores besides a key and its value.
const RECORD_BYTES: i64 = 60;
/// What the quota check of a member adds to a key and its value.
const PUT_COST_BYTES: i64 = 256;
const PAGE_BYTES: i64 = 4096;
/// Stays free for branch pages, and for the writes of other clients.
const RESERVE_BYTES: i64 = 32 << 10;
/// A commit of Go etcd copies the last leaf, which can have this many other records, however large they are.
const COPIED_RECORDS: i64 = 3;
/// Free pages may be scattered, so only a part of them counts.
const FREE_PAGES_DIVISOR: i64 = 4;
/// The size of records in the database as a percentage of their length, because pages are not filled to their end.
const STORED_PERCENT: i64 = 110;
/// The same with a margin, for the warning about an early compaction.
const STORED_PERCENT_WITH_MARGIN: i64 = 120;
const HEALTH_PATH: &str = "/health?detailed=true&serializable=true";

impl Plan {
    /// Fails if the keys cannot fit into the database, and adds a warning if they might not. Writes nothing.
    pub async fn preview_room(&mut self, client: &Client) -> Result<()> {
        let Some(status) = status(client).await else { return Ok(()) };
        if self.cannot_fit(&status) {
            return Err(Error::NoSpace);
        }

        let bytes: i64 = self.puts().map(page_bytes).sum();
        if bytes > 0 && exceeds_quota(&status, status.db_size_in_use + bytes) {
            let text = "the keys may need more space than the quota leaves, so that only some are written; \
                        `etcdctl diagnostic` says how to make room";
            self.warnings.push(text.into());
        }
        Ok(())
    }

    /// Adds a warning if the keys may cause an early compaction, which would discard what a further revert needs. `flags`
    /// are those for the connection.
    pub async fn preview_history(&mut self, client: &Client, flags: &[String]) {
        let Some(status) = status(client).await else { return };
        let written =
            |step: &Step| if step.puts() { record_bytes(step) } else { step.key.len() as i64 + RECORD_BYTES };
        let bytes = self.writes().map(written).sum::<i64>() * STORED_PERCENT_WITH_MARGIN / 100;
        let threshold = status.db_size_quota / 100 * usage::EARLY_COMPACTION_PERCENT as i64;
        let reaches_threshold = bytes != 0 && threshold > 0 && status.db_size_in_use + bytes >= threshold;
        if !reaches_threshold || !may_compact_early(client).await {
            return;
        }

        let file = format!("history-{}.db", status.header.map_or(0, |header| header.revision));
        let command = usage::snapshot_command(&file, &shell_word(client.endpoints()[0].as_bytes()), flags);
        let text = format!(
            "these keys may fill {} % of the quota. The leader then compacts early, and a further revert cannot read \
             the history. Save it first: {command}",
            usage::EARLY_COMPACTION_PERCENT
        );
        // A preview shows only the first warnings.
        self.warnings.insert(0, text);
    }

    fn puts(&self) -> impl Iterator<Item = &Step> {
        self.steps.iter().filter(|step| step.puts())
    }

    fn cannot_fit(&self, status: &StatusResponse) -> bool {
        let bytes = self.puts().map(record_bytes).sum::<i64>() * STORED_PERCENT / 100;
        let size_after = (status.db_size_in_use + bytes).max(status.db_size + RESERVE_BYTES);
        let has_alarm = status.errors.iter().any(|error| error.trim_end().ends_with("NOSPACE"));
        bytes > 0 && (has_alarm || exceeds_quota(status, size_after))
    }
}

/// Accounts for the space that the rounds of a plan take.
pub struct Room {
    /// Bytes that may be written before the next check, or `None` if the quota is unknown.
    allowance: Option<i64>,
    admitted_bytes: i64,
    has_written_since_check: bool,
}

impl Room {
    /// Fails if the plan cannot fit.
    pub async fn for_plan(plan: &Plan, client: &Client) -> Result<Room> {
        for _ in 0..CHECKS_MAX {
            let status = status(client).await;
            if !status.as_ref().is_some_and(|status| plan.cannot_fit(status)) {
                let with_quota = status.filter(|status| status.db_size_quota > 0);
                let allowance = with_quota.map(|status| allowance(spare_bytes(&status)));
                return Ok(Room { allowance, admitted_bytes: 0, has_written_since_check: false });
            }
            tokio::time::sleep(PAUSE_BETWEEN_CHECKS).await;
        }
        Err(Error::NoSpace)
    }

    /// Returns whether the steps at `round` may be written now.
    pub async fn admits(&mut self, plan: &Plan, client: &Client, round: &[usize]) -> bool {
        let puts = || round.iter().map(|at| &plan.steps[*at]).filter(|step| step.puts());
        let (Some(allowed), Some(largest)) = (self.allowance, puts().map(record_bytes).max()) else {
            return true;
        };
        let new_bytes: i64 = puts().map(page_bytes).sum();
        let copied_bytes = (COPIED_RECORDS * largest).min(self.admitted_bytes);

        if new_bytes + copied_bytes <= allowed {
            self.allowance = Some(allowed - new_bytes - copied_bytes);
        } else if let Some(status) = self.committed_status(plan, client).await {
            let growth = new_bytes + copied_bytes;
            let cost: i64 = puts().map(|step| record_bytes(step) - RECORD_BYTES + PUT_COST_BYTES).sum();
            let fits = has_room(&status, cost, growth)
                || has_room(&status, cost, new_bytes) && is_balsa(client).await;
            if !fits {
                self.allowance = Some(0);
                return false;
            }
            self.allowance = Some(allowance(spare_bytes(&status) - growth));
        }

        self.admitted_bytes += new_bytes;
        self.has_written_since_check = true;
        true
    }

    /// Returns a status that includes all earlier rounds. If the member does not respond, the write reports that.
    async fn committed_status(&mut self, plan: &Plan, client: &Client) -> Option<StatusResponse> {
        if self.has_written_since_check {
            self.has_written_since_check = false;
            tokio::time::sleep(COMMIT_TIME).await;
            // In Go etcd, a read waits for a commit that is under way.
            let read = State::of_cluster(client).latest_revision(&plan.selection.bounds().0).await;
            read.inspect_err(plan.on_retry).ok()?;
        }
        status(client).await.filter(|status| status.db_size_quota > 0)
    }
}

/// Returns `None` if the request fails, which some users may not make. The status of etcd 3.5 has no quota.
async fn status(client: &Client) -> Option<StatusResponse> {
    client.status(StatusRequest::default()).await.ok()
}

/// Go etcd lacks the detailed health page.
async fn is_balsa(client: &Client) -> bool {
    client.http_get(HEALTH_PATH).await.is_ok_and(|page| page.body().contains("\"syncs\""))
}

/// Returns false only if the member says that the rule is off, or is Go etcd.
async fn may_compact_early(client: &Client) -> bool {
    let page = client.http_get(HEALTH_PATH).await.ok();
    let health = page.and_then(|page| serde_json::from_str::<usage::health::Page>(page.body()).ok());
    health.is_none_or(|health| health.history.is_some_and(|history| history.minimum_s.is_some()))
}

/// Returns false if the member does not report its quota.
fn exceeds_quota(status: &StatusResponse, size_bytes: i64) -> bool {
    status.db_size_quota > 0 && size_bytes > status.db_size_quota
}

/// Returns by how much the file may grow.
fn spare_bytes(status: &StatusResponse) -> i64 {
    status.db_size_quota - status.db_size - RESERVE_BYTES
}

fn free_bytes(status: &StatusResponse) -> i64 {
    status.db_size - status.db_size_in_use
}

/// Leaves half of the space to other clients, whose writes only the next check sees.
fn allowance(spare_bytes: i64) -> i64 {
    spare_bytes.max(0) / 2
}

/// Members add the `cost` of a request to the size of the file, even if free pages will take the records.
fn has_room(status: &StatusResponse, cost: i64, growth: i64) -> bool {
    let spare = spare_bytes(status);
    let free = free_bytes(status) / FREE_PAGES_DIVISOR;
    cost <= spare && growth <= spare.max(free)
}

fn record_bytes(step: &Step) -> i64 {
    (step.key.len() + step.past.len) as i64 + RECORD_BYTES
}

/// Returns the most that a record takes with its share of unused space in pages.
fn page_bytes(step: &Step) -> i64 {
    let bytes = record_bytes(step);
    bytes + bytes.min(PAGE_BYTES)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn free_pages_take_records_but_do_not_pay_the_cost_of_a_request() {
        let status = |db_size: i64, db_size_in_use: i64| StatusResponse {
            db_size,
            db_size_in_use,
            db_size_quota: 10_000_000 + RESERVE_BYTES,
            ..StatusResponse::default()
        };
        assert!(has_room(&status(9_000_000, 9_000_000), 500_000, 1_000_000));
        assert!(!has_room(&status(9_400_000, 9_000_000), 500_000, 1_000_000));
        assert!(has_room(&status(9_400_000, 1_000_000), 500_000, 1_000_000));
        assert!(!has_room(&status(9_600_000, 1_000_000), 500_000, 1_000_000));
    }
}
