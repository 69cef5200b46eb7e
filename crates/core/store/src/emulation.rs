//! Which release of Go etcd decides the checks of a txn (docs/switching.md#stricter-permissions).
//!
//! Older releases execute txns that newer ones refuse, and the log does not record which release has written an entry.
//! The operator therefore chooses the release. The database keeps each choice with the index of its first entry, so
//! that every replay gives the original results.

use std::fmt;
use std::sync::Arc;

use backend::schema::meta;
use backend::{Backend, Bucket};
use golang::{Release, TxnChecks};

use crate::record::damaged;
use crate::{Error, Store, Version};

/// The choices of a member, each with the index of its first entry, oldest first. `None` stands for all checks, which
/// also apply before the first choice.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Emulation(Vec<(u64, Option<Release>)>);

impl Emulation {
    /// The header of `/version` from which a new member takes the choices for the old entries of the log.
    pub const HEADER: &str = "balsa-emulation";

    /// Parses the displayed form, such as `0=3.5.16 812=`.
    #[must_use]
    pub fn parse(text: &[u8]) -> Option<Emulation> {
        let choice = |word: &str| {
            let (first, release) = word.split_once('=')?;
            let release = if release.is_empty() { None } else { Some(Release::parse(release)?) };
            Some((first.parse().ok()?, release))
        };
        std::str::from_utf8(text).ok()?.split_whitespace().map(choice).collect::<Option<_>>().map(Emulation)
    }

    pub(crate) fn load(backend: &Backend) -> Result<Emulation, Error> {
        let text = backend.get(Bucket::Meta, meta::EMULATION)?.unwrap_or_default();
        Emulation::parse(&text)
            .ok_or_else(|| damaged(Bucket::Meta, meta::EMULATION, "not a list of releases"))
    }

    /// Returns the release with older checks that applies to new entries.
    #[must_use]
    pub fn latest(&self) -> Option<Release> {
        self.at(u64::MAX)
    }

    pub(crate) fn checks_at(&self, index: u64) -> TxnChecks {
        self.at(index).map_or(TxnChecks::All, Release::txn_checks)
    }

    fn at(&self, index: u64) -> Option<Release> {
        self.0.iter().rfind(|(first, _)| *first <= index)?.1
    }
}

impl fmt::Display for Emulation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let words = self.0.iter().map(|(first, release)| match release {
            Some(release) => format!("{first}={release}"),
            None => format!("{first}="),
        });
        f.write_str(&Vec::from_iter(words).join(" "))
    }
}

impl Store {
    /// Returns the stored choices.
    #[must_use]
    pub fn emulation(&self) -> &Emulation {
        &self.emulation
    }

    /// Replaces the stored choices.
    pub fn set_emulation(&mut self, emulation: Emulation) {
        if emulation == *self.emulation {
            return;
        }
        match &emulation.0[..] {
            [] => self.backend.delete(Bucket::Meta, meta::EMULATION),
            _ => self.put_meta(meta::EMULATION, emulation.to_string().into()),
        }
        self.emulation = Arc::new(emulation);
        self.shared.emulation.store(self.emulation.clone());
    }

    /// Returns the release with older checks that the options ask for, or else the stored one.
    #[must_use]
    pub fn chosen_release(&self) -> Option<Release> {
        let release = self.options.emulated_release.or(self.emulation.latest());
        release.filter(|release| {
            release.txn_checks() < TxnChecks::All && !self.is_below_cluster_version(*release)
        })
    }

    /// Applies [`Store::chosen_release`] from the entry `first` on. Returns whether the stored choices have changed.
    pub fn emulate_from(&mut self, first: u64) -> bool {
        self.choose(first, self.chosen_release())
    }

    /// Returns the choices that outlast a snapshot of the leader. A new member without a choice follows the leader.
    #[must_use]
    pub fn own_emulation(&self) -> Option<Emulation> {
        let has_own = self.position.index > 0 || self.options.emulated_release.is_some();
        has_own.then(|| self.emulation().clone())
    }

    /// Gives a received database the [`Store::own_emulation`] of the one that it replaces.
    pub fn inherit_emulation(&mut self, own: Option<Emulation>) {
        if let Some(own) = own {
            self.set_emulation(own);
        }
        self.end_outgrown_emulation(self.position.index + 1);
    }

    /// Ends the older checks at the entry `first`, if the cluster version no longer admits their release.
    pub(crate) fn end_outgrown_emulation(&mut self, first: u64) {
        if self.emulation.at(first).is_some_and(|release| self.is_below_cluster_version(release)) {
            self.choose(first, None);
        }
    }

    fn is_below_cluster_version(&self, release: Release) -> bool {
        self.members.cluster_version > Some(Version::new(3, release.minor))
    }

    fn choose(&mut self, first: u64, release: Option<Release>) -> bool {
        let mut emulation = self.emulation().clone();
        // There are later choices if a restore has begun a new log.
        emulation.0.retain(|(index, _)| *index < first);
        if emulation.latest() != release {
            emulation.0.push((first, release));
        }

        let is_change = emulation != *self.emulation;
        self.set_emulation(emulation);
        is_change
    }
}
