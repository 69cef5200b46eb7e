//! The algorithm of locks and elections. A session claims a name with the key `<name>/<lease in hex>`, and the session
//! with the oldest key owns the name. The key is attached to the lease, so it is deleted when the session expires.
//!
//! Several calls of a session may claim the same name, for example when a client cancels a call and retries it on
//! another member. They share the key. The call that wrote the key last is responsible for it: only this call deletes
//! the key when it is canceled, and a call becomes responsible before the name is granted to it. Therefore a late
//! deletion never takes the name from a session that was granted it.
//!
//! A name may be the prefix of many keys, and all writes wait while a transaction reads them. The transactions therefore
//! only count the claims, and reads outside of them find the older ones. A claim that is the oldest remains the oldest
//! until its key is deleted.

use bytes::Bytes;
use engine::grpc_status::{self, IntoStatus, OrStatus, Status};
use mvcc::{KvReader, RangeQuery, SortOrder, SortTarget};
use prost::Message as _;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::compare::{CompareTarget, TargetUnion};
use proto::etcdserverpb::request_op::Request as Op;
use proto::mvccpb::KeyValue;
use tokio::sync::oneshot;

/// The operations that claims need. The tests implement them with a scheduler that explores all interleavings.
pub trait ClaimClient: Clone + Send + Sync + 'static {
    /// Executes a transaction.
    fn txn(&self, request: pb::TxnRequest) -> impl Future<Output = Result<pb::TxnResponse, Status>> + Send;
    /// Executes a transaction that withdraws a claim. Errors are ignored.
    fn clean_up(&self, request: pb::TxnRequest) -> impl Future<Output = ()> + Send;
    /// Runs a linearizable read of keys with this prefix.
    fn read<T: Send + 'static>(
        &self,
        prefix: &Bytes,
        read: impl FnOnce(&KvReader) -> Result<T, Status> + Send + 'static,
    ) -> impl Future<Output = Result<T, Status>> + Send;
    /// Waits until one of the keys was deleted at or after revision `from`. May return early.
    fn wait_for_delete(&self, keys: [Bytes; 2], from: i64)
    -> impl Future<Output = Result<(), Status>> + Send;
    /// Runs `work` to completion, even if the call is canceled.
    fn spawn(&self, work: impl Future<Output = ()> + Send + 'static);
}

/// The claim of a call to a name. If it is dropped before the name is granted, it is withdrawn.
pub struct Claim<C: ClaimClient> {
    client: C,
    prefix: Bytes,
    /// The key `<name>/<lease>`.
    pub key: Bytes,
    /// The create revision of the key.
    pub revision: i64,
    /// The header of the transaction that created the claim.
    pub header: Option<pb::ResponseHeader>,
    lease: i64,
    /// The mod revision of the key if this call wrote it last, otherwise 0.
    written: i64,
    granted: bool,
}

/// The position of a claim among all claims to its name.
enum Position {
    /// The key does not exist: the session has expired, or the key was deleted.
    Lost,
    /// The claim is the oldest. Contains the mod revision of its key.
    First(i64),
    /// Another claim is older. Contains the next older one.
    Behind(KeyValue),
}

impl<C: ClaimClient> Claim<C> {
    /// Creates the key unless the session has already claimed the name. `value` is the value of the key. `None` keeps
    /// the value of an existing key.
    pub async fn new(client: &C, name: &[u8], value: Option<Bytes>, lease: i64) -> Result<Claim<C>, Status> {
        let (sender, receiver) = oneshot::channel();
        let client = client.clone();
        let prefix = prefix(name);

        // Run the transactions in a separate task. A call that is canceled during a transaction would not know whether
        // it has to withdraw the claim.
        client.clone().spawn(async move {
            let claim = Claim::create(client, prefix, value, lease, || sender.is_closed()).await;
            drop(sender.send(claim));
        });
        receiver.await.map_err(|_| grpc_status::STOPPED)?
    }

    async fn create(
        client: C,
        prefix: Bytes,
        value: Option<Bytes>,
        lease: i64,
        is_canceled: impl Fn() -> bool,
    ) -> Result<Claim<C>, Status> {
        let key: Bytes = [&prefix[..], format!("{lease:x}").as_bytes()].concat().into();
        let initial_value = value.clone().unwrap_or_default();
        let put = pb::PutRequest { key: key.clone(), value: initial_value, lease, ..Default::default() };
        let get = pb::RangeRequest { key: key.clone(), ..Default::default() };
        let count = pb::RangeRequest {
            key: prefix.clone(),
            range_end: prefix_end(&prefix),
            count_only: true,
            ..Default::default()
        };
        let request = pb::TxnRequest {
            compare: vec![created_at(&key, 0)],
            success: vec![op(Op::RequestPut(put)), op(Op::RequestRange(count.clone()))],
            failure: vec![op(Op::RequestRange(get)), op(Op::RequestRange(count))],
        };

        loop {
            let response = client.txn(request.clone()).await?;
            let txn_revision = response.header.map_or(0, |h| h.revision);
            let mut ranges = response.responses.into_iter().filter_map(range_of);
            let claims = ranges.next_back().map_or(0, |range| range.count);

            let mut claim = Claim {
                client: client.clone(),
                prefix: prefix.clone(),
                key: key.clone(),
                revision: txn_revision,
                header: response.header,
                lease,
                written: txn_revision,
                // All other claims are older than a new one.
                granted: claims == 1,
            };

            let Some(existing) = ranges.next().and_then(|range| range.kvs.into_iter().next()) else {
                return Ok(claim);
            };

            claim.revision = existing.create_revision;
            claim.written = 0;
            claim.granted = false;
            let changed = value.clone().filter(|value| *value != existing.value);
            if claim.take_over(changed, &is_canceled).await? {
                return Ok(claim);
            }
        }
    }

    /// Makes this call responsible for the key, which another call of the session has created. If the claim is the
    /// oldest, it is granted immediately, because it may already be granted to another call. Returns false if the key
    /// was deleted.
    async fn take_over(
        &mut self,
        value: Option<Bytes>,
        is_canceled: impl Fn() -> bool,
    ) -> Result<bool, Status> {
        loop {
            let (position, _) = self.position().await?;
            // The read may have waited for long. Meanwhile the client may have released the name.
            if is_canceled() {
                return Err(grpc_status::CANCELED);
            }

            match position {
                Position::Lost => return Ok(false),
                Position::First(_) if value.is_none() && !self.had_to_wait().await? => {
                    // No call will withdraw the claim.
                    self.granted = true;
                    return Ok(true);
                }
                Position::First(_) => return self.write(value, None).await,
                // If the older claim has ended in the meantime, this claim may be granted to another call.
                Position::Behind(ahead) => {
                    if self.write(value.clone(), Some(ahead)).await? {
                        return Ok(true);
                    }
                }
            }
        }
    }

    /// Returns whether older claims existed when the key was created. In this case, a call that is still waiting may
    /// withdraw the claim.
    async fn had_to_wait(&self) -> Result<bool, Status> {
        let query = RangeQuery { revision: self.revision, ..oldest(&self.prefix) };
        let key = self.key.clone();
        let read = move |kv: &KvReader| match kv.range(&query) {
            Ok(found) => Ok(first_record(found.kvs)?.is_none_or(|record| record.key != key)),
            Err(mvcc::Error::Compacted) => Ok(true),
            Err(error) => Err(error.into_status()),
        };
        self.client.read(&self.prefix, read).await
    }

    /// Writes the key so that this call becomes responsible for it. `ahead` is an older claim. If there is none, the
    /// claim is granted. Returns false, without writing, if one of the two keys no longer exists.
    async fn write(&mut self, value: Option<Bytes>, ahead: Option<KeyValue>) -> Result<bool, Status> {
        let put = pb::PutRequest {
            key: self.key.clone(),
            ignore_value: value.is_none(),
            value: value.unwrap_or_default(),
            lease: self.lease,
            ..Default::default()
        };
        let is_first = ahead.is_none();
        let mut request = only_if(created_at(&self.key, self.revision), Op::RequestPut(put));
        request.compare.extend(ahead.map(|ahead| created_at(&ahead.key, ahead.create_revision)));

        let response = self.client.txn(request).await?;
        if response.succeeded {
            self.written = response.header.map_or(0, |h| h.revision);
            self.granted = is_first;
        }
        Ok(response.succeeded)
    }

    /// Returns the current position of the claim, and the revision of the read.
    async fn position(&self) -> Result<(Position, i64), Status> {
        let prefix = self.prefix.clone();
        let key = self.key.clone();
        let created = self.revision;
        self.client.read(&self.prefix, move |kv: &KvReader| position(kv, &prefix, key, created)).await
    }

    /// Waits until the claim is the oldest. Returns the revision, or `None` if the session has expired.
    pub async fn wait_granted(&mut self) -> Result<Option<i64>, Status> {
        while !self.granted {
            let (position, revision) = self.position().await?;
            match position {
                Position::Lost => {
                    // There is nothing to withdraw.
                    self.written = 0;
                    return Ok(None);
                }
                Position::First(written) if written == self.written => {
                    self.granted = true;
                    return Ok(Some(revision));
                }
                Position::First(_) => drop(self.write(None, None).await?),
                Position::Behind(ahead) => {
                    self.client.wait_for_delete([ahead.key, self.key.clone()], revision + 1).await?;
                }
            }
        }
        Ok(Some(self.written.max(self.header.map_or(0, |h| h.revision))))
    }
}

/// Returns the position of the claim with this key and create revision, and the revision of the read.
fn position(kv: &KvReader, prefix: &Bytes, key: Bytes, created: i64) -> Result<(Position, i64), Status> {
    let ahead =
        RangeQuery { sort_order: SortOrder::Descend, max_create_revision: created - 1, ..oldest(prefix) };
    let own = RangeQuery::key(key);

    let (ahead, own) = loop {
        let view = kv.view(0).or_status()?;
        match (view.range(&ahead), view.range(&own)) {
            // The view was compacted during the read.
            (Err(mvcc::Error::Compacted), _) | (_, Err(mvcc::Error::Compacted)) => {}
            (ahead, own) => break (first_record(ahead.or_status()?.kvs)?, own.or_status()?),
        }
    };

    let position = match (first_record(own.kvs)?, ahead) {
        (Some(own), None) if own.create_revision == created => Position::First(own.mod_revision),
        (Some(own), Some(ahead)) if own.create_revision == created => Position::Behind(ahead),
        _ => Position::Lost,
    };
    Ok((position, own.revision))
}

impl<C: ClaimClient> Drop for Claim<C> {
    fn drop(&mut self) {
        if self.granted || self.written == 0 {
            return;
        }

        let unchanged = pb::Compare {
            target: CompareTarget::Mod.into(),
            target_union: Some(TargetUnion::ModRevision(self.written)),
            ..created_at(&self.key, 0)
        };
        let delete = pb::DeleteRangeRequest { key: self.key.clone(), ..Default::default() };
        let client = self.client.clone();
        let request = only_if(unchanged, Op::RequestDeleteRange(delete));
        // If the transaction fails, the key is deleted when the lease expires.
        self.client.spawn(async move { client.clean_up(request).await });
    }
}

/// Returns the prefix `<name>/`.
pub fn prefix(name: &[u8]) -> Bytes {
    [name, b"/"].concat().into()
}

/// Returns the end of the range of all keys with a [`prefix`]. The character after `/` is `0`.
pub fn prefix_end(prefix: &[u8]) -> Bytes {
    [prefix.strip_suffix(b"/").unwrap_or(prefix), b"0"].concat().into()
}

/// Returns the response of a range operation, or `None` for other operations.
fn range_of(response: pb::ResponseOp) -> Option<pb::RangeResponse> {
    match response.response? {
        pb::response_op::Response::ResponseRange(range) => Some(range),
        _ => None,
    }
}

/// Returns the query for the oldest key with this prefix.
pub fn oldest(prefix: &Bytes) -> RangeQuery {
    RangeQuery {
        limit: 1,
        sort_order: SortOrder::Ascend,
        sort_target: SortTarget::Create,
        ..RangeQuery::range(prefix.clone(), prefix_end(prefix))
    }
}

/// Decodes the first record.
pub fn first_record(records: Vec<Bytes>) -> Result<Option<KeyValue>, Status> {
    let record = records.into_iter().next().map(KeyValue::decode).transpose();
    record.map_err(|e| Status::unknown(e.to_string()))
}

/// Returns the condition that the key has this create revision.
pub fn created_at(key: &Bytes, revision: i64) -> pb::Compare {
    pb::Compare {
        result: pb::compare::CompareResult::Equal.into(),
        target: CompareTarget::Create.into(),
        key: key.clone(),
        range_end: Bytes::new(),
        target_union: Some(TargetUnion::CreateRevision(revision)),
    }
}

/// Returns a transaction with one condition and one operation.
pub fn only_if(condition: pb::Compare, then: Op) -> pb::TxnRequest {
    pb::TxnRequest { compare: vec![condition], success: vec![op(then)], failure: Vec::new() }
}

fn op(request: Op) -> pb::RequestOp {
    pb::RequestOp { request: Some(request) }
}

#[cfg(test)]
mod tests;
