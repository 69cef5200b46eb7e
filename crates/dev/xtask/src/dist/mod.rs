//! `cargo xtask dist`: builds archives, packages and images for Linux into `target/dist`.
//!
//! The files of each architecture are collected in `target/dist-work/ARCH`, from which each format takes what it needs.
//! Times in archives are that of the commit.
mod common;
mod debian;
mod image;
mod libraries;
mod man;
mod options;
mod sbom;
mod shell;
pub mod tools;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use cli::Flags;
use options::Options;
use tools::{cargo, copy, output, run as execute, write};

use crate::pgo::Pgo;
use crate::{Result, Subcommand, Task, no_arguments};

pub static COMMAND: Subcommand = Subcommand {
    usage: "dist [amd64] [arm64]",
    about: "Builds archives, packages, images and the Helm chart",
    details: options::DETAILS,
    flags: options::FLAGS,
    run: Some(Task::Own(run)),
    ..Subcommand::DEFAULTS
};

pub static NOTICES: Subcommand = Subcommand {
    usage: "notices",
    about: "Prints the licences of the libraries in the programs",
    check: no_arguments,
    run: Some(Task::Own(|_, _| print_notices())),
    ..Subcommand::DEFAULTS
};

const SIGNING_KEY: &str = "BALSA_SIGNING_KEY";

const VERSION: &str = env!("CARGO_PKG_VERSION");
/// The oldest C library with which the programs of the packages run: that of RHEL 8.
const GLIBC: &str = "2.28";
/// By default, the crate `getrandom` looks for its function with `dlsym`. A static program would then need `/dev/urandom`.
const DIRECT_GETRANDOM: &str = "--cfg=getrandom_backend=\"linux_getrandom\"";
const PROGRAMS: [&str; 4] = ["etcd", "etcdctl", "etcdutl", "benchmark"];
/// What cargo builds, and what the SBOM describes.
const SELECTION: [&str; 6] = [
    "--locked",
    "--package=balsa-server",
    "--package=balsa-etcdctl",
    "--package=balsa-etcdutl",
    "--package=balsa-benchmark",
    "--features=balsa-server/pkcs11",
];

/// Returns the name of a program in the packages. `benchmark` is too generic for `/usr/bin`.
fn packaged_name(program: &str) -> &str {
    if program == "benchmark" { "etcd-benchmark" } else { program }
}

/// A processor architecture.
#[derive(Clone, Copy)]
struct Arch {
    /// Its name in Go, Debian and images.
    name: &'static str,
    /// Its name in Rust, binutils, qemu and rpm.
    machine: &'static str,
}

const ARCHES: [Arch; 2] =
    [Arch { name: "amd64", machine: "x86_64" }, Arch { name: "arm64", machine: "aarch64" }];

impl Arch {
    fn target(self) -> String {
        format!("{}-unknown-linux-gnu", self.machine)
    }

    fn objcopy(self) -> String {
        format!("{}-linux-gnu-objcopy", self.machine)
    }

    /// Returns the linker of the static programs, which brings their C library.
    fn gcc(self) -> String {
        format!("{}-linux-gnu-gcc", self.machine)
    }

    /// Returns the emulator, unless this machine has this architecture.
    fn qemu(self) -> Option<String> {
        (self.machine != std::env::consts::ARCH).then(|| format!("qemu-{}", self.machine))
    }
}

/// The commit that is built.
struct Commit {
    /// The short hash, with `-dirty` if files differ from it.
    sha: String,
    /// The same for the last commit that changes more than the manual. The programs report it, so that they stay the
    /// ones that were measured when the manual gets their figures.
    code_sha: String,
    committer: String,
    unix_time: String,
    /// The time as in e-mail, and as in RFC 3339.
    date: String,
    timestamp: String,
}

impl Commit {
    fn read(source: &Path) -> Result<Commit> {
        let git = |args: &[&str]| output(Command::new("git").args(args).current_dir(source));
        let field = |format: &str| git(&["log", "-1", &format!("--format={format}")]);
        let sha = git(&["describe", "--always", "--dirty", "--exclude=*"])?;
        let code_sha = if sha.ends_with("-dirty") {
            sha.clone()
        } else {
            git(&["log", "-1", "--format=%h", "--", ":!docs", ":!*.md"])?
        };
        Ok(Commit {
            sha,
            code_sha,
            committer: field("%cn <%ce>")?,
            unix_time: field("%ct")?,
            date: field("%cD")?,
            timestamp: field("%cI")?,
        })
    }
}

/// The build for one architecture.
struct Build<'a> {
    arch: Arch,
    options: &'a Options,
    commit: &'a Commit,
    /// The root of the repository.
    source: &'a Path,
    /// Cargo's target directory.
    target: &'a Path,
    work: PathBuf,
    dist: &'a Path,
    /// `None` without profile-guided optimization.
    pgo: Option<&'a Pgo>,
}

/// Returns the root of the repository, and the output of `cargo metadata`.
fn workspace() -> Result<(PathBuf, serde_json::Value)> {
    let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../..").canonicalize()?;
    let metadata =
        output(cargo().args(["metadata", "--format-version=1", "--all-features"]).current_dir(&source))?;
    Ok((source, serde_json::from_str(&metadata)?))
}

/// `cargo xtask notices`: prints the licences of the libraries in static programs that are built on this machine.
fn print_notices() -> Result<()> {
    let (source, metadata) = workspace()?;
    let arch =
        ARCHES.into_iter().find(|arch| arch.qemu().is_none()).ok_or("only amd64 and arm64 are supported")?;
    print!("{}", sbom::describe(&source, arch, &metadata)?.1);
    Ok(())
}

/// Returns the absolute path of the key, if one is set. Fails unless `ssh-keygen` can read it.
fn signing_key() -> Result<Option<PathBuf>> {
    let Some(path) = std::env::var_os(SIGNING_KEY) else {
        return Ok(None);
    };
    let path = fs::canonicalize(path)?;
    output(Command::new("ssh-keygen").args(["-y", "-f"]).arg(&path))?;
    Ok(Some(path))
}

/// Builds everything for the architectures in `args`.
fn run(flags: &Flags, args: &[String]) -> Result<()> {
    let options = Options::new(flags, args)?;
    tools::check(&options.arches)?;
    let key = signing_key()
        .map_err(|error| format!("{SIGNING_KEY} must name the file of a private SSH key: {error}"))?;

    let (source, metadata) = workspace()?;
    let target = Path::new(metadata["target_directory"].as_str().ok_or("cargo names no target directory")?);
    // A profile fits only the target on which it was recorded, and an emulator would distort the training.
    let is_trained = |arch: &Arch| !options.no_pgo && arch.qemu().is_none();
    let pgo = options.arches.iter().any(is_trained).then(|| Pgo::new(target)).transpose();
    let pgo = pgo.map_err(|error| format!("{error}; or pass --no-pgo"))?;
    let commit = Commit::read(&source)?;

    // A failed run leaves the previous result as it was.
    let work = target.join("dist-work");
    tools::remove_dir(&work)?;
    let dist = work.join("dist");
    fs::create_dir_all(&dist)?;
    common::write_changelog(&source, &dist)?;
    common::write_chart(&source, &dist)?;
    for &arch in &options.arches {
        let pgo = pgo.as_ref().filter(|_| is_trained(&arch));
        Build {
            arch,
            options: &options,
            commit: &commit,
            source: &source,
            target,
            work: work.join(arch.name),
            dist: &dist,
            pgo,
        }
        .run(&metadata)?;
    }

    let mut sign = Command::new(source.join("crates/dev/xtask/src/dist/sign.sh"));
    execute(sign.envs(key.map(|key| (SIGNING_KEY, key))).current_dir(&dist))?;
    tools::remove_dir(&target.join("dist"))?;
    fs::rename(&dist, target.join("dist"))?;
    tools::remove_dir(&work)?;
    println!("{}:\n  {}", target.join("dist").display(), tools::list(&target.join("dist"))?.join("\n  "));
    Ok(())
}

impl Build<'_> {
    fn run(&self, metadata: &serde_json::Value) -> Result<()> {
        let step = |name: &str| eprintln!("== {}: {name}", self.arch.name);
        // The steps that need no programs come first, so that their failure does not cost a compilation.
        step("Debian's packages for the images");
        let apt = debian::Apt::new(self.work.join("apt"), self.arch)?;
        let root = image::base(self, &apt)?;
        let shell = shell::layer(self, apt)?;
        step("manual, SBOM");
        self.collect_manual()?;
        sbom::write_all(self, metadata)?;

        step(if self.pgo.is_some() { "programs" } else { "programs, without profile-guided optimization" });
        self.compile()?;
        step("man pages, completions");
        self.collect_help()?;
        step("archives");
        self.write_archives()?;
        step("packages");
        self.write_packages()?;
        step("images");
        image::write_images(self, &root, &shell)
    }

    /// Returns the name that the files of this build begin with.
    fn name(&self) -> String {
        format!("balsa-v{VERSION}-linux-{}", self.arch.name)
    }

    /// Builds the dynamic programs into `bin` and the static ones into `static`, and moves their debug information to `debug`.
    fn compile(&self) -> Result<()> {
        let linker = self.source.join("crates/dev/xtask/src/dist/link-twice.sh");
        let variable = format!("CARGO_TARGET_{}_LINKER", self.arch.target().to_uppercase().replace('-', "_"));
        let mut build = self.zigbuild(&linker);
        build.args(PROGRAMS.map(|program| format!("--bin={program}")));
        build.envs([("BALSA_LINKER_VARIABLE", variable), ("BALSA_STATIC_LINKER", self.arch.gcc())]);
        build.env("BALSA_STATIC_DIR", self.built());
        if let Some(pgo) = self.pgo {
            if !self.options.reuse {
                // Zig cannot link the runtime of the profiler, so the training uses the linker of the system.
                pgo.train(&mut self.zigbuild(self.arch.gcc().as_ref()), self.options.bench.clone())?;
            }
            pgo.optimize(&mut build)?;
        }
        execute(&mut build)?;
        self.pgo.map_or(Ok(()), Pgo::verify)?;
        ["bin", "static", "debug"].iter().try_for_each(|dir| fs::create_dir_all(self.work.join(dir)))?;
        for program in PROGRAMS {
            self.strip(program, &format!("bin/{}", packaged_name(program)))?;
            self.strip(&format!("{program}-static"), &format!("static/{program}"))?;
        }
        Ok(())
    }

    fn zigbuild(&self, linker: &Path) -> Command {
        let mut build = cargo();
        build.args(["zigbuild", "--target", &format!("{}.{GLIBC}", self.arch.target()), "--profile=shipped"]);
        build.args(SELECTION).env("BALSA_GIT_SHA", &self.commit.code_sha).current_dir(self.source);
        let linker = format!("-Clinker={}", linker.display());
        crate::pgo::add_flags(&mut build, &[&linker, "-Clinker-flavor=gcc", DIRECT_GETRANDOM]);
        build
    }

    /// Returns the directory of the linked programs.
    fn built(&self) -> PathBuf {
        self.target.join(self.arch.target()).join("shipped")
    }

    /// Splits the linked file `name` into the program `stripped` and its debug information.
    fn strip(&self, name: &str, stripped: &str) -> Result<()> {
        let built = self.built().join(name);
        let debug = format!("debug/{name}.debug");
        let objcopy = |args: &[&str], to: &str| {
            execute(Command::new(self.arch.objcopy()).args(args).arg(&built).arg(to).current_dir(&self.work))
        };
        objcopy(&["--only-keep-debug"], &debug)?;
        objcopy(&["--strip-all", "-R", ".comment", "--add-gnu-debuglink", &debug], stripped)
    }

    /// Copies the manual, with the files that it links to.
    fn collect_manual(&self) -> Result<()> {
        let paths = [
            "README.md",
            "ARCHITECTURE.md",
            "CHANGELOG.md",
            "CONTRIBUTING.md",
            "SECURITY.md",
            "LICENSE",
            "docs",
            "deploy",
            "examples",
            "crates/client/README.md",
            "crates/client/examples",
            "packaging",
        ];
        let files = output(
            Command::new("git").args(["ls-files", "--error-unmatch"]).args(paths).current_dir(self.source),
        )?;
        for file in files.lines() {
            let dir =
                if file.starts_with("packaging/") { self.work.clone() } else { self.work.join("manual") };
            copy(self.source.join(file), dir.join(file))?;
        }
        Ok(())
    }

    /// Asks the programs for their help pages and completions, which also shows that they start.
    fn collect_help(&self) -> Result<()> {
        for program in PROGRAMS {
            let ask = |args: &[&str]| {
                let path = self.work.join("static").join(program);
                let mut command = Command::new(self.arch.qemu().map_or(path.clone(), PathBuf::from));
                if self.arch.qemu().is_some() {
                    command.arg(&path);
                }
                tools::all_output(command.args(args))
            };
            let name = packaged_name(program);
            let page = self.work.join(format!("man/{name}.1"));
            write(&page, man::page(name, &self.commit.timestamp[..10], &ask)?)?;
            execute(Command::new("gzip").arg("-9n").arg(page))?;
            // The completions of `benchmark` would not match its name in the packages.
            if matches!(program, "etcdctl" | "etcdutl") {
                for (shell, prefix, suffix) in [("bash", "", ""), ("zsh", "_", ""), ("fish", "", ".fish")] {
                    let file = format!("completions/{shell}/{prefix}{program}{suffix}");
                    write(self.work.join(file), ask(&["completion", shell])?)?;
                }
            }
        }
        Ok(())
    }

    /// Returns a `tar` whose output does not depend on the user, the umask or the time of the build.
    fn tar(&self, dir: &Path) -> Command {
        let mut tar = Command::new("tar");
        tar.args(["--sort=name", "--numeric-owner", "--owner=0", "--group=0", "--mode=u+w,go=rX"])
            .arg(format!("--mtime=@{}", self.commit.unix_time))
            .current_dir(dir);
        tar
    }

    /// Writes the archive under Balsa's name and under etcd's, and the debug information, which unpacks into the first.
    fn write_archives(&self) -> Result<()> {
        let pack = |name: &str, suffix: &str, dirs: &[&str]| {
            let rename = format!("--transform=s,^packaging/,./systemd/,;s,^[^/]*,{name},");
            let file = self.dist.join(format!("{name}{suffix}.tar.gz"));
            execute(self.tar(&self.work).arg(rename).arg("-czf").arg(file).args(dirs))
        };
        for name in [self.name(), format!("etcd-v{}-linux-{}", image::ETCD_VERSION, self.arch.name)] {
            pack(&name, "", &["static", "manual", "packaging/etcd.conf.yml", "packaging/etcd.service"])?;
        }
        pack(&self.name(), "-debug", &["debug"])
    }

    fn write_packages(&self) -> Result<()> {
        let Commit { committer, date, sha, unix_time, .. } = self.commit;
        let manifest = fs::read_to_string(self.work.join("packaging/packages.toml"))?;
        write(
            self.work.join("Cargo.toml"),
            manifest.replace("@VERSION@", VERSION).replace("@MAINTAINER@", committer),
        )?;
        let changelog = format!(
            "balsa-etcd ({VERSION}-1) stable; urgency=medium\n\n  * Commit {sha}.\n\n -- {committer}  {date}\n"
        );
        write(self.work.join("changelog"), changelog)?;
        let package = |args: &[&str]| {
            let mut command = cargo();
            command.args(args).args(["--target", &self.arch.target(), "--output"]).arg(self.dist.join(""));
            execute(command.env("SOURCE_DATE_EPOCH", unix_time).current_dir(&self.work))
        };
        package(&["deb", "--quiet", "--no-build", "--no-strip"])?;
        package(&["generate-rpm"])
    }
}
