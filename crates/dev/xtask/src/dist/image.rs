//! Builds the images as OCI archives. The default one has the static programs and Debian's CA certificates. The other
//! adds a layer with a shell.
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::{Value, json};

use super::debian::Apt;
use super::tools::{copy, list, output, run, write};
use super::{Build, Result, VERSION};

/// The image omits `benchmark`, which no member needs.
const PROGRAMS: [&str; 3] = ["etcd", "etcdctl", "etcdutl"];

/// The user for containers that do not run as root. It owns the working directory, and thereby new volumes there.
pub const NON_ROOT: &str = "65532";

/// The version of etcd that the programs report.
pub const ETCD_VERSION: &str = "3.7.5";

/// What tells the two images apart.
struct Variant {
    /// Ends the tags and the name of the archive.
    suffix: &'static str,
    path: &'static str,
    licenses: &'static str,
}

const DEFAULT: Variant = Variant { suffix: "", path: "/usr/local/bin", licenses: env!("CARGO_PKG_LICENSE") };
const SHELL: Variant = Variant {
    suffix: "-shell",
    path: "/usr/local/bin:/usr/bin:/bin",
    licenses: concat!(env!("CARGO_PKG_LICENSE"), " AND GPL-3.0-or-later AND LicenseRef-see-usr-share-doc"),
};

impl Variant {
    /// Returns the tag that etcd's operator and kubeadm need, because they read a tag as the version of etcd.
    fn long_tag(&self) -> String {
        format!("{ETCD_VERSION}-balsa.{VERSION}{}", self.suffix)
    }

    fn tags(&self) -> [String; 2] {
        [format!("{VERSION}{}", self.suffix), self.long_tag()]
    }

    /// Returns the name for kubeadm, which appends `/etcd` to a repository. No registry can serve another image under
    /// it.
    fn kubeadm_name(&self) -> String {
        format!("localhost/balsa/etcd:{}", self.long_tag())
    }
}

/// A compressed archive of files.
struct Layer {
    file: PathBuf,
    uncompressed_digest: String,
}

impl Layer {
    fn compress(tar: &Path) -> Result<Layer> {
        let uncompressed_digest = digest(tar)?;
        run(Command::new("gzip").arg("-n").arg(tar))?;
        Ok(Layer { file: tar.with_extension("tar.gz"), uncompressed_digest })
    }
}

/// Returns a root file system with what the programs need.
pub fn base(build: &Build<'_>, apt: &Apt) -> Result<PathBuf> {
    let unpacked = build.work.join("debian");
    let root = build.work.join("root");
    for name in ["base-files", "ca-certificates"] {
        let package = apt.download(name)?;
        package.unpack(&unpacked)?;
        package.register(&root)?;
        let copyright = format!("usr/share/doc/{name}/copyright");
        copy(unpacked.join(&copyright), root.join(&copyright))?;
    }
    copy(unpacked.join("usr/lib/os-release"), root.join("etc/os-release"))?;
    let authorities = unpacked.join("usr/share/ca-certificates/mozilla");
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

/// Adds the programs to `root`, and writes it as one image without the files in `shell`, and as one with them.
pub fn write_images(build: &Build<'_>, root: &Path, shell: &Path) -> Result<()> {
    let root_tar = build.work.join("root.tar");
    let shell_tar = build.work.join("shell.tar");
    for program in PROGRAMS {
        copy(build.work.join("static").join(program), root.join("usr/local/bin").join(program))?;
    }
    for file in ["LICENSE", "THIRD-PARTY-NOTICES"] {
        copy(build.work.join("manual").join(file), root.join("usr/share/doc/balsa").join(file))?;
    }
    run(build.tar(root).arg("-cf").arg(&root_tar).args(list(root)?))?;
    for (dir, owner, mode) in [("tmp", "0", "1777"), ("var/lib/etcd", NON_ROOT, "755")] {
        fs::create_dir_all(root.join(dir))?;
        let attributes = [format!("--owner={owner}"), format!("--group={owner}"), format!("--mode={mode}")];
        run(build.tar(root).args(attributes).arg("-rf").arg(&root_tar).arg(dir))?;
    }
    run(build.tar(shell).arg("-cf").arg(&shell_tar).args(list(shell)?))?;
    let layers = [Layer::compress(&root_tar)?, Layer::compress(&shell_tar)?];
    write_image(build, &DEFAULT, &layers[..1])?;
    write_image(build, &SHELL, &layers)
}

fn write_image(build: &Build<'_>, variant: &Variant, layers: &[Layer]) -> Result<()> {
    let layout = build.work.join(format!("image{}", variant.suffix));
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

    let config = json_blob(config(build, variant, layers), "config.v1+json")?;
    let layers =
        layers.iter().map(|layer| blob(&layer.file, "layer.v1.tar+gzip")).collect::<Result<Vec<_>>>()?;
    let media_type = "application/vnd.oci.image.manifest.v1+json";
    let manifest = json!({"schemaVersion": 2, "mediaType": media_type, "config": config, "layers": layers});
    let mut manifest = json_blob(manifest, "manifest.v1+json")?;
    manifest["platform"] = json!({"os": "linux", "architecture": build.arch.name});

    write(layout.join("index.json"), index(variant, &manifest).to_string())?;
    write(layout.join("oci-layout"), r#"{"imageLayoutVersion":"1.0.0"}"#)?;

    // `docker load` reads this file instead of the index.
    let path = |blob: &Value| blob_path(blob["digest"].as_str().unwrap_or_default());
    let mut names = variant.tags().map(|tag| format!("balsa:{tag}")).to_vec();
    names.push(variant.kubeadm_name());
    let layers: Vec<String> = layers.iter().map(path).collect();
    let docker = json!([{"Config": path(&config), "RepoTags": names, "Layers": layers}]);
    write(layout.join("manifest.json"), docker.to_string())?;

    let archive = build.dist.join(format!("{}{}.oci.tar", build.name(), variant.suffix));
    run(build.tar(&layout).arg("-cf").arg(archive).args(list(&layout)?))
}

/// Returns the index of the archive, which lists the manifest once for each name.
fn index(variant: &Variant, manifest: &Value) -> Value {
    let [short, long] = variant.tags().map(|tag| (format!("docker.io/library/balsa:{tag}"), tag));
    let kubeadm = (variant.kubeadm_name(), variant.kubeadm_name());
    let manifests = [short, long, kubeadm].map(|(name, tag)| {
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
fn config(build: &Build<'_>, variant: &Variant, layers: &[Layer]) -> Value {
    let digests: Vec<&str> = layers.iter().map(|layer| layer.uncompressed_digest.as_str()).collect();
    let step = json!({"created": build.commit.timestamp, "created_by": "cargo xtask dist"});
    json!({
        "created": build.commit.timestamp,
        "os": "linux",
        "architecture": build.arch.name,
        "config": {
            "User": "0",
            "Env": [format!("PATH={}", variant.path)],
            "Cmd": ["/usr/local/bin/etcd"],
            "WorkingDir": "/var/lib/etcd",
            "ExposedPorts": {"2379/tcp": {}, "2380/tcp": {}},
            "Labels": {
                "org.opencontainers.image.title": "Balsa",
                "org.opencontainers.image.version": VERSION,
                "org.opencontainers.image.revision": build.commit.sha,
                "org.opencontainers.image.licenses": variant.licenses,
            },
        },
        "rootfs": {"type": "layers", "diff_ids": digests},
        "history": vec![step; layers.len()],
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
    fn image_has_one_long_tag_with_the_reported_version() {
        let reported = include_str!("../../../../member/settings/src/version.rs");
        assert!(reported.contains(&format!("ETCD_VERSION: &str = {ETCD_VERSION:?}")));
        let index = index(&DEFAULT, &json!({}));
        let tag = format!("{ETCD_VERSION}-balsa.{VERSION}");
        assert_eq!(index["manifests"].as_array().map(Vec::len), Some(3));
        assert_eq!(index["manifests"][1]["annotations"]["org.opencontainers.image.ref.name"], tag);
        assert_eq!(
            index["manifests"][2]["annotations"]["io.containerd.image.name"],
            format!("localhost/balsa/etcd:{tag}")
        );
        assert!(include_str!("../../../../../docs/install.md").contains(&tag), "{tag}");
    }
}
