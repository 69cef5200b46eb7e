//! Names the request of a slow call in the log. A fast call only pays for reading the clock.

use engine::grpc_status::Status;
use engine::stats::Summary;

use crate::rpc::Call;

/// Summarizes a request when its handler ends late, also with an error or at its deadline.
pub struct SummaryGuard<'a, R: Summary>(&'a Call, &'a R);

impl<R: Summary> Drop for SummaryGuard<'_, R> {
    #[inline]
    fn drop(&mut self) {
        let Call { member, meter, head, .. } = self.0;
        let expected = member.config().warning_unary_request_duration;
        if !expected.is_zero() && meter.stats.started_at().elapsed() > expected {
            meter.summarize(crate::rpc::path_of(head), self.1);
        }
    }
}

impl Call {
    pub(in crate::rpc) fn summarize_if_slow<'a, R: Summary>(&'a self, request: &'a R) -> SummaryGuard<'a, R> {
        SummaryGuard(self, request)
    }

    /// Logs a read that has taken longer than `--warning-apply-duration`. As in etcd, the wait for a quorum counts.
    #[inline]
    pub(in crate::rpc) fn log_if_slow<T>(
        &self,
        kind: &'static str,
        request: &impl Summary,
        result: Result<&T, &Status>,
        summary: impl FnOnce(&T) -> String,
    ) {
        let took = self.meter.stats.started_at().elapsed();
        let expected = self.member.config().warning_apply_duration;
        if took > expected && !expected.is_zero() {
            let response = result.map(summary).map_err(|status| status.message.to_string());
            self.member.stats().log_slow_execution(took, expected, kind, request.summary(), response);
        }
    }
}
