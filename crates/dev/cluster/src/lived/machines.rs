//! What the machines of a cluster have before a member starts: mounts, certificates, a configuration file and a user.
//!
//! Certificates are in the folder `pki` of the cluster, with the layout that `etcdutl init` gives it. Each member gets
//! a copy of its part in [`Member::config_dir`].

use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

use super::{SERVICE_USER, Trait};
use crate::pki::{TestCa, Usage};
use crate::reference::{Release, Version};
use crate::settings::CONFIG_FILE;
use crate::{Cluster, Member, process};

/// The files with which a client trusts the members and is their user `root`.
#[derive(Clone, Debug)]
pub struct ClientFiles {
    /// The certificate of the CA.
    pub ca: PathBuf,
    /// The certificate of the client.
    pub cert: PathBuf,
    /// The key of the client.
    pub key: PathBuf,
}

/// A directory that is mounted on itself until this is dropped. It cannot be removed or renamed, and no file can be
/// moved into it without a copy. A program that is killed leaves the mount, so it should have its own namespace.
pub(crate) struct Mount(PathBuf);

impl Drop for Mount {
    fn drop(&mut self) {
        let _ = process::run(process::command("umount").arg("--lazy").arg(&self.0));
    }
}

impl Cluster {
    /// Returns the files of a client if the cluster has TLS.
    #[must_use]
    pub fn client_files(&self) -> Option<ClientFiles> {
        let [ca, cert, key] =
            ["ca.pem", "root.pem", "root.key"].map(|file| self.pki().join("admin").join(file));
        self.setup.lived.has_tls().then_some(ClientFiles { ca, cert, key })
    }

    /// Returns the variables with which `etcdctl` reaches all members.
    #[must_use]
    pub fn client_variables(&self) -> Vec<(&'static str, String)> {
        let urls = Vec::from_iter(self.members.iter().map(Member::client_url));
        let mut variables = vec![("ETCDCTL_ENDPOINTS", urls.join(","))];
        if let Some(ClientFiles { ca, cert, key }) = self.client_files() {
            let files = [("ETCDCTL_CACERT", ca), ("ETCDCTL_CERT", cert), ("ETCDCTL_KEY", key)];
            variables.extend(files.map(|(name, path)| (name, path.display().to_string())));
        }
        variables
    }

    /// Gives a file or directory, with all below it, to the user of the members.
    ///
    /// # Errors
    /// The owner cannot be changed.
    pub fn give_to_members(&self, path: &Path) -> Result<(), String> {
        if self.setup.lived.has(Trait::Init) {
            process::run(
                process::command("chown").args(["-R", &format!("{SERVICE_USER}:{SERVICE_USER}")]).arg(path),
            )?;
        }
        Ok(())
    }

    fn pki(&self) -> PathBuf {
        self.setup.dir.join("pki")
    }
}

/// Sets up the machines of all members.
pub(crate) fn install(cluster: &mut Cluster) -> Result<(), String> {
    let lived = cluster.setup.lived.clone();
    if lived.has(Trait::Init) {
        run_init(cluster)?;
        // A service owns the parent of its data directory.
        let dir = &cluster.setup.dir;
        std::os::unix::fs::chown(dir, Some(SERVICE_USER), None).map_err(failed(dir))?;
    } else if lived.has_tls() {
        issue_certificates(cluster)?;
    }

    for at in 0..cluster.members.len() {
        let member = &cluster.members[at];
        let data_volume = (lived.has(Trait::Mounts) || member.data_dir.exists()).then_some(&*member.data_dir);
        let volumes = data_volume.into_iter().chain(member.wal_dir.as_deref().and_then(Path::parent));
        for volume in Vec::from_iter(volumes.map(Path::to_owned)) {
            fs::create_dir_all(&volume).map_err(failed(&volume))?;
            fs::set_permissions(&volume, fs::Permissions::from_mode(0o700)).map_err(failed(&volume))?;
            cluster.give_to_members(&volume)?;
            if lived.has(Trait::Mounts) {
                cluster.mounts.extend(mount(&volume)?);
            }
        }
        if lived.has_tls() {
            install_certificates(cluster, at)?;
        }
    }
    Ok(())
}

/// Makes `dir` look like the root of a file system. Mounts nothing if the caller has mounted one there.
fn mount(dir: &Path) -> Result<Option<Mount>, String> {
    let lost_and_found = dir.join("lost+found");
    fs::create_dir_all(&lost_and_found).map_err(failed(dir))?;
    fs::set_permissions(&lost_and_found, fs::Permissions::from_mode(0o700)).map_err(failed(dir))?;
    std::os::unix::fs::chown(&lost_and_found, Some(0), Some(0)).map_err(failed(dir))?;

    let device = |path: &Path| fs::metadata(path).map(|metadata| metadata.dev()).map_err(failed(dir));
    if device(dir)? != device(&dir.join(".."))? {
        return Ok(None);
    }
    process::run(process::command("mount").arg("--bind").args([dir, dir]))?;
    Ok(Some(Mount(dir.to_owned())))
}

fn run_init(cluster: &Cluster) -> Result<(), String> {
    let mut command = process::command(etcdutl_for_init(cluster)?);
    command.arg("init").arg(cluster.pki());
    for (at, member) in cluster.members.iter().enumerate() {
        // `init` wants another address for each member. All certificates are also valid for 127.0.0.1.
        let addresses = match member.address {
            address if address.is_loopback() => format!("127.0.0.{}", at + 1),
            address => format!("{address},127.0.0.1"),
        };
        command.arg(format!("{}={addresses}", member.name));
    }
    process::run(&mut command).map(drop)
}

/// Returns the tool of the Balsa that has written the files, or of one that runs now, or the one beside this program.
fn etcdutl_for_init(cluster: &Cluster) -> Result<PathBuf, String> {
    if cluster.setup.lived.writer() == Some(Release::Balsa) {
        return Ok(Release::Balsa.find()?.etcdutl);
    }
    let is_balsa = |program: &&PathBuf| Version::of(program).is_ok_and(|version| version.is_balsa);
    let neighbour = match cluster.setup.programs.iter().find(is_balsa) {
        Some(balsa) => balsa.clone(),
        None => std::env::current_exe().map_err(|error| error.to_string())?,
    };
    Ok(neighbour.with_file_name("etcdutl"))
}

/// Issues certificates from one CA for clients and peers, as kubeadm does.
fn issue_certificates(cluster: &Cluster) -> Result<(), String> {
    let pki = cluster.pki();
    fs::create_dir_all(pki.join("ca")).map_err(failed(&pki))?;
    let authority = TestCa::new(&pki.join("ca"), "ca");
    let copy = |from: &str, to: String| {
        let to = pki.join(to);
        let dir = to.parent().unwrap_or(&pki);
        fs::create_dir_all(dir).and_then(|()| fs::copy(pki.join(from), &to)).map(drop).map_err(failed(&to))
    };
    copy("ca/ca.pem", "ca/peer-ca.pem".into())?;
    copy("ca/ca.key", "ca/peer-ca.key".into())?;

    let root = authority.issue("root", Usage::Client);
    for (from, to) in [("ca/ca.pem", "ca.pem"), (&root.cert, "root.pem"), (&root.key, "root.key")] {
        copy(from, format!("admin/{to}"))?;
    }
    for Member { name, address, .. } in &cluster.members {
        let own = authority.issue_as(name, name, Usage::Both, &format!("IP:{address},IP:127.0.0.1"));
        for (role, ca) in [("server", "ca"), ("peer", "peer-ca")] {
            copy("ca/ca.pem", format!("{name}/{ca}.pem"))?;
            copy(&own.cert, format!("{name}/{role}.pem"))?;
            copy(&own.key, format!("{name}/{role}.key"))?;
        }
    }
    Ok(())
}

/// Copies the folder of a member to its machine, and lets its settings name the copies.
fn install_certificates(cluster: &mut Cluster, at: usize) -> Result<(), String> {
    let folder = cluster.pki().join(&cluster.members[at].name);
    let member = &mut cluster.members[at];
    let dir = member.config_dir.clone();
    process::run(process::command("cp").arg("-r").args([&folder, &dir]))?;
    if member.lived.has(Trait::Init) {
        let path = dir.join(CONFIG_FILE);
        let text = fs::read_to_string(&path).map_err(failed(&path))?;
        let text = text.replace("/etc/etcd", &dir.display().to_string());
        // Tests choose the ports and change the members themselves.
        let is_kept =
            |line: &&str| !line.starts_with("listen-metrics-urls:") && !line.starts_with("rescue-file:");
        let lines = text.lines().filter(is_kept);
        let lines =
            lines.map(|line| if line.starts_with("members-file:") { "auto-bootstrap: true" } else { line });
        fs::write(path.with_extension("init"), Vec::from_iter(lines).join("\n")).map_err(failed(&path))?;
    } else {
        member.tls_flags = tls_flags(&dir);
    }
    cluster.give_to_members(&dir)
}

/// Returns the flags for the certificates in the configuration directory `dir`.
pub(super) fn tls_flags(dir: &Path) -> Vec<String> {
    let dir = dir.display();
    let flags = |(prefix, role)| {
        [
            format!("--{prefix}cert-file={dir}/{role}.pem"),
            format!("--{prefix}key-file={dir}/{role}.key"),
            format!("--{prefix}trusted-ca-file={dir}/{prefix}ca.pem"),
            format!("--{prefix}client-cert-auth=true"),
        ]
    };
    [("", "server"), ("peer-", "peer")].into_iter().flat_map(flags).collect()
}

pub(super) fn failed(path: &Path) -> impl Fn(std::io::Error) -> String {
    move |error| format!("{}: {error}", path.display())
}
