//! The limits of a member that refuse a request. [`grpc::refusals`] has those of connections.

grpc::limits! {
    ACTIVE_REQUESTS = "active-requests" "too many requests wait for the cluster; 'etcdctl top' names their clients, and 'etcdctl diagnostic' what slows the cluster";
    UNAPPLIED_ENTRIES = "unapplied-entries" "writes are committed faster than this member applies them; check its disk and CPU with 'etcdctl diagnostic'";
    QUEUED_WRITES = "queued-writes" "too many writes wait, or they have waited for the request timeout; 'etcdctl top' names their clients. More memory permits a longer queue";
    REQUEST_SIZE = "request-size" "a request is too large; split it, or raise --max-request-bytes on all members. Over a WebSocket, send it in messages of at most 64 KiB";
    UPLOADS = "uploads" "too many large requests wait for memory; send fewer at a time, or raise the memory limit";
    TXN_OPERATIONS = "txn-operations" "a txn has too many operations, ranges or levels; split it, or raise --max-txn-ops";
    RESPONSE_SIZE = "response-size" "the response to a txn, a delete or a watch does not fit into the memory; use smaller ranges, or raise the memory limit";
    DELETE_SIZE = "delete-size" "the tombstones of a delete do not fit into the volumes; delete a part of the keys, compact, and repeat, or grow the volumes";
    SLOW_READER = "slow-reader" "a list or a snapshot was aborted, because the client read it so slowly that the database would have grown; list in pages, or save snapshots closer to the member";
    SNAPSHOTS = "snapshots" "too many clients save a snapshot at the same time; spread them out";
    WAITING_JSON = "waiting-json" "too many JSON requests wait; send fewer at a time, or raise --max-concurrent-streams";
}
