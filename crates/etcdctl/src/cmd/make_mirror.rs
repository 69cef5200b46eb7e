//! `etcdctl make-mirror`: copies keys to another cluster and follows their changes.
use std::cell::Cell;
use std::cmp::Ordering;
use std::collections::VecDeque;
use std::convert::Infallible;
use std::mem::take;
use std::time::Duration;

use bytes::Bytes;
use client::{Client, Error, ErrorKind, Watcher, range};
use prost::Message;
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::{
    DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, StatusRequest, TxnRequest, WatchCreateRequest,
};
use proto::mvccpb::KeyValue;
use proto::mvccpb::event::EventType;

use crate::call::{Call, connect};
use crate::command::{Command, DEFAULTS};
use crate::failure::{Failure, code};
use crate::flag::{Flags, Kind, flag};
use crate::global::{self, Global};
use crate::{help, log};

pub static COMMAND: Command = Command {
    usage: "make-mirror [options] <destination>",
    group: help::UTILITY,
    about: "Copy keys to another cluster, and keep the copy up to date",
    details: "Copy keys to the cluster at the endpoint <destination>, and keep the copy up to date until interrupted.\n\n\
              The number of changes is printed every 30 s. If the source compacts its history before all changes are\n\
              copied, the command fails. With --resync it compares all keys instead, and continues.",
    flags: &[
        flag("dest-cacert", Kind::Text, "", "CA bundle to check the destination's certificates with"),
        flag("dest-cert", Kind::Text, "", "client certificate file for the destination"),
        flag("dest-insecure-transport", Kind::Bool, "true", "no TLS unless certificates are given"),
        flag("dest-key", Kind::Text, "", "client key file for the destination"),
        flag("dest-password", Kind::Text, "", "password of --dest-user, if that only contains the name"),
        flag("dest-prefix", Kind::Text, "", "replaces --prefix in the copied keys"),
        flag("dest-user", Kind::Text, "", "name or name:password (prompts for a missing password)"),
        flag("max-txn-ops", Kind::Uint, "128", "maximum number of changes in a transaction"),
        flag("no-dest-prefix", Kind::Bool, "false", "remove --prefix from the copied keys"),
        flag("prefix", Kind::Text, "", "copy only keys that begin with this"),
        flag(
            "resync",
            Kind::Bool,
            "false",
            "at the start and after a compaction, also DELETE keys at the destination that the source lacks",
        ),
        flag("rev", Kind::Int, "0", "copy only changes from this revision on"),
    ],
    run: Some(|call| Box::pin(make_mirror(call))),
    ..DEFAULTS
};

const REPORT_INTERVAL: Duration = Duration::from_secs(30);
/// Interval of progress requests. Without them, an interrupted watch on keys that do not change would resume at an old
/// revision, which may be compacted.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);
/// Number of keys in a page of the full copy.
const PAGE_KEYS: i64 = 1000;
/// Maximum size of a transaction of the full copy. etcd accepts requests of up to 1.5 MiB.
const COPY_TXN_BYTES_MAX: usize = 256 << 10;
const COMPACTED: &str = "etcdserver: mvcc: required revision has been compacted";

async fn make_mirror(mut call: Call) -> Result<(), Failure> {
    if call.args.len() != 1 {
        return Err(Failure::args("make-mirror takes one destination argument"));
    }
    // Scripts give the password of the destination before that of the source.

    let user = global::user(&call.flags, "dest-", "Destination Password: ")?;
    let global = Global::resolve(&mut call.flags, "etcd-client").await?;
    let destination = connect(global.destination(&call.flags, call.text(0)?, user)).await?;
    let source = connect(global.options).await?;
    let mirror = Mirror::new(source.with_timeout(None), destination.with_timeout(None), &call.flags)?;
    tokio::select! {
        stopped = mirror.run(call.flags.int("rev")) => stopped.map(|never| match never {}),
        never = mirror.report() => match never {},
    }
}

struct Mirror {
    source: Client,
    destination: Client,
    /// Prefix of the keys to copy.
    prefix: Bytes,
    /// Replaces `prefix` at the destination.
    new_prefix: Bytes,
    txn_ops_max: usize,
    resync: bool,
    /// Number of copied changes.
    total: Cell<usize>,
    /// All changes up to this revision are copied. 0 if not all keys are copied yet.
    revision: Cell<i64>,
}

/// Why mirroring stops.
enum Stop {
    /// The source no longer has the changes that were not copied.
    Compacted,
    Failed(Failure),
}

impl From<Error> for Stop {
    fn from(error: Error) -> Stop {
        if error.kind() == ErrorKind::Compacted { Stop::Compacted } else { Stop::Failed(error.into()) }
    }
}

impl Mirror {
    fn new(source: Client, destination: Client, flags: &Flags) -> Result<Mirror, Failure> {
        let text = |name| Bytes::from(flags.text(name).to_owned());
        let new_prefix = match (flags.is_on("no-dest-prefix"), text("dest-prefix")) {
            (true, prefix) if !prefix.is_empty() => {
                let text =
                    "`--dest-prefix` and `--no-dest-prefix` cannot be set at the same time, choose one";
                return Err(Failure::args(text));
            }
            (false, prefix) if prefix.is_empty() => text("prefix"),
            (_, prefix) => prefix,
        };
        Ok(Mirror {
            source,
            destination,
            prefix: text("prefix"),
            new_prefix,
            txn_ops_max: usize::try_from(flags.uint("max-txn-ops")).unwrap_or(usize::MAX).max(1),
            resync: flags.is_on("resync"),
            total: Cell::new(0),
            revision: Cell::new(0),
        })
    }

    /// Prints the number of copied changes from time to time.
    async fn report(&self) -> Infallible {
        loop {
            tokio::time::sleep(REPORT_INTERVAL).await;
            println!("{}", self.total.get());
        }
    }

    /// Copies changes from the revision `first` on, or all keys and then their changes if `first` is below 2.
    async fn run(&self, first: i64) -> Result<Infallible, Failure> {
        self.revision.set(first.saturating_sub(1).max(0));
        loop {
            let Err(stop) = self.mirror().await;
            match stop {
                Stop::Compacted if self.resync => {
                    let text = "the source has compacted its history; comparing all keys";
                    log::line::<&str>("warn", None, "cmd/make_mirror.rs", text, &[]);
                    self.revision.set(0);
                }
                Stop::Compacted => {
                    eprintln!("Changes may be lost. To compare all keys instead, use --resync.");
                    return Err(crate::hints::quoting(Failure::new(code::GENERAL, COMPACTED), COMPACTED));
                }
                Stop::Failed(failure) => {
                    if self.revision.get() > 0 {
                        eprintln!("To continue from here, use --rev={}.", self.revision.get() + 1);
                    }
                    return Err(failure);
                }
            }
        }
    }

    async fn mirror(&self) -> Result<Infallible, Stop> {
        if self.revision.get() == 0 {
            self.revision.set(self.copy().await?);
        }

        let (key, range_end) = range::prefix(&self.prefix);
        let start_revision = self.revision.get() + 1;
        let watcher =
            self.source.watch(WatchCreateRequest { key, range_end, start_revision, ..Default::default() });
        let progress = watcher.progress();
        // The copy does not need the version, and the user may lack the permission to read it.
        let version = self.source.status(StatusRequest {}).await.unwrap_or_default().version;

        let request_progress = async {
            while reports_progress_correctly(&version) {
                tokio::time::sleep(PROGRESS_INTERVAL).await;
                progress.request().await;
            }
            std::future::pending().await
        };
        tokio::select! {
            stopped = self.follow(watcher) => stopped,
            never = request_progress => never,
        }
    }

    /// Copies changes as they arrive.
    async fn follow(&self, mut watcher: Watcher) -> Result<Infallible, Stop> {
        while let Some(response) = watcher.next().await? {
            if response.compact_revision != 0 {
                return Err(Stop::Compacted);
            }
            if response.canceled {
                return Err(Stop::Failed(client::Error::WatchRefused(response.cancel_reason).into()));
            }
            if response.events.is_empty() {
                // A progress notification follows all changes up to its revision.
                let revision = response.header.map_or(0, |header| header.revision);
                self.advance_to(revision);
            }

            let mut ops = Vec::new();
            let mut revision = 0;
            for event in response.events {
                let is_delete = event.r#type() == EventType::Delete;
                let kv = event.kv.unwrap_or_default();
                // Each revision becomes one transaction, so that readers never see a part of it.
                if kv.mod_revision != revision {
                    self.commit(&mut ops).await?;
                    self.advance_to(revision);
                    revision = kv.mod_revision;
                } else if ops.len() == self.txn_ops_max {
                    self.commit(&mut ops).await?;
                }
                ops.push(if is_delete { delete(self.destination_key(&kv.key)) } else { self.put(kv) });
            }
            self.commit(&mut ops).await?;
            self.advance_to(revision);
        }
        Err(Stop::Failed(Failure::new(code::GENERAL, "watch is canceled by the server")))
    }

    /// Records that all changes up to `revision` are copied.
    fn advance_to(&self, revision: i64) {
        self.revision.set(revision.max(self.revision.get()));
    }

    /// Copies all keys as of one revision, and returns this revision. With `--resync`, the destination is read too, to
    /// delete keys that the source lacks and to skip keys that are already equal.
    async fn copy(&self) -> Result<i64, Stop> {
        let (key, range_end) = range::prefix(&self.prefix);
        let latest = RangeRequest { key, range_end, count_only: true, ..RangeRequest::default() };
        let revision = self.source.range(latest).await?.header.map_or(0, |header| header.revision);
        let mut source = Pages::new(&self.source, &self.prefix, revision);
        let mut destination = Pages::new(&self.destination, &self.new_prefix, 0);
        destination.is_last = !self.resync;

        let mut ops = Vec::new();
        let mut bytes = 0;
        loop {
            source.fill().await?;
            destination.fill().await?;
            let order = match (source.page.front(), destination.page.front()) {
                (None, None) => break,
                (Some(_), None) => Ordering::Less,
                (None, Some(_)) => Ordering::Greater,
                (Some(new), Some(old)) => new.key[self.prefix.len()..].cmp(&old.key[self.new_prefix.len()..]),
            };

            let new = if order.is_le() { source.page.pop_front() } else { None };
            let old = if order.is_ge() { destination.page.pop_front() } else { None };
            // A watcher of Kubernetes that resumes after an object misses the others with the same revision.
            let is_object = new.iter().chain(&old).any(|kv| kubernetes::may_be_object(&kv.value));
            let op = match (new, old) {
                (Some(new), Some(old)) if new.value == old.value && old.lease == 0 => continue,
                (Some(new), _) => self.put(new),
                (None, Some(old)) => delete(old.key),
                (None, None) => continue,
            };

            let size = op.encoded_len();
            if is_object || ops.len() == self.txn_ops_max || bytes + size > COPY_TXN_BYTES_MAX {
                self.commit(&mut ops).await?;
                bytes = 0;
            }
            bytes += size;
            ops.push(op);
        }

        self.commit(&mut ops).await?;
        Ok(revision)
    }

    async fn commit(&self, ops: &mut Vec<RequestOp>) -> Result<(), Error> {
        if !ops.is_empty() {
            let count = ops.len();
            self.destination.txn(TxnRequest { success: take(ops), ..TxnRequest::default() }).await?;
            self.total.set(self.total.get() + count);
        }
        Ok(())
    }

    /// Returns the key at the destination.
    fn destination_key(&self, key: &[u8]) -> Bytes {
        [&self.new_prefix[..], &key[self.prefix.len()..]].concat().into()
    }

    fn put(&self, kv: KeyValue) -> RequestOp {
        let put = PutRequest { key: self.destination_key(&kv.key), value: kv.value, ..PutRequest::default() };
        RequestOp { request: Some(Request::RequestPut(put)) }
    }
}

/// Returns whether progress notifications on request follow all earlier changes. Before version 3.5.8, etcd can send
/// them too early.
fn reports_progress_correctly(version: &str) -> bool {
    version.split(['.', '-']).map_while(|number| number.parse::<u32>().ok()).ge([3, 5, 8])
}

fn delete(key: Bytes) -> RequestOp {
    let delete = DeleteRangeRequest { key, ..DeleteRangeRequest::default() };
    RequestOp { request: Some(Request::RequestDeleteRange(delete)) }
}

/// Reads the keys with a prefix in pages.
struct Pages<'a> {
    client: &'a Client,
    /// Where the next page begins.
    key: Bytes,
    range_end: Bytes,
    /// Revision to read at. If 0, each page is read at the latest revision.
    revision: i64,
    page: VecDeque<KeyValue>,
    is_last: bool,
}

impl Pages<'_> {
    fn new<'a>(client: &'a Client, prefix: &[u8], revision: i64) -> Pages<'a> {
        let (key, range_end) = range::prefix(prefix);
        Pages { client, key, range_end, revision, page: VecDeque::new(), is_last: false }
    }

    /// Reads the next page if the current one is empty. Afterwards, an empty page means the end.
    async fn fill(&mut self) -> Result<(), Error> {
        if !self.page.is_empty() || self.is_last {
            return Ok(());
        }
        let request = RangeRequest {
            key: self.key.clone(),
            range_end: self.range_end.clone(),
            limit: PAGE_KEYS,
            revision: self.revision,
            ..RangeRequest::default()
        };

        let response = self.client.range(request).await?;
        if let Some(last) = response.kvs.last() {
            self.key = [&last.key[..], b"\0"].concat().into();
        }
        self.is_last = !response.more;
        self.page = response.kvs.into();
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_is_only_requested_from_versions_that_report_it_correctly() {
        let versions = ["3.4.30", "3.5.1", "3.5.7", "3.5.8", "3.5.21", "3.6.0-rc.1", "3.7.1"];
        let expected = [false, false, false, true, true, true, true];
        assert_eq!(versions.map(reports_progress_correctly), expected);
    }
}
