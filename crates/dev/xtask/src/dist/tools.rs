//! Checks for the programs that `dist` needs, and runs them with errors that name the command.
use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};

use super::{Arch, Result};

/// Fails with a list of all missing tools, and how to get each.
pub(super) fn check(arches: &[Arch]) -> Result<()> {
    let works = |command: &[&str]| {
        Command::new(command[0]).args(&command[1..]).output().is_ok_and(|output| output.status.success())
    };
    let mut missing = Vec::new();
    let mut require = |is_present: bool, name: &str, advice: &str| {
        if !is_present {
            missing.push(format!("  {name}: {advice}"));
        }
    };

    for tool in ["cargo-zigbuild", "cargo-deb", "cargo-generate-rpm"] {
        let is_present = works(&["cargo", tool.trim_start_matches("cargo-"), "--help"]);
        require(is_present, tool, &format!("cargo install --locked {tool}"));
    }
    let has_zig = works(&["zig", "version"]) || works(&["python3", "-m", "ziglang", "version"]);
    require(has_zig, "zig", "pip install ziglang==0.15.2, or see https://ziglang.org/download");
    require(works(&["helm", "version"]), "helm", "kubernetes-helm from conda-forge, or see https://helm.sh");

    for tool in ["git", "tar", "gzip"] {
        require(works(&[tool, "--version"]), tool, &format!("apt-get install {tool}"));
    }
    require(works(&["readelf", "--version"]), "readelf", "apt-get install binutils");
    let is_debian = works(&["apt-get", "--version"]) && works(&["dpkg-deb", "--version"]);
    require(is_debian, "apt-get and dpkg-deb", "run this on Debian, or in a container of Debian");

    for arch in arches {
        let target = arch.target();
        let std = output(Command::new("rustc").args(["--print", "target-libdir", "--target", &target]))?;
        let advice = format!("rustup target add {target}, or rust-std-{target} from conda-forge");
        require(Path::new(&std).is_dir(), &format!("Rust's standard library for {}", arch.name), &advice);
        let advice = format!("apt-get install binutils-{}-linux-gnu", arch.machine.replace('_', "-"));
        require(works(&[&arch.objcopy(), "--version"]), &arch.objcopy(), &advice);
        require(
            works(&[&arch.gcc(), "--version"]),
            &arch.gcc(),
            &format!("apt-get install crossbuild-essential-{}", arch.name),
        );
        if let Some(qemu) = arch.qemu() {
            require(works(&[&qemu, "--version"]), &qemu, "apt-get install qemu-user");
        }
    }

    if missing.is_empty() { Ok(()) } else { Err(format!("missing tools:\n{}", missing.join("\n")).into()) }
}

pub fn cargo() -> Command {
    Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()))
}

/// Runs a command, which shows its own progress and errors.
pub fn run(command: &mut Command) -> Result<()> {
    output(command.stdout(Stdio::inherit())).map(drop)
}

/// Returns the standard output of a command, without the last line break.
pub fn output(command: &mut Command) -> Result<String> {
    Ok(all_output(command.stderr(Stdio::inherit()))?.trim_end().to_owned())
}

/// Returns the standard error of a command, followed by its standard output.
pub fn all_output(command: &mut Command) -> Result<String> {
    let output = command.output().map_err(|error| format!("{command:?}: {error}"))?;
    let text = String::from_utf8_lossy(&[output.stderr, output.stdout].concat()).into_owned();
    if output.status.success() {
        Ok(text)
    } else {
        Err(format!("{command:?}: {}\n{text}", output.status).into())
    }
}

/// Writes a file, and creates its directory.
pub fn write(path: impl AsRef<Path>, content: impl AsRef<[u8]>) -> Result<()> {
    let path = path.as_ref();
    let written = path.parent().map_or(Ok(()), fs::create_dir_all).and_then(|()| fs::write(path, content));
    Ok(written.map_err(|error| format!("{}: {error}", path.display()))?)
}

/// Copies a file with its permissions, and creates the directory.
pub fn copy(from: impl AsRef<Path>, to: impl AsRef<Path>) -> Result<()> {
    let from = from.as_ref();
    let to = to.as_ref();
    let copied = to.parent().map_or(Ok(()), fs::create_dir_all).and_then(|()| fs::copy(from, to));
    Ok(copied
        .map(drop)
        .map_err(|error| format!("copying {} to {}: {error}", from.display(), to.display()))?)
}

/// Returns the sorted names in a directory.
pub fn list(dir: &Path) -> Result<Vec<String>> {
    let entries = fs::read_dir(dir).map_err(|error| format!("{}: {error}", dir.display()))?;
    let names = entries.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()));
    let mut names = names.collect::<Result<Vec<_>>>()?;
    names.sort();
    Ok(names)
}

/// Removes a directory with its contents, if it exists.
pub fn remove_dir(dir: &Path) -> Result<()> {
    if dir.exists() {
        fs::remove_dir_all(dir).map_err(|error| format!("{}: {error}", dir.display()))?;
    }
    Ok(())
}
