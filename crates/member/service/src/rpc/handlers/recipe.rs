//! Shared code of the lock and election services. They act as clients of their own member, and use Txn, Range and
//! Watch.

use std::time::Duration;

use bytes::Bytes;
use engine::grpc_status::{self, Code, OrStatus, Status};
use engine::thread::watch::WatchStream;
use engine::{AuthInfo, Field};
use mvcc::KvReader;
use mvcc::watch::{Kind, WatchOutput, WatchSpec};
use proto::etcdserverpb as pb;
use proto::methods::Method;
use proto::mvccpb::KeyValue;
use store::Session;

use super::claim::{self, ClaimClient};
use super::{kv, lease};
use crate::member::Member;
use crate::rpc::steps::footprint;
use crate::rpc::{Call, Sink};

/// TTL in seconds of leases that are created for clients without one.
const SESSION_TTL: i64 = 60;
/// Pause before the withdrawal of a claim is retried on an overloaded member.
const CLEAN_UP_RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Converts an error as in etcd, where these services use a client whose errors have the code Unknown. Only
/// cancellation and deadlines keep their codes.
///
/// When etcd stops, it closes the connection of a waiting call, which the client sees as Unavailable. Clients retry at
/// another member only after that code, so a call that `waits` keeps the code when this member stops.
fn from_client(status: Status, waits: bool) -> Status {
    match status.code {
        Code::Canceled | Code::DeadlineExceeded => status,
        _ if status.referral.is_some() || (waits && status == grpc_status::STOPPED) => status,
        _ => Status { code: Code::Unknown, ..status },
    }
}

/// Wraps a unary handler to convert its errors with [`from_client`].
pub fn as_client<Q, A, W>(
    handler: impl FnOnce(Call, Q) -> W,
) -> impl FnOnce(Call, Q) -> std::pin::Pin<Box<dyn Future<Output = Result<A, Status>> + Send>>
where
    W: Future<Output = Result<A, Status>> + Send + 'static,
{
    |call, request| {
        let method = Method::of_path(crate::rpc::path_of(&call.head));
        let waits = matches!(method, Some(Method::Lock | Method::ElectionCampaign));
        let member = call.member.clone();
        let work = handler(call, request);
        Box::pin(async move {
            let response = work.await.map_err(|status| from_client(status, waits))?;
            // The call may have waited for hours.
            if member.database().is_wrong() {
                Err(Status::unknown(grpc_status::WRONG_DATA.message))
            } else {
                Ok(response)
            }
        })
    }
}

type Streaming = std::pin::Pin<Box<dyn Future<Output = Result<(), Status>> + Send>>;

/// Wraps a streaming handler to convert its errors with [`from_client`].
pub fn as_client_stream<Q, W>(
    handler: impl FnOnce(Call, Q, Sink) -> W,
) -> impl FnOnce(Call, Q, Sink) -> Streaming
where
    W: Future<Output = Result<(), Status>> + Send + 'static,
{
    |call, request, sink| {
        let work = handler(call, request, sink);
        Box::pin(async { work.await.map_err(|status| from_client(status, true)) })
    }
}

/// Returns the given lease, or creates one.
pub async fn lease(call: &Call, given: i64) -> Result<i64, Status> {
    if given != 0 {
        return Ok(given);
    }
    let request = pb::LeaseGrantRequest { ttl: SESSION_TTL, id: 0 };
    Ok(lease::grant(call.clone(), request).await?.id)
}

/// A client of this member, which acts on behalf of a user.
#[derive(Clone)]
pub struct LocalClient {
    call: Call,
    session: Session,
}

impl LocalClient {
    /// Begins a session of the user.
    pub async fn new(call: &Call) -> Result<LocalClient, Status> {
        Ok(LocalClient { call: call.clone(), session: call.session().await? })
    }

    /// Returns the oldest key with this prefix, and the revision of the read.
    pub async fn owner(&self, prefix: &Bytes) -> Result<(Option<KeyValue>, i64), Status> {
        let query = claim::oldest(prefix);
        let read = move |kv: &KvReader| {
            let found = kv.range(&query).or_status()?;
            Ok((claim::first_record(found.kvs)?, found.revision))
        };
        self.read(prefix, read).await
    }

    /// Waits for the first event of one of the watches, or until one ends. The caller then reads again.
    pub async fn wait_for_change(&self, specs: impl IntoIterator<Item = WatchSpec>) -> Result<(), Status> {
        let mut stream = self.watch(specs);
        loop {
            let outputs = self.next(&mut stream).await?;
            let has_change =
                outputs.iter().any(|output| !matches!(output.kind, Kind::Created | Kind::Progress));
            if has_change {
                return Ok(());
            }
        }
    }

    pub fn watch(&self, specs: impl IntoIterator<Item = WatchSpec>) -> WatchStream {
        self.call.audited.begin_wait();
        let stream = self.call.member.hub().open(self.call.meter.memory());
        for spec in specs {
            stream.sender().add(self.session.clone(), spec);
        }
        stream
    }

    pub async fn next(&self, stream: &mut WatchStream) -> Result<Vec<WatchOutput>, Status> {
        tokio::select! {
            outputs = stream.next() => outputs.ok_or(grpc_status::STOPPED),
            () = self.call.member.wait_stopping() => Err(grpc_status::STOPPED),
        }
    }
}

/// Returns whether a request was only rejected because users or roles have changed since `auth_info` was determined.
fn is_outdated<T>(member: &Member, auth_info: &AuthInfo, result: &Result<T, Status>) -> bool {
    matches!(result, Err(status) if *status == grpc_status::AUTH_OLD_REVISION)
        && member.store().auth().revision > auth_info.revision
}

impl ClaimClient for LocalClient {
    /// Retries if users or roles have changed since the permissions were determined.
    async fn txn(&self, request: pb::TxnRequest) -> Result<pb::TxnResponse, Status> {
        let member = &self.call.member;
        self.call.meter.set_key(footprint::main_key(&request));
        loop {
            let auth_info = member.current_auth_info(&self.session)?;
            let result = kv::run_txn(&self.call, &self.call.span.child(&request), &auth_info, &request).await;
            if !is_outdated(member, &auth_info, &result) {
                return result;
            }
        }
    }

    /// Runs as the member itself, because the user may have lost the permission in the meantime.
    async fn clean_up(&self, request: pb::TxnRequest) {
        let member = &self.call.member;
        loop {
            let auth_info = member.own_identity();
            let result = member.propose(&auth_info, Field::Txn, &request).await;
            if matches!(&result, Err(status) if *status == grpc_status::TOO_MANY_REQUESTS) {
                // A claim that stays would block its lock for as long as its lease lives.
                tokio::time::sleep(CLEAN_UP_RETRY_PAUSE).await;
            } else if !is_outdated(member, &auth_info, &result) {
                return;
            }
        }
    }

    async fn read<T: Send + 'static>(
        &self,
        prefix: &Bytes,
        read: impl FnOnce(&KvReader) -> Result<T, Status> + Send + 'static,
    ) -> Result<T, Status> {
        let member = &self.call.member;
        // Keep waiting after a change of the leader.
        while let Err(error) = member.linearize().await {
            if error != grpc_status::LEADER_CHANGED {
                return Err(error);
            }
        }

        let end = claim::prefix_end(prefix);
        let check =
            || member.store().check_session(&self.session, |permission| permission.read(prefix, &end));
        check().or_status()?;

        member.stats().count_reads(1);
        let kv = member.store().kv();
        // A name may be the prefix of many other keys, which are all visited to find the oldest.
        if kv.is_short(&claim::oldest(prefix), crate::rpc::KEYS_PER_LOOP_MAX) {
            return read(kv);
        }

        let kv = kv.clone();
        let result = self.call.long_read(move |_| read(&kv)).await?;
        // The permission may have been revoked while the read was waiting for a thread.
        check().or_status()?;
        result
    }

    async fn wait_for_delete(&self, keys: [Bytes; 2], from: i64) -> Result<(), Status> {
        let deletion = |key| WatchSpec { key, start_revision: from, no_put: true, ..WatchSpec::default() };
        self.wait_for_change(keys.map(deletion)).await
    }

    fn spawn(&self, work: impl Future<Output = ()> + Send + 'static) {
        tokio::spawn(work);
    }
}
