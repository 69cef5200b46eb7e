//! Builds the image: the static programs and Debian's CA certificates, without a shell, as an OCI archive.
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::{Value, json};

use super::tools::{copy, list, output, run, write};
use super::{Build, Result, VERSION};

/// The image omits `benchmark`, which no member needs.
const PROGRAMS: [&str; 3] = ["etcd", "etcdctl", "etcdutl"];

/// The user for containers that do not run as root. It owns the working directory, and thereby new volumes there.
const NON_ROOT: &str = "65532";

/// The version of etcd that the programs report.
pub const ETCD_VERSION: &str = "3.7.1";

/// The newest release of etcd with which the recordings and the random test agree (CONTRIBUTING.md).
const COMPARED_VERSION: &str = "3.7.5";

/// Returns the tags that etcd's operator and kubeadm need, because they read a tag as the version of etcd. The operator
/// takes the first for a downgrade from a later patch release.
fn long_tags() -> [String; 2] {
    [ETCD_VERSION, COMPARED_VERSION].map(|etcd| format!("{etcd}-balsa.{VERSION}"))
}

/// Returns the tags of the image.
fn tags() -> [String; 3] {
    let [reported, compared] = long_tags();
    [VERSION.to_owned(), reported, compared]
}

/// Returns the names for kubeadm, which appends `/etcd` to a repository. No registry can serve another image under them.
fn kubeadm_names() -> [String; 2] {
    long_tags().map(|tag| format!("localhost/balsa/etcd:{tag}"))
}

/// Downloads packages from the mirror of this machine, and returns a root file system with what the programs need.
pub fn base(build: &Build<'_>) -> Result<PathBuf> {
    let (apt, root) = (build.work.join("apt"), build.work.join("root"));
    fs::create_dir_all(apt.join("lists/partial"))?;
    fs::create_dir_all(&root)?;
    // With a state of its own, apt needs no privileges and leaves the system as it is.
    let (dir, arch) = (apt.display(), build.arch.name);
    let settings = format!(
        r#"Dir::State "{dir}"; Dir::State::status "/dev/null"; Dir::Cache "{dir}"; APT::Sandbox::User "root";
        APT::Architecture "{arch}"; Acquire::Languages "none";
        #clear APT::Architectures;
        #clear APT::Update;
        APT::Architectures {{ "{arch}"; }};"#
    );
    write(apt.join("apt.conf"), settings.replace("        ", "") + "\n")?;
    let apt_get = |args: &[&str]| {
        run(Command::new("apt-get").args(["-qq", "-c", "apt.conf"]).args(args).current_dir(&apt))
    };
    apt_get(&["update"])?;
    apt_get(&["download", "base-files", "ca-certificates"])?;
    for file in list(&apt)?.iter().filter(|file| file.ends_with(".deb")) {
        let package = file.split('_').next().unwrap_or_default();
        let unpacked = apt.join(package);
        run(Command::new("dpkg-deb").arg("--extract").arg(apt.join(file)).arg(&unpacked))?;
        // Scanners for vulnerabilities look here in images without dpkg.
        let control = output(Command::new("dpkg-deb").arg("--field").arg(apt.join(file)))?;
        write(root.join("var/lib/dpkg/status.d").join(package), control + "\n")?;
    }
    copy(apt.join("base-files/usr/lib/os-release"), root.join("etc/os-release"))?;
    let copyright = "usr/share/doc/ca-certificates/copyright";
    copy(apt.join("ca-certificates").join(copyright), root.join(copyright))?;
    let authorities = apt.join("ca-certificates/usr/share/ca-certificates/mozilla");
    let certificates = list(&authorities)?.into_iter().map(|file| fs::read_to_string(authorities.join(file)));
    write(
        root.join("etc/ssl/certs/ca-certificates.crt"),
        certificates.collect::<std::io::Result<Vec<_>>>()?.join("\n"),
    )?;
    write(root.join("etc/nsswitch.conf"), "hosts: files dns\n")?;
    // Container runtimes replace this file.
    write(root.join("etc/hosts"), "127.0.0.1 localhost\n::1 localhost\n")?;
    Ok(root)
}

/// Adds the programs to `root`, and writes the image.
pub fn write_image(build: &Build<'_>, root: &Path) -> Result<()> {
    let (layout, layer) = (build.work.join("image"), build.work.join("layer.tar"));
    for program in PROGRAMS {
        copy(build.work.join("static").join(program), root.join("usr/local/bin").join(program))?;
    }
    for file in ["LICENSE", "THIRD-PARTY-NOTICES"] {
        copy(build.work.join("manual").join(file), root.join("usr/share/doc/balsa").join(file))?;
    }
    run(build.tar(root).arg("-cf").arg(&layer).args(list(root)?))?;
    for (dir, owner, mode) in [("tmp", "0", "1777"), ("var/lib/etcd", NON_ROOT, "755")] {
        fs::create_dir_all(root.join(dir))?;
        let attributes = [format!("--owner={owner}"), format!("--group={owner}"), format!("--mode={mode}")];
        run(build.tar(root).args(attributes).arg("-rf").arg(&layer).arg(dir))?;
    }
    let uncompressed = digest(&layer)?;
    run(Command::new("gzip").arg("-n").arg(&layer))?;

    let blob = |file: &Path, kind: &str| -> Result<Value> {
        let digest = digest(file)?;
        copy(file, layout.join(blob_path(&digest)))?;
        let media_type = format!("application/vnd.oci.image.{kind}");
        Ok(json!({"mediaType": media_type, "digest": digest, "size": fs::metadata(file)?.len()}))
    };
    let json_blob = |value: Value, kind: &str| {
        write(build.work.join("blob.json"), value.to_string())?;
        blob(&build.work.join("blob.json"), kind)
    };
    let layer = blob(&layer.with_extension("tar.gz"), "layer.v1.tar+gzip")?;
    let config = json_blob(config(build, &uncompressed), "config.v1+json")?;
    let media_type = "application/vnd.oci.image.manifest.v1+json";
    let manifest = json!({"schemaVersion": 2, "mediaType": media_type, "config": config, "layers": [layer]});
    let mut manifest = json_blob(manifest, "manifest.v1+json")?;
    manifest["platform"] = json!({"os": "linux", "architecture": build.arch.name});
    write(layout.join("index.json"), index(&manifest).to_string())?;
    write(layout.join("oci-layout"), r#"{"imageLayoutVersion":"1.0.0"}"#)?;
    // `docker load` reads this file instead of the index.
    let path = |blob: &Value| blob_path(blob["digest"].as_str().unwrap_or_default());
    let mut names = tags().map(|tag| format!("balsa:{tag}")).to_vec();
    names.extend(kubeadm_names());
    let docker = json!([{"Config": path(&config), "RepoTags": names, "Layers": [path(&layer)]}]);
    write(layout.join("manifest.json"), docker.to_string())?;
    run(build
        .tar(&layout)
        .arg("-cf")
        .arg(build.dist.join(format!("{}.oci.tar", build.name())))
        .args(list(&layout)?))
}

/// Returns the index of the archive, which lists the manifest once for each name.
fn index(manifest: &Value) -> Value {
    let [short, reported, compared] = tags().map(|tag| (format!("docker.io/library/balsa:{tag}"), tag));
    let [kubeadm_reported, kubeadm_compared] = kubeadm_names().map(|name| (name.clone(), name));
    let manifests = [short, reported, kubeadm_reported, compared, kubeadm_compared].map(|(name, tag)| {
        let mut tagged = manifest.clone();
        tagged["annotations"] = json!({
            "org.opencontainers.image.ref.name": tag,
            "io.containerd.image.name": name,
        });
        tagged
    });
    json!({"schemaVersion": 2, "manifests": manifests})
}

/// Returns the configuration of the image. kubeadm runs `etcd` from the path, as root, instead of the command.
fn config(build: &Build<'_>, layer_digest: &str) -> Value {
    json!({
        "created": build.commit.timestamp,
        "os": "linux",
        "architecture": build.arch.name,
        "config": {
            "User": "0",
            "Env": ["PATH=/usr/local/bin"],
            "Cmd": ["/usr/local/bin/etcd"],
            "WorkingDir": "/var/lib/etcd",
            "ExposedPorts": {"2379/tcp": {}, "2380/tcp": {}},
            "Labels": {
                "org.opencontainers.image.title": "Balsa",
                "org.opencontainers.image.version": VERSION,
                "org.opencontainers.image.revision": build.commit.sha,
                "org.opencontainers.image.licenses": env!("CARGO_PKG_LICENSE"),
            },
        },
        "rootfs": {"type": "layers", "diff_ids": [layer_digest]},
        "history": [{"created": build.commit.timestamp, "created_by": "cargo xtask dist"}],
    })
}

fn digest(file: &Path) -> Result<String> {
    let line = output(Command::new("sha256sum").stdin(fs::File::open(file)?))?;
    Ok(format!("sha256:{}", line.split(' ').next().unwrap_or_default()))
}

fn blob_path(digest: &str) -> String {
    format!("blobs/{}", digest.replace(':', "/"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn image_has_tags_for_the_reported_and_the_compared_version() {
        let reported = include_str!("../../../../member/settings/src/version.rs");
        assert!(reported.contains(&format!("ETCD_VERSION: &str = {ETCD_VERSION:?}")));
        let index = index(&json!({}));
        for (at, version) in [(1, ETCD_VERSION), (3, COMPARED_VERSION)] {
            let tag = format!("{version}-balsa.{VERSION}");
            assert_eq!(index["manifests"][at]["annotations"]["org.opencontainers.image.ref.name"], tag);
            assert_eq!(
                index["manifests"][at + 1]["annotations"]["io.containerd.image.name"],
                format!("localhost/balsa/etcd:{tag}")
            );
            assert!(include_str!("../../../../../docs/install.md").contains(&tag), "{tag}");
        }
    }
}
