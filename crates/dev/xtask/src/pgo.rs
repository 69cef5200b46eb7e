//! Profile-guided optimization: `cargo xtask pgo`, and the training for `cargo xtask dist`.
//!
//! A profile finds functions by their symbols, which depend on the target, the features and Cargo's settings, including
//! those that `cargo zigbuild` makes. The instrumented build must therefore differ from the final one only in `RUSTFLAGS`
//! that change no dependency. The compiler ignores a profile that does not match, so [`Pgo::verify`] checks the result.
use std::collections::HashSet;
use std::path::{Path, PathBuf};
use std::process::Command;

use cli::Kind::{Bool, Text};
use cli::flag::flag;
use cli::{Flag, Flags};

use crate::dist::tools::{cargo, list, output, remove_dir, run as execute, write};
use crate::{Result, Subcommand, Task, no_arguments};

pub const BENCH: Flag =
    flag("bench", Text, "", "train with the balsa-bench at this path instead of building it");
pub const REUSE: Flag = flag(
    "reuse",
    Bool,
    "false",
    "use the profile of the last run; functions that have changed since then do not gain from it",
);

pub static COMMAND: Subcommand = Subcommand {
    usage: "pgo",
    about: "Builds etcd and etcdctl with profile-guided optimization",
    details: "Builds etcd and etcdctl for this machine into target/HOST/shipped, optimized with a profile of the \
              benchmark.",
    flags: &[BENCH, REUSE],
    check: no_arguments,
    run: Some(Task::Own(|flags, _| run(flags))),
    ..Subcommand::DEFAULTS
};

const SELECTION: [&str; 3] = ["--profile=shipped", "--package=balsa-server", "--package=balsa-etcdctl"];

/// Arguments of the benchmark, and the weights of their counts. The quiet load has few requests, but matters most. The
/// other loads keep their code from being treated as cold.
const TRAINING: [(&str, u32); 2] = [
    ("--rounds 1 kubernetes-200", 20),
    (
        "--short --keys 30000 kubernetes-max put-many put-one get-lin-many get-ser-many list10k keepalive watch-1k \
         json-put json-range-100 cluster-put-all cluster-get-all page watch-history restart pods-2g",
        1,
    ),
];

/// A member ends by a signal, so it cannot write a profile at exit. It counts in a mapped file instead (`%c`), which
/// needs relocatable counters, and cannot hold value profiles.
const RAW_FILE: &str = "%p%c.profraw";
const RELOCATE_COUNTERS: &str = "-Cllvm-args=-runtime-counter-relocation";
const NO_VALUE_PROFILES: &str = "-Cllvm-args=-disable-vp";

/// The standard library is not instrumented, so even a matching profile lacks some functions.
const KNOWN_PERCENT_MIN: usize = 75;

fn run(flags: &Flags) -> Result<()> {
    let bench = resolve_bench(flags)?;

    let metadata = output(cargo().args(["metadata", "--format-version=1", "--no-deps"]))?;
    let metadata: serde_json::Value = serde_json::from_str(&metadata)?;
    let target = metadata["target_directory"].as_str().ok_or("cargo names no target directory")?;
    let pgo = Pgo::new(Path::new(target))?;
    let build = || {
        let mut build = cargo();
        build.args(["build", "--target", &pgo.host]).args(SELECTION);
        build
    };

    if !flags.is_on(REUSE.name) {
        pgo.train(&mut build(), bench)?;
    }

    eprintln!("== optimized build");
    execute(pgo.optimize(&mut build())?)?;
    pgo.verify()?;
    println!("{}", pgo.built.join("etcd").display());
    Ok(())
}

/// Returns the absolute path for `--bench`, if set. A wrong program fails here, and not after the instrumented build.
pub fn resolve_bench(flags: &Flags) -> Result<Option<PathBuf>> {
    if !flags.changed(BENCH.name) {
        return Ok(None);
    }

    let path = flags.text(BENCH.name);
    let bench = Path::new(path).canonicalize().map_err(|error| format!("{path}: {error}"))?;
    output(Command::new(&bench).arg("--list"))
        .map_err(|error| format!("--bench must name a balsa-bench: {error}"))?;
    Ok(Some(bench))
}

/// The optimization of Cargo's profile `shipped` for this machine.
pub struct Pgo {
    host: String,
    profdata: PathBuf,
    /// Cargo's target directory.
    target: PathBuf,
    /// The directory of the programs.
    built: PathBuf,
}

impl Pgo {
    /// Fails unless there is an `llvm-profdata` that matches the compiler.
    pub fn new(target: &Path) -> Result<Pgo> {
        let rustc = |arg| output(Command::new("rustc").arg(arg));
        let host = rustc("--print=host-tuple")?;
        let of_rustup = Path::new(&rustc("--print=target-libdir")?).with_file_name("bin/llvm-profdata");
        let profdata = std::env::var_os("LLVM_PROFDATA").map_or(of_rustup, PathBuf::from);

        let needed = llvm_major(&rustc("-vV")?).ok_or("rustc -vV names no version of LLVM")?;
        let version = output(Command::new(&profdata).arg("--version")).unwrap_or_default();
        if llvm_major(&version) != Some(needed) {
            return Err(format!(
                "{} is missing or not of LLVM {needed}: run `rustup component add llvm-tools`, or set LLVM_PROFDATA",
                profdata.display()
            )
            .into());
        }

        Ok(Pgo { built: target.join(&host).join("shipped"), target: target.to_owned(), host, profdata })
    }

    fn profile(&self) -> PathBuf {
        self.built.join("etcd.profdata")
    }

    /// Builds an instrumented `etcd` with the command of the final build, runs the benchmark, and writes the profile.
    pub fn train(&self, build: &mut Command, bench: Option<PathBuf>) -> Result<()> {
        let bench = bench.map_or_else(|| self.build_bench(), Ok)?;
        let raw = self.built.join("training");
        remove_dir(&raw)?;

        eprintln!("== instrumented build");
        // With `--target`, the flags do not apply to build scripts and macros. With an underscore in its name, the
        // crate `cc` does not pass a flag on to the C compiler.
        let flags = ["-Cprofile_generate", RELOCATE_COUNTERS, NO_VALUE_PROFILES];
        execute(add_flags(build.arg("--bin=etcd"), &flags))?;

        eprintln!("== training");
        let mut merge = Command::new(&self.profdata);
        merge.args(["merge", "--output"]).arg(self.profile());
        for (nth, (args, weight)) in TRAINING.into_iter().enumerate() {
            let dir = raw.join(nth.to_string());
            let mut load = Command::new(&bench);
            load.args(["--alone", "--no-floor", "--balsa"]).arg(self.built.join("etcd"));
            output(load.args(args.split(' ')).env("LLVM_PROFILE_FILE", dir.join(RAW_FILE)))?;
            for file in list(&dir)? {
                merge.arg(format!("--weighted-input={weight},{}", dir.join(file).display()));
            }
        }

        execute(&mut merge)?;
        remove_dir(&raw)
    }

    fn build_bench(&self) -> Result<PathBuf> {
        execute(cargo().args(["build", "--release", "--package=balsa-bench"]))?;
        Ok(self.target.join("release/balsa-bench"))
    }

    /// Makes a command of Cargo use the profile.
    pub fn optimize<'a>(&self, build: &'a mut Command) -> Result<&'a mut Command> {
        if !self.profile().exists() {
            return Err("there is no profile yet: run without --reuse".into());
        }
        let script = self.built.join("hot.ld");
        write(&script, include_str!("hot.ld"))?;
        let flags = [
            &format!("-Cprofile_use={}", self.profile().display()),
            NO_VALUE_PROFILES,
            // Code that is rare in the training may be frequent elsewhere, so it is not optimized for size.
            "-Cllvm-args=-pgso=false",
            &format!("-Clink-arg=-Wl,-T,{}", script.display()),
        ];
        Ok(add_flags(build, &flags))
    }

    /// Fails unless the profile knows most functions of the optimized `etcd`.
    pub fn verify(&self) -> Result<()> {
        let profile =
            output(Command::new(&self.profdata).args(["show", "--all-functions"]).arg(self.profile()))?;
        let program = output(Command::new("nm").arg("--defined-only").arg(self.built.join("etcd")))?;
        let percent = known_percent(&profile, &program);
        eprintln!("== the profile knows {percent} % of the functions");
        if percent < KNOWN_PERCENT_MIN {
            return Err("the profile does not match the program: run without --reuse; if you did, make the instrumented \
                        build the same as the final one"
                .into());
        }
        Ok(())
    }
}

/// Returns the share of the Rust functions in the output of `nm` that are in the output of `llvm-profdata show`.
fn known_percent(profile: &str, program: &str) -> usize {
    let known: HashSet<&str> = profile.split([' ', ';', ':']).collect();
    let functions = program.lines().filter_map(|line| line.split_once(" t ").or(line.split_once(" T ")));
    // LTO appends to the names of local functions.
    let names = functions.filter_map(|(_, name)| name.split(".llvm.").next());
    let names = Vec::from_iter(names.filter(|name| name.starts_with("_ZN") || name.starts_with("_R")));
    100 * names.iter().filter(|name| known.contains(*name)).count() / names.len().max(1)
}

/// Passes `flags` to rustc, after those of an earlier call and those in the environment.
pub fn add_flags<'a>(build: &'a mut Command, flags: &[&str]) -> &'a mut Command {
    let plain = || std::env::var("RUSTFLAGS").unwrap_or_default().replace(' ', "\x1f");
    let inherited = match build.get_envs().find(|(name, _)| *name == "CARGO_ENCODED_RUSTFLAGS") {
        Some((_, Some(earlier))) => earlier.to_string_lossy().into_owned(),
        _ => std::env::var("CARGO_ENCODED_RUSTFLAGS").unwrap_or_else(|_| plain()),
    };
    let all: Vec<&str> =
        inherited.split('\x1f').filter(|flag| !flag.is_empty()).chain(flags.iter().copied()).collect();
    build.env("CARGO_ENCODED_RUSTFLAGS", all.join("\x1f"))
}

fn llvm_major(version: &str) -> Option<u32> {
    version.split_once("LLVM version")?.1.trim_start_matches([':', ' ']).split('.').next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn functions_with_another_hash_are_unknown() {
        let profile =
            "Counters:\n  _ZN1a17h01E:\n    Hash: 0x1\n  raft.1-cgu.0;_ZN1b17h02E:\n  _ZN1c17h03E:\n  _Rd:\n";
        let program = "01 T _ZN1a17h01E\n02 t _ZN1b17h02E.llvm.7\n03 t _ZN1c17hffE\n04 T _Rd\n05 T memcpy\n06 r _ZN1eE\n";
        assert_eq!(known_percent(profile, program), 75);
    }
}
