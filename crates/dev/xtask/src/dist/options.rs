//! The command line of `cargo xtask dist`.
use std::path::PathBuf;

use cli::Kind::Bool;
use cli::flag::flag;
use cli::{Flag, Flags};

use super::{ARCHES, Arch, Result};
use crate::pgo::{self, BENCH, REUSE};

pub(super) const DETAILS: &str = "\
Writes archives, .deb and rpm packages, images, SBOMs, the Helm chart, the changelog and SHA256SUMS to target/dist, by
default for both architectures. Needs Debian, from whose mirror the images get CA certificates and a shell. Missing
tools are named at the start. SHA256SUMS is signed with the private SSH key whose file BALSA_SIGNING_KEY names.

The binaries for this machine's architecture are optimized with a profile of the benchmark.";

pub(super) const FLAGS: &[Flag] = &[flag("no-pgo", Bool, "false", "build without a profile"), BENCH, REUSE];

pub(super) struct Options {
    pub arches: Vec<Arch>,
    pub no_pgo: bool,
    pub bench: Option<PathBuf>,
    pub reuse: bool,
}

impl Options {
    /// `names` are those of the architectures to build. An empty list stands for all.
    pub fn new(flags: &Flags, names: &[String]) -> Result<Options> {
        let is_known = |name: &str| ARCHES.iter().any(|arch| arch.name == name);
        if let Some(name) = names.iter().find(|name| !is_known(name)) {
            return Err(format!("unknown architecture {name:?}; see --help").into());
        }
        let is_wanted = |arch: &Arch| names.is_empty() || names.iter().any(|name| name == arch.name);
        let arches = ARCHES.into_iter().filter(is_wanted).collect();

        let no_pgo = flags.is_on("no-pgo");
        let bench = pgo::resolve_bench(flags)?;
        let reuse = flags.is_on(REUSE.name);
        if no_pgo && (reuse || bench.is_some()) {
            return Err("--no-pgo uses no profile: leave out --bench and --reuse".into());
        }

        Ok(Options { arches, no_pgo, bench, reuse })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str) -> Result<Options> {
        let args = Vec::from_iter(line.split_whitespace().map(|word| word.to_owned().into()));
        let mut flags = Flags::new(FLAGS.iter().collect());
        let names = flags.parse(&args)?;
        Options::new(&flags, &crate::to_strings(&names))
    }

    #[test]
    fn options_do_not_count_as_architectures() {
        let both = parse("--reuse").unwrap();
        assert!(both.reuse);
        assert_eq!(both.arches.len(), 2);

        let one = parse("arm64 --no-pgo").unwrap();
        assert!(one.no_pgo);
        assert_eq!(one.arches.iter().map(|arch| arch.name).collect::<Vec<_>>(), ["arm64"]);
    }

    #[test]
    fn wrong_arguments_are_refused() {
        for line in ["riscv64", "--bench", "--bench /no/such/file", "--no-pgo --reuse"] {
            assert!(parse(line).is_err(), "{line}");
        }
    }
}
