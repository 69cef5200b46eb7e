//! `cargo kubernetes-schema`: compiles Kubernetes' published schema into the descriptors that
//! `crates/tools/kubernetes/src/schema.rs` describes. Needs `go` to download the modules.
mod go;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use prost_types::field_descriptor_proto::{Label, Type};
use prost_types::{DescriptorProto, FieldDescriptorProto, FileDescriptorSet};
use protox::file::{File, FileResolver};
use protox::prost_reflect::prost::Message as _;

type Result<T, E = Box<dyn std::error::Error>> = std::result::Result<T, E>;

/// Versions of the modules, newest first. `v0.N` belongs to Kubernetes 1.N.
const VERSIONS: [&str; 2] = ["v0.37.4", "v0.34.1"];

const MODULES: [&str; 4] =
    ["k8s.io/api", "k8s.io/apimachinery", "k8s.io/apiextensions-apiserver", "k8s.io/kube-aggregator"];

/// Writes the descriptors to the source tree.
pub fn run() -> Result<()> {
    let mut set = FileDescriptorSet::default();
    for version in VERSIONS {
        for old in compile(version)?.file {
            if let Some(file) = set.file.iter_mut().find(|file| file.package == old.package) {
                file.dependency.extend(old.dependency);
                file.dependency.sort();
                file.dependency.dedup();
                add_dropped(&mut file.message_type, old.message_type);
            } else {
                set.file.push(old);
            }
        }
    }
    let out = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tools/kubernetes/schema/descriptors.bin");
    Ok(std::fs::write(out, set.encode_to_vec())?)
}

/// Adds the messages and fields that only an older release has.
fn add_dropped(messages: &mut Vec<DescriptorProto>, older: Vec<DescriptorProto>) {
    for mut old in older {
        if let Some(message) = messages.iter_mut().find(|message| message.name == old.name) {
            old.field.retain(|field| {
                message.field.iter().all(|new| new.number != field.number && new.name != field.name)
            });
            message.field.extend(old.field);
            add_dropped(&mut message.nested_type, old.nested_type);
        } else {
            messages.push(old);
        }
    }
}

fn compile(version: &str) -> Result<FileDescriptorSet> {
    let mut sources = Sources::default();
    for module in MODULES {
        sources.add(module, &go::download(module, version)?)?;
    }
    let mut packages = BTreeMap::new();
    for (name, path) in &sources.0 {
        packages.insert(name.clone(), go::Package::read(&path.with_file_name(""))?);
    }
    let mut set = protox::Compiler::with_file_resolver(sources)
        .include_imports(true)
        .open_files(packages.keys())?
        .file_descriptor_set();
    for file in &mut set.file {
        let (package, scope) = (&packages[file.name()], format!(".{}.", file.package()));
        file.message_type.iter_mut().for_each(|message| adapt(message, package, &scope));
        file.options = None;
        for name in file.name.iter_mut().chain(&mut file.dependency) {
            if let Some(api_version) = &packages[name.as_str()].api_version {
                name.clone_from(api_version);
            }
        }
    }
    Ok(set)
}

/// Paths of the `.proto` files, by the names under which they are imported.
#[derive(Default)]
struct Sources(BTreeMap<String, PathBuf>);

impl Sources {
    fn add(&mut self, name: &str, path: &Path) -> Result<()> {
        if path.ends_with("generated.proto") {
            self.0.insert(name.to_owned(), path.to_owned());
        } else if path.is_dir() && !path.ends_with("testapigroup") {
            for entry in std::fs::read_dir(path)? {
                let entry = entry?;
                self.add(&format!("{name}/{}", entry.file_name().display()), &entry.path())?;
            }
        }
        Ok(())
    }
}

impl FileResolver for Sources {
    fn open_file(&self, name: &str) -> Result<File, protox::Error> {
        File::open(name, self.0.get(name).ok_or_else(|| protox::Error::file_not_found(name))?)
    }
}

/// Adds the JSON tags to a message, turns its strings into bytes, and makes its type names relative to `scope`.
fn adapt(message: &mut DescriptorProto, package: &go::Package, scope: &str) {
    let name = message.name().to_owned();
    let is_map_entry = message.options.as_ref().is_some_and(|options| options.map_entry());
    for field in &mut message.field {
        let go_field = package.fields.get(&(name.clone(), field.number()));
        field.json_name = go_field.map(|go_field| tag(field, go_field)).filter(|tag| tag != field.name());
        let is_map_key = is_map_entry && field.name() == "key";
        if field.r#type() == Type::String && !is_map_key {
            field.set_type(Type::Bytes);
        }
        if let Some(relative) = field.type_name().strip_prefix(scope) {
            field.type_name = Some(relative.to_owned());
        }
    }
    message.nested_type.iter_mut().for_each(|nested| adapt(nested, package, scope));
}

/// Returns the JSON name of a field, followed by its options.
fn tag(field: &FieldDescriptorProto, go_field: &go::Field) -> String {
    let go::Field { type_name, json_tag, is_embedded } = go_field;
    let (name, options) = json_tag.split_once(',').unwrap_or((json_tag.as_str(), ""));
    let is_scalar = field.r#type() != Type::Message && field.label() != Label::Repeated;
    let mut parts = vec![if matches!(name, "" | "-") { field.name() } else { name }];
    if *is_embedded && name.is_empty() {
        parts.push("inline");
    }
    if is_scalar && options.contains("omitempty") && !type_name.starts_with('*') {
        parts.push("omitempty");
    }
    if type_name.ends_with("[]byte") {
        parts.push("base64");
    }
    parts.join(",")
}
