//! Reads what the `.proto` files lack from Kubernetes' Go sources: API groups and JSON tags. It relies on the layout of
//! `gofmt`.
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use super::Result;

/// Downloads a module, and returns its directory.
pub fn download(module: &str, version: &str) -> Result<PathBuf> {
    let output = Command::new("go")
        .args(["mod", "download", "-json", &format!("{module}@{version}")])
        .stderr(Stdio::inherit())
        .output()
        .map_err(|error| format!("cannot run go: {error}"))?;
    let report: serde_json::Value = serde_json::from_slice(&output.stdout)?;
    let dir =
        report["Dir"].as_str().ok_or_else(|| format!("cannot download {module}: {}", report["Error"]))?;
    Ok(dir.into())
}

#[derive(Default)]
pub struct Package {
    /// For example `apps/v1`. Packages of helper types have none.
    pub api_version: Option<String>,
    /// Fields by the name of their struct and their number in protobuf.
    pub fields: BTreeMap<(String, i32), Field>,
}

pub struct Field {
    pub type_name: String,
    pub json_tag: String,
    pub is_embedded: bool,
}

impl Package {
    pub fn read(dir: &Path) -> Result<Package> {
        let version = dir.file_name().unwrap_or_default().to_string_lossy();
        let mut package = Package::default();
        for entry in std::fs::read_dir(dir)? {
            let path = entry?.path();
            if path.to_str().is_some_and(|name| name.ends_with(".go") && !name.ends_with("_test.go")) {
                package.scan(&std::fs::read_to_string(path)?, &version);
            }
        }
        Ok(package)
    }

    fn scan(&mut self, source: &str, version: &str) {
        let mut current_struct = "";
        for line in source.lines().filter(|line| !line.trim_start().starts_with("//")) {
            if let Some(group) = between(line, "const GroupName = \"", "\"") {
                self.api_version = Some(format!("{group}/{version}").trim_start_matches('/').to_owned());
            } else if let Some(name) = between(line, "type ", " struct {") {
                current_struct = name;
            } else if let Some((number, field)) = field(line) {
                self.fields.insert((current_struct.to_owned(), number), field);
            }
        }
    }
}

/// Parses the declaration of a field that has tags for JSON and protobuf.
fn field(line: &str) -> Option<(i32, Field)> {
    let (declaration, tags) = line.split_once('`')?;
    let number = between(tags, "protobuf:\"", "\"")?.split(',').nth(1)?.parse().ok()?;
    let json_tag = between(tags, "json:\"", "\"")?.to_owned();
    let mut words = declaration.split_whitespace();
    let type_name = words.next_back()?.to_owned();
    Some((number, Field { type_name, json_tag, is_embedded: words.next().is_none() }))
}

fn between<'a>(text: &'a str, start: &str, end: &str) -> Option<&'a str> {
    Some(text.split_once(start)?.1.split_once(end)?.0)
}
