//! The way of a client's write to the log: its turn, the quotas of its prefixes, and the proposal.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use engine::status::Status;
use engine::{AuthInfo, Field};
use futures_util::future::BoxFuture;
use store::Response;

use super::Call;
use crate::member::Member;
use crate::quotas::Write;
use crate::trace::Span;

impl Call {
    /// Proposes a write when it is its turn. See [`super::footprint::long_ranges`].
    pub(super) async fn write(
        &self,
        span: &Span,
        auth_info: &AuthInfo,
        field: Field,
        request: &impl Write,
        long_ranges: u64,
    ) -> Result<Response, Status> {
        let member = &self.member;
        let turn = member.traffic.writes.turn(member, &self.meter, long_ranges).await?;
        let result = match member.quotas {
            Some(_) => Box::pin(propose_within_quota(member, span, auth_info, field, request)).await,
            None => member.propose_in(span, auth_info, field, request).await,
        };
        if result.is_ok() {
            turn.succeed(member);
        }
        result
    }
}

async fn propose_within_quota(
    member: &Arc<Member>,
    span: &Span,
    auth_info: &AuthInfo,
    field: Field,
    request: &impl Write,
) -> Result<Response, Status> {
    let mut write = Reserved { member, has_permit: Arc::default(), work: None };
    let (member, has_permit) = (member.clone(), write.has_permit.clone());
    let (span, auth_info, request) = (span.clone(), auth_info.clone(), request.clone());
    let work = async move {
        let permit = match &member.quotas {
            Some(quotas) => quotas.admit(&member, &auth_info, &request).await?,
            None => None,
        };
        has_permit.store(permit.is_some(), Relaxed);
        member.propose_in(&span, &auth_info, field, &request).await
    };
    let result = write.work.insert(Box::pin(work)).await;
    write.work = None;
    result
}

/// A write that keeps its part of a quota after its client has left, because its entry stays in the log.
struct Reserved<'a> {
    member: &'a Member,
    has_permit: Arc<AtomicBool>,
    work: Option<BoxFuture<'static, Result<Response, Status>>>,
}

impl Drop for Reserved<'_> {
    fn drop(&mut self) {
        let Some(work) = self.work.take().filter(|_| self.has_permit.load(Relaxed)) else { return };
        let mut changes = self.member.leadership().subscribe();
        let before = *changes.borrow();
        // Dropping the work cancels a proposal that waits for a leader, and keeps a lost one from being repeated.
        if !before.leader.is_none()
            && let Ok(runtime) = tokio::runtime::Handle::try_current()
        {
            runtime.spawn(async move {
                tokio::select! {
                    biased;
                    _ = changes.wait_for(|now| (now.leader, now.term) != (before.leader, before.term)) => {}
                    _ = work => {}
                }
            });
        }
    }
}
