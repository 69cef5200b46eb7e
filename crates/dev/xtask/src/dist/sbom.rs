//! Lists the libraries in the programs: as an SBOM in the format CycloneDX, and with the texts of their licences.
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use serde_json::{Value, json};

use super::tools::{cargo, list, output, write};
use super::{Arch, Build, Result, SELECTION, VERSION};

/// Name and version of a crate.
type Crate<'a> = (&'a str, &'a str);

/// Writes the SBOM, and adds `THIRD-PARTY-NOTICES` to the manual. `metadata` is the output of `cargo metadata`.
pub fn write_all(build: &Build<'_>, metadata: &Value) -> Result<()> {
    let (mut sbom, notices) = describe(build.source, build.arch, metadata)?;
    sbom["metadata"]["timestamp"] = build.commit.timestamp.as_str().into();
    write(build.dist.join(format!("{}.cdx.json", build.name())), format!("{sbom:#}\n"))?;
    write(build.work.join("manual/THIRD-PARTY-NOTICES"), notices)
}

/// Returns the SBOM and the notices.
pub fn describe(source: &Path, arch: Arch, metadata: &Value) -> Result<(Value, String)> {
    // Unlike `cargo metadata`, this leaves out what only tests, build scripts and other platforms use.
    let tree = ["tree", "--edges=normal,no-proc-macro", "--prefix=depth", "--target", &arch.target()];
    let tree = output(cargo().args(tree).args(SELECTION).current_dir(source))?;
    let (roots, graph) = parse_tree(&tree);

    let mut components = npm_components(source)?;
    let mut notices: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for (name, dir) in [
        ("Kubernetes", "crates/tools/kubernetes/schema"),
        ("etcdctl console", "crates/tools/console/web/dist"),
    ] {
        for text in licence_texts(&source.join(dir))? {
            notices.entry(text).or_default().push(name.to_owned());
        }
    }

    for &(name, version) in graph.keys() {
        let mut packages = metadata["packages"].as_array().into_iter().flatten();
        let package = packages
            .find(|package| package["name"] == name && package["version"] == version)
            .ok_or_else(|| format!("cargo metadata does not list {name} {version}"))?;
        let licence = package["license"].as_str().unwrap_or_default().replace('/', " OR ");
        let mut component = json!({
            "type": "library",
            "bom-ref": reference((name, version)),
            "name": name,
            "version": version,
            "licenses": [{"expression": licence}],
        });

        // The crates of the workspace are not on crates.io, where the URL would point.
        if !package["source"].is_null() {
            component["purl"] = format!("pkg:cargo/{name}@{}", version.replace('+', "%2B")).into();
            let dir = Path::new(package["manifest_path"].as_str().unwrap_or_default()).with_file_name("");
            let mut texts = licence_texts(&dir)?;
            if texts.is_empty() {
                texts.push(format!("Licensed under {licence}. Authors: {}", package["authors"]));
            }
            for text in texts {
                notices.entry(text).or_default().push(format!("{name} {version}"));
            }
        }
        components.push(component);
    }

    let depends = |from: String, on: &BTreeSet<Crate<'_>>| json!({"ref": from, "dependsOn": on.iter().copied().map(reference).collect::<Vec<_>>()});
    let mut dependencies = vec![depends("balsa".into(), &roots)];
    dependencies.extend(graph.iter().map(|(from, on)| depends(reference(*from), on)));

    let glibc = glibc_version(arch)?;
    components.push(json!({"type": "library", "name": "libc6", "version": glibc, "purl": format!("pkg:deb/debian/libc6@{glibc}")}));
    let sbom = json!({
        "bomFormat": "CycloneDX",
        "specVersion": "1.5",
        "version": 1,
        "metadata": {
            "component": {"type": "application", "bom-ref": "balsa", "name": "balsa", "version": VERSION},
        },
        "components": components,
        "dependencies": dependencies,
    });

    let notices =
        notices.iter().map(|(text, crates)| format!("==== {}\n\n{text}\n\n", crates.join("\n==== ")));
    Ok((sbom, notices.chain([glibc_notice(&glibc)?]).collect()))
}

/// Returns the version of the C library in the static programs.
fn glibc_version(arch: Arch) -> Result<String> {
    let package = arch.qemu().map_or("libc6-dev".into(), |_| format!("libc6-dev-{}-cross", arch.name));
    output(std::process::Command::new("dpkg-query").args(["--show", "--showformat=${Version}", &package]))
}

/// Returns the notice that the LGPL requires.
fn glibc_notice(version: &str) -> Result<String> {
    Ok(format!(
        "==== The GNU C Library, in the static programs (Debian's {version})\n\n\
         Its source is at https://snapshot.debian.org/package/glibc/. To link with another version, run\n\
         `cargo xtask dist` in the source of Balsa.\n\n{}",
        std::fs::read_to_string("/usr/share/common-licenses/LGPL-2.1")?
    ))
}

/// Returns the packages that are bundled in the page of the console.
fn npm_components(source: &Path) -> Result<Vec<Value>> {
    let lock: Value =
        serde_json::from_slice(&std::fs::read(source.join("crates/tools/console/web/package-lock.json"))?)?;
    let bundled =
        lock["packages"].as_object().into_iter().flatten().filter(|(_, package)| package["dev"] != true);
    let components = bundled.filter_map(|(dir, package)| {
        let name = dir.rsplit_once("node_modules/")?.1;
        let version = package["version"].as_str()?;
        let purl = format!("pkg:npm/{}@{version}", name.replace('@', "%40"));
        let licenses = json!([{"expression": package["license"]}]);
        Some(json!({"type": "library", "bom-ref": purl, "purl": purl, "name": name, "version": version, "licenses": licenses}))
    });
    Ok(components.collect())
}

fn reference((name, version): Crate<'_>) -> String {
    format!("{name}@{version}")
}

/// Returns the roots in the output of `cargo tree --prefix=depth`, and the dependencies of each crate.
fn parse_tree(tree: &str) -> (BTreeSet<Crate<'_>>, BTreeMap<Crate<'_>, BTreeSet<Crate<'_>>>) {
    let mut roots = BTreeSet::new();
    let mut graph = BTreeMap::<_, BTreeSet<_>>::new();
    let mut path = Vec::new();
    for line in tree.lines() {
        let rest = line.trim_start_matches(|c: char| c.is_ascii_digit());
        let (Ok(depth), Some((name, rest))) =
            (line[..line.len() - rest.len()].parse(), rest.split_once(" v"))
        else {
            continue;
        };

        let this = (name, rest.split(' ').next().unwrap_or(rest));
        path.truncate(depth);
        match path.last() {
            Some(parent) => graph.entry(*parent).or_default().insert(this),
            None => roots.insert(this),
        };
        graph.entry(this).or_default();
        path.push(this);
    }
    (roots, graph)
}

/// Returns the licences and notices in the directory of a crate, also those of C libraries that it contains.
fn licence_texts(dir: &Path) -> Result<Vec<String>> {
    let mut texts = Vec::new();
    for name in list(dir)? {
        let path = dir.join(&name);
        let name = name.to_uppercase();
        let is_notice =
            ["LICEN", "COPYING", "COPYRIGHT", "NOTICE"].iter().any(|start| name.starts_with(start));
        if path.is_dir() {
            texts.extend(licence_texts(&path)?);
        } else if is_notice && !name.ends_with(".RS") {
            texts.push(String::from_utf8_lossy(&std::fs::read(path)?).trim().to_owned());
        }
    }
    texts.sort();
    texts.dedup();
    Ok(texts)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_bundled_npm_packages_are_listed() {
        let components = npm_components(&Path::new(env!("CARGO_MANIFEST_DIR")).join("../../..")).unwrap();
        let names: Vec<&Value> = components.iter().map(|component| &component["name"]).collect();
        let bundled = [
            "@codemirror/autocomplete",
            "@codemirror/commands",
            "@codemirror/lang-json",
            "@codemirror/lang-yaml",
            "@codemirror/language",
            "@codemirror/lint",
            "@codemirror/search",
            "@codemirror/state",
            "@codemirror/streamparser",
            "@codemirror/view",
            "@lezer/common",
            "@lezer/highlight",
            "@lezer/json",
            "@lezer/lr",
            "@lezer/yaml",
            "@marijn/find-cluster-break",
            "crelt",
            "d3-hierarchy",
            "diff",
            "preact",
            "style-mod",
            "uplot",
            "w3c-keyname",
            "yaml",
        ];
        assert_eq!(names, bundled);
    }

    #[test]
    fn tree_keeps_the_dependencies_of_crates_that_are_listed_twice() {
        let (roots, graph) =
            parse_tree("0a v1.0.0 (/my v2)\n1h2 v0.4.1\n2c v3.0.0\n1c v3.0.0\n\n0d v1.0.0\n1h2 v0.4.1 (*)");
        let (a, h2, c, d) = (("a", "1.0.0"), ("h2", "0.4.1"), ("c", "3.0.0"), ("d", "1.0.0"));
        assert_eq!(roots, [a, d].into());
        assert_eq!(graph, [(a, [h2, c].into()), (h2, [c].into()), (c, [].into()), (d, [h2].into())].into());
    }
}
