//! What sets a real cluster apart from a young one that root has started with flags (docs/testing.md).
//!
//! A [`Lived`] is a set of traits. `machines` provides certificates, users and mounts for them. `past` then runs the
//! members through their earlier life, in which `aging` sends the requests.

mod aging;
mod gateway;
mod machines;
mod past;

use std::collections::BTreeSet;
use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

pub use aging::PREFIX;
pub use machines::ClientFiles;
pub(crate) use machines::{Mount, install};
pub(crate) use past::play_past;

use crate::process;
use crate::reference::{Release, Version};

/// The round trip between distant members.
pub const ROUND_TRIP: Duration = Duration::from_millis(40);
/// The memory of a member with [`Trait::MemoryLimit`].
pub const MEMORY_LIMIT_BYTES: u64 = 512_000_000;
/// The user and group of members that `etcdutl init` has set up. On most systems this is `nobody`.
pub const SERVICE_USER: u32 = 65_534;

/// One way in which a cluster has lived.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
#[allow(missing_docs, reason = "TRAITS describes them")]
pub enum Trait {
    Members(usize),
    Aged,
    WrittenBy(Release),
    RestoredBy(Release),
    Kubeadm,
    Init,
    Variables,
    WalDir,
    Mounts,
    Supervised,
    Distant,
    Tls,
    MemoryLimit,
    ManyCores,
}

/// Traits that exclude each other, with their names and descriptions.
pub struct Group {
    /// The share of drawn clusters that have one of the traits.
    percent: u32,
    /// The traits.
    pub traits: &'static [(Trait, &'static str, &'static str)],
}

/// All traits.
pub const TRAITS: &[Group] = {
    use Release::{Balsa, Go};
    use Trait::*;
    &[
        Group {
            percent: 40,
            traits: &[
                (Members(1), "one", "one member instead of three"),
                (Members(5), "five", "five members instead of three"),
            ],
        },
        Group {
            percent: 75,
            traits: &[(
                Aged,
                "aged",
                "purged log, compactions, refused requests, users, leases, replaced members",
            )],
        },
        Group {
            percent: 40,
            traits: &[
                (WrittenBy(Go(5)), "written-by-3.5", "Go etcd 3.5 has written the files"),
                (WrittenBy(Go(6)), "written-by-3.6", "Go etcd 3.6 has written the files"),
                (WrittenBy(Go(7)), "written-by-3.7", "Go etcd 3.7 has written the files"),
                (WrittenBy(Balsa), "written-by-balsa", "the last release of Balsa has written the files"),
            ],
        },
        Group {
            percent: 25,
            traits: &[
                (RestoredBy(Go(4)), "restored-by-3.4", "etcdctl 3.4 has just restored all members"),
                (RestoredBy(Go(5)), "restored-by-3.5", "etcdutl 3.5 has just restored all members"),
                (RestoredBy(Go(6)), "restored-by-3.6", "etcdutl 3.6 has just restored all members"),
                (RestoredBy(Go(7)), "restored-by-3.7", "etcdutl 3.7 has just restored all members"),
            ],
        },
        Group {
            percent: 75,
            traits: &[
                (Kubeadm, "kubeadm", "kubeadm's flags and TLS; the members have joined one by one"),
                (Init, "init", "the file and certificates of `etcdutl init`, and a service user"),
                (Variables, "variables", "all settings are environment variables"),
            ],
        },
        Group { percent: 30, traits: &[(WalDir, "wal-dir", "the log has a directory of its own")] },
        Group { percent: 50, traits: &[(Mounts, "mounts", "data and log are on mount points")] },
        Group {
            percent: 75,
            traits: &[(Supervised, "supervised", "a member that exits comes back with its old settings")],
        },
        Group { percent: 25, traits: &[(Distant, "distant", "a round trip between members takes 40 ms")] },
        Group { percent: 50, traits: &[(Tls, "tls", "clients and members use TLS with certificates")] },
        Group { percent: 50, traits: &[(MemoryLimit, "512mb", "each member is told that it has 512 MB")] },
        Group { percent: 30, traits: &[(ManyCores, "32-cores", "pools of threads are sized for 32 cores")] },
    ]
};

fn all() -> impl Iterator<Item = &'static (Trait, &'static str, &'static str)> {
    TRAITS.iter().flat_map(|group| group.traits)
}

impl fmt::Display for Trait {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(all().find(|(known, ..)| known == self).map_or("unknown", |(_, name, _)| name))
    }
}

/// A set of traits. As text, it is their names with commas between them, or `young` for the empty set.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct Lived(BTreeSet<Trait>);

impl Lived {
    /// Returns the traits that a seed selects. They are the same on all machines.
    #[must_use]
    pub fn draw(seed: u64) -> Lived {
        let mut rng = fastrand::Rng::with_seed(seed);
        let mut draw = |group: &Group| {
            let (chosen, ..) = group.traits[rng.u64(..group.traits.len() as u64) as usize];
            (rng.u32(..100) < group.percent).then_some(chosen)
        };
        Lived(TRAITS.iter().filter_map(&mut draw).collect())
    }

    /// Returns whether the set has a trait.
    #[must_use]
    pub fn has(&self, wanted: Trait) -> bool {
        self.0.contains(&wanted)
    }

    /// Adds a trait. It must not exclude one that the set has.
    pub fn insert(&mut self, new: Trait) {
        self.0.insert(new);
    }

    /// Removes a trait if the set has it.
    pub fn remove(&mut self, old: Trait) {
        self.0.remove(&old);
    }

    /// Returns the number of members.
    #[must_use]
    pub fn members(&self) -> usize {
        self.0
            .iter()
            .find_map(|own| if let Trait::Members(count) = own { Some(*count) } else { None })
            .unwrap_or(3)
    }

    /// Sets the number of members to 1, 3 or 5.
    pub fn set_members(&mut self, count: usize) {
        self.0.retain(|own| !matches!(own, Trait::Members(_)));
        self.0.extend((count != 3).then_some(Trait::Members(count)));
    }

    /// Returns whether clients and members use TLS.
    #[must_use]
    pub fn has_tls(&self) -> bool {
        self.has(Trait::Tls) || self.has(Trait::Kubeadm) || self.has(Trait::Init)
    }

    fn writer(&self) -> Option<Release> {
        self.0.iter().find_map(|own| if let Trait::WrittenBy(release) = own { Some(*release) } else { None })
    }

    fn restorer(&self) -> Option<Release> {
        self.0.iter().find_map(|own| if let Trait::RestoredBy(release) = own { Some(*release) } else { None })
    }

    /// Returns the traits that this machine cannot give to a cluster of `programs`, each with the reason.
    #[must_use]
    pub fn impossible(&self, programs: &[PathBuf]) -> Vec<(Trait, String)> {
        self.0.iter().filter_map(|&own| Some((own, obstacle(own, programs)?))).collect()
    }
}

fn obstacle(wanted: Trait, programs: &[PathBuf]) -> Option<String> {
    let mut versions = programs.iter().flat_map(|program| Version::of(program));
    match wanted {
        Trait::Init => (!process::is_root()).then(|| "needs root".into()),
        Trait::Mounts => (!process::may_mount()).then(|| "needs root with the right to mount".into()),
        // That tool leaves the old members in the database, and these versions take their members from there.
        Trait::RestoredBy(Release::Go(4))
            if versions.any(|version| !version.is_balsa && version.minor >= 6) =>
        {
            Some("needs a cluster without Go etcd 3.6 or later".into())
        }
        Trait::RestoredBy(release) => release.find().err(),
        Trait::WrittenBy(release) => {
            // Go etcd reads the files of its own and of the previous minor version.
            let written = release.minor();
            let cannot_read = |version: &Version| {
                version.minor < written || !version.is_balsa && version.minor > written + 1
            };
            match versions.find(cannot_read) {
                Some(version) => Some(format!("needs a cluster without Go etcd 3.{}", version.minor)),
                None => release.find().err(),
            }
        }
        _ => None,
    }
}

impl fmt::Display for Lived {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.0.is_empty() {
            return f.write_str("young");
        }
        f.write_str(&Vec::from_iter(self.0.iter().map(Trait::to_string)).join(","))
    }
}

impl FromStr for Lived {
    type Err = String;

    fn from_str(text: &str) -> Result<Lived, String> {
        let mut lived = Lived::default();
        for name in text.split(',').map(str::trim).filter(|name| *name != "young") {
            let Some((found, ..)) = all().find(|(_, known, _)| *known == name) else {
                let names = Vec::from_iter(all().map(|(_, name, _)| *name)).join(", ");
                return Err(format!("unknown trait {name:?}; choose from young, {names}"));
            };
            lived.insert(*found);
        }
        for group in TRAITS {
            let mut chosen = group.traits.iter().filter(|(known, ..)| lived.has(*known));
            if let (Some((first, ..)), Some((second, ..))) = (chosen.next(), chosen.next()) {
                return Err(format!("{first} and {second} exclude each other; keep one"));
            }
        }
        Ok(lived)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seeds_draw_each_trait_and_the_text_repeats_a_draw() {
        let drawn = Vec::from_iter((0..200).map(Lived::draw));
        for (known, name, _) in all() {
            let count = drawn.iter().filter(|lived| lived.has(*known)).count();
            assert!((1..200).contains(&count), "{name} in {count} of 200");
        }
        for lived in drawn.into_iter().chain([Lived::default()]) {
            assert_eq!(lived.to_string().parse(), Ok(lived));
        }
    }

    #[test]
    fn unknown_and_contradicting_traits_are_refused() {
        assert!("old".parse::<Lived>().unwrap_err().contains("choose from young, one, five, aged"));
        assert_eq!(
            "init,kubeadm".parse::<Lived>().unwrap_err(),
            "kubeadm and init exclude each other; keep one"
        );
    }
}
