//! The command line of `cargo xtask dist`.
use std::path::PathBuf;

use super::{ARCHES, Arch, Result};

pub const USAGE: &str = "cargo xtask dist [amd64] [arm64] [--no-pgo] [--bench PATH] [--reuse]

Writes archives, .deb and rpm packages, images, SBOMs, the Helm chart, the changelog and SHA256SUMS to target/dist, by
default for both architectures. Needs Debian, from whose mirror the images get CA certificates and a shell. Missing
tools are named at the start. SHA256SUMS is signed with the private SSH key whose file BALSA_SIGNING_KEY names.

The binaries for this machine's architecture are optimized with a profile of the benchmark.

  --no-pgo       build without a profile
  --bench PATH   train with this balsa-bench instead of building it
  --reuse        use the profile of the last dist; functions that have changed since then do not gain from it";

#[derive(Default)]
pub(super) struct Options {
    pub arches: Vec<Arch>,
    pub no_pgo: bool,
    pub bench: Option<PathBuf>,
    pub reuse: bool,
}

impl Options {
    /// Returns `None` if the arguments ask for help.
    pub fn parse(mut args: impl Iterator<Item = String>) -> Result<Option<Options>> {
        let mut options = Options::default();
        let mut names: Vec<String> = Vec::new();
        while let Some(arg) = args.next() {
            match arg.as_str() {
                "--no-pgo" => options.no_pgo = true,
                "--bench" => options.bench = Some(crate::pgo::resolve_bench(&args.next().ok_or(USAGE)?)?),
                "--reuse" => options.reuse = true,
                "--help" | "-h" => return Ok(None),
                name if ARCHES.iter().any(|arch| arch.name == name) => names.push(name.to_owned()),
                _ => return Err(format!("unknown architecture or option {arg:?}\n\n{USAGE}").into()),
            }
        }
        if options.no_pgo && (options.reuse || options.bench.is_some()) {
            return Err("--no-pgo uses no profile: leave out --bench and --reuse".into());
        }

        let is_wanted = |arch: &Arch| names.is_empty() || names.iter().any(|name| name == arch.name);
        options.arches = ARCHES.into_iter().filter(is_wanted).collect();
        Ok(Some(options))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str) -> Result<Option<Options>> {
        Options::parse(line.split_whitespace().map(String::from))
    }

    #[test]
    fn options_do_not_count_as_architectures() {
        let both = parse("--reuse").unwrap().unwrap();
        assert!(both.reuse);
        assert_eq!(both.arches.len(), 2);

        let one = parse("arm64 --no-pgo").unwrap().unwrap();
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
