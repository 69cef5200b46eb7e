//! What the API servers of a Kubernetes cluster store and send, by its number of nodes.
//!
//! Kubelets fix the rates of renewals and of node states. The others are assumed, because nobody publishes them.
use std::time::Duration;

use crate::kubernetes::Release;

/// A pod is marked, deleted, created under a new name, bound, and gets three states.
pub const POD_WRITES: usize = 7;
pub const EVENTS_PER_LEASE: usize = 1000;

/// A kind of request, and of object.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    Renewal,
    Node,
    Pod,
    Event,
    /// A get of a node.
    Get,
}

impl Kind {
    pub const ALL: [Kind; 5] = [Kind::Renewal, Kind::Node, Kind::Pod, Kind::Event, Kind::Get];
    pub const WATCHED: [Kind; 3] = [Kind::Renewal, Kind::Node, Kind::Pod];
}

pub struct Model {
    pub prefix: String,
    pub nodes: usize,
    /// Size of pods, nodes and events.
    pub size_percent: usize,
    /// Share of the pods, nodes and events that exists at the start.
    pub stock_percent: usize,
    pub event_ttl: Duration,
    pub release: Release,
}

impl Model {
    /// Returns the number of pods that are replaced in a second.
    pub fn churn(&self) -> f64 {
        500.0 * (self.nodes as f64 / 1e5).sqrt()
    }

    pub fn per_second(&self, kind: Kind) -> f64 {
        match kind {
            Kind::Renewal => self.nodes as f64 / 10.0,
            Kind::Node => self.nodes as f64 / 300.0,
            Kind::Pod => POD_WRITES as f64 * self.churn(),
            Kind::Event => 5.0 * self.churn(),
            Kind::Get => 2.0 * self.churn(),
        }
    }

    /// Returns the number of objects at the start, at least 1.
    pub fn stock(&self, kind: Kind) -> usize {
        let all = match kind {
            Kind::Renewal => return self.nodes,
            Kind::Node | Kind::Get => self.nodes as f64,
            // 150,000 pods at 5,000 nodes, and 900,000 at 100,000.
            Kind::Pod => 150e3 * (self.nodes as f64 / 5e3).powf(0.6),
            Kind::Event => self.per_second(kind) * self.event_ttl.as_secs_f64(),
        };
        (all as usize * self.stock_percent / 100).max(1)
    }

    /// Returns the size of the `nth` value, within a quarter of the usual one.
    pub fn value_bytes(&self, kind: Kind, nth: usize) -> usize {
        let usual = match kind {
            Kind::Renewal => 500,
            Kind::Node | Kind::Get => 80 * self.size_percent,
            Kind::Pod => 60 * self.size_percent,
            Kind::Event => 7 * self.size_percent,
        };
        usual * (75 + nth % 51) / 100
    }

    pub fn prefix_of(&self, kind: Kind) -> String {
        let resource = match kind {
            Kind::Renewal => "leases/kube-node-lease",
            Kind::Node | Kind::Get => "minions",
            Kind::Pod => "pods",
            Kind::Event => "events",
        };
        format!("{}{resource}/", self.prefix)
    }

    /// Returns a key. Pods and events are scattered over namespaces and names, as generated names are.
    pub fn key(&self, kind: Kind, number: usize, generation: usize) -> String {
        let prefix = self.prefix_of(kind);
        if !matches!(kind, Kind::Pod | Kind::Event) {
            return format!("{prefix}node-{number:07}.example.internal");
        }
        let name = fastrand::Rng::with_seed((generation as u64) << 32 | number as u64).u32(..);
        format!("{prefix}team-{:03}/worker-{name:08x}-{number:07}-{generation}", number % 200)
    }
}

/// Returns the number from which [`Model::key`] has made a key of a watched kind.
pub fn number_of(kind: Kind, key: &[u8]) -> Option<usize> {
    let mut parts = str::from_utf8(key).ok()?.rsplit('-');
    let digits = if kind == Kind::Pod { parts.nth(1)? } else { parts.next()?.split_once('.')?.0 };
    digits.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn number_is_found_in_the_keys_of_all_watched_kinds() {
        let model = Model {
            prefix: "/a-1.b/".into(),
            nodes: 1,
            size_percent: 100,
            stock_percent: 5,
            event_ttl: Duration::ZERO,
            release: Release::Current,
        };
        for kind in Kind::WATCHED {
            assert_eq!(number_of(kind, model.key(kind, 4711, 3).as_bytes()), Some(4711));
        }
    }
}
