//! The large memory budgets, which shrink with the memory limit of the member.

use settings::Config;

const MIB: u64 = 1 << 20;
/// Limit from which the budgets have their full size. Together they are about half of it; the other half is for the key
/// index, the log and the page cache.
const FULL_LIMIT_BYTES: u64 = 8 << 30;
/// A budget for requests or responses keeps room for this much, and for four requests of the maximum size.
const FLOOR_BYTES: u64 = 26 * MIB;

/// Sizes of budgets in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Budgets {
    /// Incomplete requests and unread responses of all client connections.
    pub client_connections: usize,
    /// The same for the connections of peers.
    pub peer_connections: usize,
    /// Large requests that are proposed but not yet applied.
    pub proposals: usize,
    /// Committed entries that a follower has not applied yet.
    pub backlog: usize,
    /// Complete JSON requests that wait for their conversion or their turn.
    pub gateway: usize,
    /// The outboxes of all watch streams.
    pub outboxes: usize,
    /// The records in the response of one txn or delete. Only one of this size is built at a time.
    pub txn_response: usize,
    /// Keys and values from which the write buffer is committed before the batch interval has passed.
    pub write_buffer: usize,
    /// Applied entries that stay in memory. A follower gets older ones from the files of the log.
    pub log: Option<usize>,
}

impl Budgets {
    /// Returns how many writes may wait for a leader, and how many committed ones to be applied.
    pub fn entries(&self) -> usize {
        /// A typical write of Kubernetes.
        const ENTRY_BYTES: usize = 2048;
        self.backlog / ENTRY_BYTES
    }

    /// Returns the budgets for the settings after [`super::resolve`].
    pub fn new(config: &Config) -> Budgets {
        let limit = u64::try_from(config.memory_limit_bytes).ok().filter(|bytes| *bytes > 0);
        let floor = config.max_request_bytes.saturating_mul(4).saturating_add(FLOOR_BYTES);
        let to_usize = |bytes: u64| usize::try_from(bytes).unwrap_or(usize::MAX);
        let shrink = |full_mib: u64, floor: u64| {
            let share = limit.unwrap_or(u64::MAX).min(FULL_LIMIT_BYTES) * full_mib / (FULL_LIMIT_BYTES / MIB);
            to_usize(share.max(floor).min(full_mib * MIB))
        };

        // An operator who asks for more entries gets them.
        let is_raised = config.snapshot_catchup_entries > Config::default().snapshot_catchup_entries;
        let log_max = (!is_raised).then_some(64 * MIB);

        Budgets {
            client_connections: shrink(512, floor),
            // Other members may have more memory, and then send more at a time.
            peer_connections: shrink(512, floor.saturating_mul(2)),
            proposals: shrink(1024, floor),
            backlog: shrink(256, 16 * MIB),
            gateway: shrink(256, floor),
            outboxes: shrink(1024, floor),
            txn_response: shrink(1536, floor),
            write_buffer: shrink(32, 4 * MIB),
            log: log_max.into_iter().chain(limit.map(|bytes| (bytes / 8).max(8 * MIB))).min().map(to_usize),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn in_mib(memory_limit_bytes: i64, max_request_bytes: u64) -> ([usize; 7], usize) {
        let b = Budgets::new(&Config { memory_limit_bytes, max_request_bytes, ..Config::default() });
        let (clients, peers) = (b.client_connections, b.peer_connections);
        let fixed = [clients, peers, b.proposals, b.gateway, b.outboxes, b.txn_response, b.write_buffer];
        (fixed.map(|bytes| bytes >> 20), b.log.expect("a bound") >> 20)
    }

    #[test]
    fn budgets_shrink_in_proportion_to_the_limit_down_to_a_floor() {
        let (full, request) = ([512, 512, 1024, 256, 1024, 1536, 32], Config::default().max_request_bytes);
        assert_eq!(in_mib(-1, request), (full, 64));
        assert_eq!(in_mib(64 << 30, request), (full, 64));
        assert_eq!(in_mib(i64::MAX, u64::MAX).0, full);
        assert_eq!(in_mib(2 << 30, request), ([128, 128, 256, 64, 256, 384, 8], 64));
        assert_eq!(in_mib(256 << 20, request).1, 32);
        assert_eq!(in_mib(1, request), ([32, 64, 32, 32, 32, 32, 4], 8));
    }

    #[test]
    fn large_requests_still_fit() {
        assert_eq!(in_mib(256 << 20, 100 << 20).0, [426, 512, 426, 256, 426, 426, 4]);
    }
}
