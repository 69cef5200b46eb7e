//! Requests and responses as text for the log, in the notation of etcd's lines. Values and passwords never appear.

use prost::Message as _;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::compare::TargetUnion;
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::response_op::Response;

/// Longer keys are cut.
const KEY_BYTES_MAX: usize = 512;
/// A list of operations ends once its text has this length.
const LIST_BYTES_MAX: usize = 2048;
/// Levels of nested txns that are shown.
const TXN_DEPTH_MAX: u32 = 2;

/// A message that can be logged.
pub trait Summary {
    /// Returns kinds, keys, counts and sizes.
    fn summary(&self) -> String;

    /// Returns the field `request count` of the line `request stats`.
    fn operation_count(&self) -> u64 {
        0
    }
}

/// The fields of a message, without those that have their default value.
#[derive(Default)]
struct Fields(Vec<String>);

impl Fields {
    fn of_range(key: &[u8], end: &[u8]) -> Fields {
        let given = [("key", key), ("range_end", end)].into_iter().filter(|(_, key)| !key.is_empty());
        let field = |(name, key): (&str, &[u8])| match key.split_at_checked(KEY_BYTES_MAX) {
            Some((start, [_, ..])) => format!("{name}:{}...", golang::quote(start)),
            _ => format!("{name}:{}", golang::quote(key)),
        };
        Fields(given.map(field).collect())
    }

    fn with<T: Default + PartialEq + std::fmt::Display>(mut self, name: &str, value: T) -> Fields {
        if value != T::default() {
            self.0.push(format!("{name}:{value}"));
        }
        self
    }

    fn text(self) -> String {
        self.0.join(" ")
    }
}

fn list<T>(items: &[T], summary: impl Fn(&T) -> String) -> String {
    let mut text = String::new();
    for (at, item) in items.iter().enumerate() {
        if text.len() >= LIST_BYTES_MAX {
            return format!("{text}and {} more", items.len() - at);
        }
        text += &summary(item);
        text.push(' ');
    }
    text.trim_end().to_owned()
}

impl Summary for pb::RangeRequest {
    fn summary(&self) -> String {
        Fields::of_range(&self.key, &self.range_end)
            .with("limit", self.limit)
            .with("revision", self.revision)
            .with("sort_order", if self.sort_order == 0 { "" } else { self.sort_order().as_str_name() })
            .with("sort_target", if self.sort_target == 0 { "" } else { self.sort_target().as_str_name() })
            .with("serializable", self.serializable)
            .with("keys_only", self.keys_only)
            .with("count_only", self.count_only)
            .with("min_mod_revision", self.min_mod_revision)
            .with("max_mod_revision", self.max_mod_revision)
            .with("min_create_revision", self.min_create_revision)
            .with("max_create_revision", self.max_create_revision)
            .text()
    }
}

impl Summary for pb::PutRequest {
    fn summary(&self) -> String {
        let fields = Fields::of_range(&self.key, &[]).with("value_size", self.value.len());
        fields.with("lease", self.lease).with("prev_kv", self.prev_kv).text()
    }

    fn operation_count(&self) -> u64 {
        1
    }
}

impl Summary for pb::DeleteRangeRequest {
    fn summary(&self) -> String {
        Fields::of_range(&self.key, &self.range_end).with("prev_kv", self.prev_kv).text()
    }
}

impl Summary for pb::Compare {
    fn summary(&self) -> String {
        let operand = match &self.target_union {
            Some(TargetUnion::Version(version)) => format!(" version:{version}"),
            Some(TargetUnion::CreateRevision(revision)) => format!(" create_revision:{revision}"),
            Some(TargetUnion::ModRevision(revision)) => format!(" mod_revision:{revision}"),
            Some(TargetUnion::Value(value)) => format!(" value_size:{}", value.len()),
            Some(TargetUnion::Lease(id)) => format!(" lease:{id}"),
            None => String::new(),
        };
        let keys = Fields::of_range(&self.key, &self.range_end).text();
        format!("target:{} {keys}{operand}", self.target().as_str_name())
    }
}

/// Shows `depth` levels of nested txns.
fn txn_summary(txn: &pb::TxnRequest, depth: u32) -> String {
    let operation = |operation: &pb::RequestOp| match &operation.request {
        Some(Request::RequestRange(range)) => format!("request_range:<{}>", range.summary()),
        Some(Request::RequestPut(put)) => format!("request_put:<{}>", put.summary()),
        Some(Request::RequestDeleteRange(delete)) => format!("request_delete_range:<{}>", delete.summary()),
        Some(Request::RequestTxn(txn)) if depth > 0 => {
            format!("request_txn:<{}>", txn_summary(txn, depth - 1))
        }
        Some(Request::RequestTxn(_)) => "request_txn:<...>".to_owned(),
        None => String::new(),
    };
    let compares = list(&txn.compare, Summary::summary);
    format!(
        "compare:<{compares}> success:<{}> failure:<{}>",
        list(&txn.success, operation),
        list(&txn.failure, operation)
    )
}

impl Summary for pb::TxnRequest {
    fn summary(&self) -> String {
        txn_summary(self, TXN_DEPTH_MAX)
    }

    fn operation_count(&self) -> u64 {
        self.success.len().max(self.failure.len()) as u64
    }
}

/// Requests about users and members give an empty text, because some contain secrets.
impl Summary for pb::InternalRaftRequest {
    fn summary(&self) -> String {
        match self {
            Self { put: Some(put), .. } => format!("put:<{}>", put.summary()),
            Self { delete_range: Some(delete), .. } => format!("delete_range:<{}>", delete.summary()),
            Self { txn: Some(txn), .. } => format!("txn:<{}>", txn.summary()),
            Self { compaction: Some(compaction), .. } => {
                format!("compaction:<revision:{}>", compaction.revision)
            }
            Self { lease_grant: Some(grant), .. } => {
                format!("lease_grant:<ttl:{}-second id:{:016x}>", grant.ttl, grant.id)
            }
            Self { lease_revoke: Some(revoke), .. } => format!("lease_revoke:<id:{:016x}>", revoke.id),
            _ => String::new(),
        }
    }
}

impl Summary for pb::DeleteRangeResponse {
    fn summary(&self) -> String {
        format!("deleted:{} size:{}", self.deleted, self.encoded_len())
    }
}

impl Summary for pb::TxnResponse {
    fn summary(&self) -> String {
        let operation = |operation: &pb::ResponseOp| match &operation.response {
            Some(Response::ResponseRange(range)) => format!("range_response_count:{}", range.kvs.len()),
            Some(Response::ResponseDeleteRange(delete)) => format!("deleted:{}", delete.deleted),
            Some(Response::ResponsePut(_)) => "put".to_owned(),
            Some(Response::ResponseTxn(_)) | None => "txn".to_owned(),
        };
        format!("responses:<{}> size:{}", list(&self.responses, operation), self.encoded_len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn txn_shows_keys_and_sizes_but_no_values() {
        let put = pb::PutRequest { key: "a\n".into(), value: "secret".into(), ..Default::default() };
        let put = pb::RequestOp { request: Some(Request::RequestPut(put)) };
        let target_union = Some(TargetUnion::Value("secret".into()));
        let compare = vec![pb::Compare { key: "b".into(), target: 3, target_union, ..Default::default() }];
        let mut txn = pb::TxnRequest { compare, success: vec![put.clone()], failure: Vec::new() };
        assert_eq!(
            txn.summary(),
            r#"compare:<target:VALUE key:"b" value_size:6> success:<request_put:<key:"a\n" value_size:6>> failure:<>"#
        );
        txn.failure = vec![put; 10_000];
        assert!(txn.summary().ends_with("and 9944 more>"), "{}", txn.summary());
    }
}
