//! Where the other members are, if their addresses may have changed (`--update-peer-urls`).
//!
//! Raft's safety rests on ids, which each stream checks, so any address may be tried. The danger is a copy of a cluster
//! that reaches its original. Therefore `--initial-cluster` takes the place of the stored URLs, and no member follows the
//! call of a peer that it already reaches.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use settings::Config;
use store::{Member, Members};

/// The URLs that flags name. Empty without `--update-peer-urls`.
#[derive(Default)]
pub struct Addresses {
    pub(super) is_enabled: bool,
    pub(super) has_moved: bool,
    /// The stored URLs of all members, if this one has moved.
    former: Vec<String>,
    /// From `--initial-cluster`, by name.
    listed: BTreeMap<String, Vec<String>>,
    /// From the calls of the peers, by id.
    claimed: Mutex<BTreeMap<u64, Vec<String>>>,
}

impl Addresses {
    pub fn new(config: &Config, id: u64, members: &Members) -> Addresses {
        let text = |urls: &[golang::Url]| Vec::from_iter(urls.iter().map(ToString::to_string));
        let is_own =
            |urls: &[String]| replica::bootstrap::same_urls(urls, &text(&config.advertise_peer_urls));

        let listed = replica::bootstrap::parse(&config.initial_cluster).unwrap_or_default();
        let mut listed =
            BTreeMap::from_iter(listed.into_iter().map(|(name, urls)| (name.to_owned(), text(&urls))));
        // A list with the old address of this member is outdated.
        if !config.update_peer_urls || !listed.get(&config.name).is_some_and(|urls| is_own(urls)) {
            listed.clear();
        }

        let has_moved =
            config.update_peer_urls && members.list.get(&id).is_some_and(|own| !is_own(&own.peer_urls));
        let former = if has_moved {
            members.list.values().flat_map(|member| member.peer_urls.clone()).collect()
        } else {
            Vec::new()
        };

        Addresses {
            is_enabled: config.update_peer_urls,
            has_moved,
            former,
            listed,
            claimed: Mutex::default(),
        }
    }

    /// Returns the URLs to try in turn.
    pub(super) fn of(&self, member: &Member) -> Vec<String> {
        let mut urls = self.claimed_by(member.id).unwrap_or_default();
        let is_listed = self.listed.contains_key(&member.name);
        let stored = member.peer_urls.iter().filter(|url| !is_listed && !self.former.contains(url));
        for url in stored.chain(self.listed.get(&member.name).into_iter().flatten()) {
            if !urls.contains(url) {
                urls.push(url.clone());
            }
        }
        urls
    }

    pub(super) fn claim(&self, id: u64, urls: Vec<String>) {
        self.claimed.lock().insert(id, urls);
    }

    pub(super) fn claimed_by(&self, id: u64) -> Option<Vec<String>> {
        self.claimed.lock().get(&id).cloned()
    }
}
