//! The layer that the image `-shell` adds: two shells and small tools from Debian, for the scripts of other projects.
use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;

use super::debian::{Apt, Package};
use super::image::NON_ROOT;
use super::tools::{list, remove_dir, run, write};
use super::{Build, Result, libraries};

/// `debianutils` has `which`, `libc-bin` has `getent`, and `ncurses-base` lets bash edit its command line.
const PACKAGES: [&str; 15] = [
    "bash",
    "coreutils",
    "dash",
    "debianutils",
    "diffutils",
    "findutils",
    "grep",
    "gzip",
    "hostname",
    "jq",
    "libc-bin",
    "mawk",
    "ncurses-base",
    "sed",
    "tar",
];

/// The C library only loads this to cancel a thread, which none of these tools does. Its source code is all of GCC.
const UNUSED_LIBRARY: &str = "libgcc-s1";

/// As on Debian, these are links into `/usr`, so that scripts find a program under both names.
const MERGED_DIRS: [&str; 4] = ["bin", "lib", "lib64", "sbin"];

/// Returns the files of the layer. Also writes the archive of their source code, which the GPL demands.
pub fn layer(build: &Build<'_>, apt: Apt) -> Result<PathBuf> {
    let root = build.work.join("shell");
    let mut packages = download_with_libraries(&apt)?;
    for package in &packages {
        package.unpack(&root)?;
        package.register(&root)?;
    }
    merge_usr(&root)?;
    libraries::check(&root, build.arch)?;
    remove_manuals(&root.join("usr/share"))?;
    // Debian's scripts would write these during an installation.
    symlink("mawk", root.join("usr/bin/awk"))?;
    symlink("which.debianutils", root.join("usr/bin/which"))?;
    let users =
        format!("root:x:0:0::/root:/bin/bash\nnonroot:x:{NON_ROOT}:{NON_ROOT}::/home/nonroot:/bin/bash\n");
    write(root.join("etc/passwd"), users)?;
    write(root.join("etc/group"), format!("root:x:0:\nnonroot:x:{NON_ROOT}:\n"))?;

    // Each package's `copyright` refers to the texts in `common-licenses`.
    let base = apt.download("base-files")?;
    let unpacked = build.work.join("licences");
    base.unpack(&unpacked)?;
    fs::rename(unpacked.join("usr/share/common-licenses"), root.join("usr/share/common-licenses"))?;
    packages.extend([base, apt.download("ca-certificates")?]);

    let sources = build.work.join("sources");
    let archive = format!("{}-shell-sources.tar", build.name());
    apt.download_sources(&packages, &sources)?;
    run(build.tar(&sources).arg("-cf").arg(build.dist.join(&archive)).args(list(&sources)?))?;
    let notice = format!(
        "The programs in /usr/bin and their libraries are Debian's. /var/lib/dpkg/status.d lists the packages, and\n\
         /usr/share/doc has their licences. Their source code is the file {archive}\n\
         of this release. If you pass this image on, pass that file on too.\n"
    );
    write(root.join("usr/share/doc/balsa/SHELL-SOURCES"), notice)?;
    Ok(root)
}

fn download_with_libraries(apt: &Apt) -> Result<Vec<Package>> {
    let mut names = PACKAGES.map(str::to_owned).to_vec();
    let mut packages = Vec::new();
    while let Some(name) = names.get(packages.len()) {
        let package = apt.download(name)?;
        for needed in package.dependencies()? {
            if needed != UNUSED_LIBRARY && !names.contains(&needed) && apt.is_library(&needed)? {
                names.push(needed);
            }
        }
        packages.push(package);
    }
    Ok(packages)
}

fn merge_usr(root: &Path) -> Result<()> {
    for name in MERGED_DIRS
        .into_iter()
        .filter(|name| root.join(name).exists() || root.join("usr").join(name).exists())
    {
        if root.join(name).exists() {
            run(Command::new("cp").args(["--archive", name, "usr"]).current_dir(root))?;
            remove_dir(&root.join(name))?;
        }
        symlink(format!("usr/{name}"), root.join(name))?;
    }
    Ok(())
}

/// Removes translations and documentation, except for the licences.
fn remove_manuals(share: &Path) -> Result<()> {
    ["info", "lintian", "locale", "man"].iter().try_for_each(|dir| remove_dir(&share.join(dir)))?;
    run(Command::new("find").arg(share.join("doc")).args([
        "-type",
        "f",
        "!",
        "-name",
        "copyright",
        "-delete",
    ]))
}
