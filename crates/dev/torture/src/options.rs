//! The flags that several modes share: the servers, the seed, and the traits of the cluster.
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use cli::Kind::{List, Text, Uint};
use cli::flag::flag;
use cli::{Flag, Flags};
use cluster::Lived;
use cluster::lived::{TRAITS, Trait};

use crate::program::Program;
use crate::{Result, shaper};

pub const ETCD: Flag = flag(
    "etcd",
    Text,
    "",
    "path of Balsa or Go etcd, with etcdutl beside it (default: the build beside this program)",
);
pub const OUT: Flag = flag("out", Text, "target/torture", "directory for timelines and logs");
pub const SEED: Flag = flag("seed", Uint, "0", "first seed; later ones count up (default: the time)");
pub const MEMBERS: Flag = flag("members", Uint, "0", "size of the cluster (default: drawn from the seed)");
pub const LIVED: Flag = flag(
    "lived",
    Text,
    "",
    "traits of the cluster, separated by commas, or young (default: drawn from the seed)",
);
pub const MEMBER_FLAGS: Flag = flag("flags", List, "", "further flags for all members");

/// What a mode requires of its cluster.
pub struct Requirements {
    /// The possible numbers of members.
    pub sizes: &'static [usize],
    /// Traits that the cluster always has.
    pub traits: &'static [Trait],
    /// Traits that it never has, each with the reason.
    pub excluded: &'static [(Trait, &'static str)],
}

impl Requirements {
    /// The disks that get faults are mounted.
    pub const DEFAULT: Requirements =
        Requirements { sizes: &[1, 3, 5], traits: &[Trait::Mounts], excluded: &[] };
}

/// The values of the shared flags. A flag that the mode lacks has its default.
pub struct Options {
    pub seed: u64,
    /// `None` if the seed decides.
    pub members: Option<usize>,
    /// `None` if the seed decides.
    pub lived: Option<Lived>,
    /// The server under test, followed by the other servers that members of this mode run.
    pub programs: Vec<Program>,
    pub member_flags: Vec<String>,
    pub out: PathBuf,
    requirements: Requirements,
}

impl Options {
    pub fn new(flags: &Flags, others: Vec<Program>, requirements: Requirements) -> Result<Options> {
        let lived: Option<Lived> = match flags.text("lived") {
            "" => None,
            text => Some(text.parse()?),
        };
        let members = match flags.changed("members") {
            true => Some(flags.uint("members").try_into()?),
            false => lived.as_ref().map(Lived::members),
        };
        if let Some(count) = members.filter(|count| !requirements.sizes.contains(count)) {
            let sizes = Vec::from_iter(requirements.sizes.iter().map(ToString::to_string)).join(" or ");
            return Err(format!("this mode needs {sizes} members, not {count}").into());
        }

        let etcd = match flags.text("etcd") {
            "" => std::env::current_exe()?.with_file_name("etcd"),
            path => path.into(),
        };
        let mut programs = vec![identify(&etcd, "etcd")?];
        programs.extend(others);

        let now = SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs();
        let options = Options {
            seed: if flags.changed("seed") { flags.uint("seed") } else { now },
            // Seeds draw clusters of any size, which only some modes can use.
            members: members.or((requirements.sizes != Requirements::DEFAULT.sizes).then_some(3)),
            lived,
            programs,
            member_flags: flags.list("flags"),
            out: std::path::absolute(flags.text("out"))?,
            requirements,
        };
        match options.lived.iter().flat_map(|lived| options.impossible(lived)).next() {
            Some((wanted, reason)) => Err(format!("the trait {wanted} {reason}").into()),
            None => Ok(options),
        }
    }

    fn impossible(&self, lived: &Lived) -> Vec<(Trait, String)> {
        let programs = Vec::from_iter(self.programs.iter().map(|program| program.path.clone()));
        let mut impossible = lived.impossible(&programs);
        if lived.has(Trait::Distant) && !Path::new(shaper::TUN).exists() {
            impossible.push((Trait::Distant, format!("needs {}", shaper::TUN)));
        }
        for &(excluded, reason) in self.requirements.excluded {
            if lived.has(excluded) {
                impossible.push((excluded, reason.into()));
            }
        }
        impossible
    }

    /// Returns the traits of the cluster for the current seed.
    pub fn lived(&self) -> Lived {
        self.lived_for(self.seed)
    }

    /// Returns the traits of `--lived`, or those that `seed` draws and this run can have.
    pub fn lived_for(&self, seed: u64) -> Lived {
        let mut lived = self.lived.clone().unwrap_or_else(|| Lived::draw(seed));
        for (omitted, _) in self.impossible(&lived) {
            lived.remove(omitted);
        }
        if let Some(count) = self.members {
            lived.set_members(count);
        }
        for &required in self.requirements.traits {
            lived.insert(required);
        }
        lived
    }

    /// Prints the traits that seeds cannot draw here.
    pub fn report_omitted_traits(&self) {
        let mut all = Lived::default();
        TRAITS.iter().flat_map(|group| group.traits).for_each(|(known, ..)| all.insert(*known));
        for (omitted, reason) in self.impossible(&all).iter().filter(|_| self.lived.is_none()) {
            eprintln!("not tested: {omitted} {reason}");
        }
    }

    /// Returns the size of the cluster for the current seed.
    pub fn members(&self) -> usize {
        self.members.unwrap_or_else(|| Lived::draw(self.seed).members())
    }

    /// Returns the flags that create the cluster of the current seed again.
    pub fn args(&self) -> Vec<String> {
        let mut args = vec![
            format!("--seed={}", self.seed),
            format!("--lived={}", self.lived()),
            format!("--etcd={}", self.programs[0].path.display()),
        ];
        if !self.member_flags.is_empty() {
            args.push(format!("--flags={}", self.member_flags.join(",")));
        }
        args
    }

    /// Creates a new directory in `--out`, so that a replay does not overwrite the logs of a failure.
    pub fn create_out_dir(&self) -> Result<PathBuf> {
        let mut dirs = (1..u32::MAX).map(|run| self.out.join(format!("{}-{run}", self.seed)));
        let dir = dirs.find(|dir| !dir.exists()).ok_or("choose another --out")?;
        std::fs::create_dir_all(&dir).map_err(|e| format!("{}: {e}; choose another --out", dir.display()))?;
        Ok(dir)
    }
}

/// Returns the server at `path`, which the user has named with `flag`.
pub fn identify(path: &Path, flag: &str) -> Result<Program> {
    if !path.is_file() {
        return Err(format!("{} is not a file; name a server with --{flag}", path.display()).into());
    }
    Program::identify(path)
}

/// Returns the value of a flag that must not be zero.
pub fn count(flags: &Flags, name: &str) -> Result<usize> {
    match usize::try_from(flags.uint(name))? {
        0 => Err(format!("--{name} must be at least 1").into()),
        count => Ok(count),
    }
}

/// Returns the items with these names, or all if there are no names.
pub fn select<T: Copy>(all: &[T], names: &[String], name_of: fn(&T) -> &str) -> Result<Vec<T>> {
    let known = Vec::from_iter(all.iter().map(name_of));
    if let Some(name) = names.iter().find(|name| !known.contains(&name.as_str())) {
        return Err(format!("{name:?} is unknown; choose from {}", known.join(", ")).into());
    }
    let is_selected = |item: &T| names.is_empty() || names.iter().any(|name| name == name_of(item));
    Ok(all.iter().copied().filter(is_selected).collect())
}

pub fn print_traits() {
    println!("\nTraits of a cluster:");
    for (_, name, text) in TRAITS.iter().flat_map(|group| group.traits) {
        println!("  {name:18}{text}");
    }
}
