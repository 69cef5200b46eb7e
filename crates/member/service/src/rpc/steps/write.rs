//! The steps of a client's write on its way to the log: the wait for its turn, the quotas, and the proposal.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use engine::grpc_status::Status;
use engine::{AuthInfo, Field};
use futures_util::future::BoxFuture;
use store::Response;

use super::space;
use crate::member::Member;
use crate::rpc::Call;
use crate::trace::Span;
use crate::traffic::Effort;
use crate::write::Write;

impl Call {
    /// Proposes a write when it is its turn. See [`super::footprint::long_ranges`].
    pub(in crate::rpc) async fn write(
        &self,
        span: &Span,
        auth_info: &AuthInfo,
        field: Field,
        request: &impl Write,
        long_ranges: u64,
    ) -> Result<Response, Status> {
        let member = &self.member;
        let effort = Effort { long_ranges, tombstone_bytes: self.tombstone_bytes(auth_info, request).await? };
        if member.quotas.is_some() || member.traffic.writes.are_being_canceled() {
            return Box::pin(self.write_to_the_end(span, auth_info, field, request, effort)).await;
        }

        let turn = member.traffic.writes.turn(member, &self.meter, effort).await?;
        let result = propose_if_it_fits(member, span, auth_info, field, request, effort).await;
        turn.end(member, result.is_ok());
        result
    }

    /// Like [`Call::write`], with copies of all that the write needs to outlive its call.
    async fn write_to_the_end(
        &self,
        span: &Span,
        auth_info: &AuthInfo,
        field: Field,
        request: &impl Write,
        effort: Effort,
    ) -> Result<Response, Status> {
        let mut write = Reserved { member: &self.member, is_proposed: Arc::default(), work: None };
        let member = self.member.clone();
        let meter = self.meter.clone();
        let is_proposed = write.is_proposed.clone();
        let span = span.clone();
        let auth_info = auth_info.clone();
        let request = request.clone();

        let work = async move {
            let next_turn = || member.traffic.writes.turn(&member, &meter, effort);
            let mut turn = Some(next_turn().await?);
            // A write that waits for its own prefix must not hold up those of others.
            let leave_window = || {
                turn = None;
                meter.flow()
            };
            let _permit = match &member.quotas {
                Some(quotas) => quotas.admit(&member, &auth_info, &request, leave_window).await?,
                None => None,
            };

            let turn = if let Some(turn) = turn { turn } else { next_turn().await? };
            is_proposed.store(true, Relaxed);
            let result = propose_if_it_fits(&member, &span, &auth_info, field, &request, effort).await;
            turn.end(&member, result.is_ok());
            result
        };
        let result = write.work.insert(Box::pin(work)).await;
        write.work = None;
        result
    }
}

/// Checks the space during the turn of a write, because the writes before it may have taken what was left.
#[inline]
async fn propose_if_it_fits(
    member: &Member,
    span: &Span,
    auth_info: &AuthInfo,
    field: Field,
    request: &impl Write,
    effort: Effort,
) -> Result<Response, Status> {
    space::check_tombstones(member, effort.tombstone_bytes)?;
    space::check_quota(member, auth_info, request).await?;
    member.propose_in(span, auth_info, field, request).await
}

/// A write that keeps its turn and its part of a quota after its client has left, because its entry stays in the log.
struct Reserved<'a> {
    member: &'a Member,
    is_proposed: Arc<AtomicBool>,
    work: Option<BoxFuture<'static, Result<Response, Status>>>,
}

impl Drop for Reserved<'_> {
    fn drop(&mut self) {
        let Some(work) = self.work.take().filter(|_| self.is_proposed.load(Relaxed)) else { return };
        self.member.traffic.writes.note_cancellation();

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
