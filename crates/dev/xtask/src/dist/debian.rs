//! Downloads Debian's packages and their source code from the mirror of this machine.
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use super::tools::{list, output, run, write};
use super::{Arch, Result};

/// An apt with a state of its own, which needs no privileges and leaves the system as it is.
pub struct Apt {
    dir: PathBuf,
}

/// A downloaded package.
pub struct Package {
    name: String,
    file: PathBuf,
}

impl Apt {
    /// Fetches the lists of packages for `arch` into `dir`.
    pub fn new(dir: PathBuf, arch: Arch) -> Result<Apt> {
        fs::create_dir_all(dir.join("lists/partial"))?;
        let state = dir.display();
        let arch = arch.name;
        let settings = format!(
            r#"Dir::State "{state}"; Dir::State::status "/dev/null"; Dir::Cache "{state}"; APT::Sandbox::User "root";
            APT::Architecture "{arch}"; Acquire::Languages "none";
            #clear APT::Architectures;
            #clear APT::Update;
            APT::Architectures {{ "{arch}"; }};"#
        );
        write(dir.join("apt.conf"), settings.replace("            ", "") + "\n")?;
        let apt = Apt { dir };
        run(apt.get().arg("update"))?;
        Ok(apt)
    }

    fn get(&self) -> Command {
        let mut get = Command::new("apt-get");
        get.args(["-qq", "-c"]).arg(self.dir.join("apt.conf")).current_dir(&self.dir);
        get
    }

    /// Returns whether a package is a library. Its name does not tell: `zlib1g` is one.
    pub fn is_library(&self, name: &str) -> Result<bool> {
        let mut show = Command::new("apt-cache");
        show.arg("-c").arg(self.dir.join("apt.conf")).args(["show", "--no-all-versions", name]);
        // A virtual package, such as `awk`, has no record.
        let record = String::from_utf8(show.output()?.stdout)?;
        Ok(record.lines().any(|line| matches!(line, "Section: libs" | "Section: oldlibs")))
    }

    pub fn download(&self, name: &str) -> Result<Package> {
        run(self.get().args(["download", name]))?;
        let file = list(&self.dir)?.into_iter().find(|file| file.starts_with(&format!("{name}_")));
        let file = file.ok_or_else(|| format!("apt-get has downloaded no file for {name}"))?;
        Ok(Package { name: name.to_owned(), file: self.dir.join(file) })
    }

    /// Downloads the source code of exactly these versions into `to`. This apt knows no packages afterwards.
    pub fn download_sources(self, packages: &[Package], to: &Path) -> Result<()> {
        let format = "--format=deb-src $(REPO_URI) $(RELEASE) $(COMPONENT)";
        let mirrors =
            output(self.get().args(["indextargets", format, "Created-By: Packages", "Origin: Debian"]))?;
        let mirror_list = self.dir.join("sources.list");
        write(&mirror_list, mirrors + "\n")?;
        let get = || {
            let mut get = self.get();
            get.args(["-o", &format!("Dir::Etc::SourceList={}", mirror_list.display())]);
            get.args(["-o", "Dir::Etc::SourceParts=-"]);
            get
        };
        run(get().arg("update"))?;
        let mut sources = packages.iter().map(Package::source).collect::<Result<Vec<_>>>()?;
        sources.sort();
        sources.dedup();
        fs::create_dir_all(to)?;
        run(get().args(["source", "--download-only", "--only-source"]).args(sources).current_dir(to))
    }
}

impl Package {
    pub fn unpack(&self, to: &Path) -> Result<()> {
        fs::create_dir_all(to)?;
        run(Command::new("dpkg-deb").arg("--extract").arg(&self.file).arg(to))
    }

    /// Lists the package in the image `root`, where scanners for vulnerabilities look if there is no dpkg.
    pub fn register(&self, root: &Path) -> Result<()> {
        let control = output(Command::new("dpkg-deb").arg("--field").arg(&self.file))?;
        write(root.join("var/lib/dpkg/status.d").join(&self.name), control + "\n")
    }

    /// Returns the packages that this one needs. Of alternatives, it returns the first.
    pub fn dependencies(&self) -> Result<Vec<String>> {
        let needed = self.show("${Pre-Depends},${Depends}")?;
        let names = needed.split(',').filter_map(|relation| relation.split_whitespace().next());
        Ok(names.map(str::to_owned).collect())
    }

    /// Returns its source package as `NAME=VERSION`.
    fn source(&self) -> Result<String> {
        self.show("${source:Package}=${source:Version}")
    }

    fn show(&self, format: &str) -> Result<String> {
        output(Command::new("dpkg-deb").args(["--show", "--showformat", format]).arg(&self.file))
    }
}
