//! `cargo generate`: compiles `crates/proto/proto/*.proto` into `crates/proto/src/gen`.
use std::path::{Path, PathBuf};

use protox::prost_reflect::prost::Message as _;

/// The messages that hold a password or a token. `crates/proto/src/secrets.rs` implements their `Debug`.
const WITH_SECRETS: [&str; 6] = [
    ".authpb.User",
    ".etcdserverpb.AuthenticateRequest",
    ".etcdserverpb.AuthenticateResponse",
    ".etcdserverpb.AuthUserAddRequest",
    ".etcdserverpb.AuthUserChangePasswordRequest",
    ".etcdserverpb.InternalAuthenticateRequest",
];

/// Generates the code in the source tree.
pub fn run() -> Result<(), Box<dyn std::error::Error>> {
    let proto = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../proto");
    generate(&proto.join("proto"), &proto.join("src/gen"))
}

/// Compiles every `.proto` below `sources` into one file per package below `out`.
pub fn generate(sources: &Path, out: &Path) -> Result<(), Box<dyn std::error::Error>> {
    let mut files: Vec<PathBuf> =
        std::fs::read_dir(sources)?.map(|e| e.map(|e| e.path())).collect::<Result<_, _>>()?;
    files.retain(|f| f.extension().is_some_and(|e| e == "proto"));
    files.sort();
    let descriptors = protox::compile(&files, [sources])?;
    let mut config = prost_build::Config::new();
    config.bytes(["."]).enable_type_names().skip_debug(WITH_SECRETS);
    std::fs::create_dir_all(out)?;
    std::fs::write(out.join("schema.rs"), schema(&descriptors.file)?)?;
    std::fs::write(out.join("methods.rs"), methods(&descriptors.file))?;
    let mut bare = descriptors.clone();
    bare.file.iter_mut().for_each(|file| file.source_code_info = None);
    std::fs::write(out.join("descriptors.bin"), bare.encode_to_vec())?;
    config.out_dir(out).compile_fds(descriptors)?;
    std::fs::write(out.join("SOURCES.fnv"), format!("{:016x}\n", fingerprint(&files)?))?;
    Ok(())
}

/// Returns a table of the fields of every message, for `proto::lenient`.
fn schema(files: &[prost_types::FileDescriptorProto]) -> Result<String, String> {
    let mut messages = std::collections::BTreeMap::new();
    for file in files {
        let mut pending: Vec<_> = file.message_type.iter().map(|m| (file.package().to_owned(), m)).collect();
        while let Some((scope, message)) = pending.pop() {
            let name = format!("{scope}.{}", message.name());
            pending.extend(message.nested_type.iter().map(|m| (name.clone(), m)));
            messages.insert(name, &message.field);
        }
    }

    let index = |name: &str| messages.keys().position(|key| *key == name.trim_start_matches('.'));
    let mut text = format!("static MESSAGES: [(&str, &[(u32, Kind)]); {}] = [\n", messages.len());
    for (name, fields) in &messages {
        let mut kinds = Vec::new();
        for field in *fields {
            use prost_types::field_descriptor_proto::{Label, Type};
            let kind = match field.r#type() {
                Type::Message => format!("Message({})", index(field.type_name()).ok_or(field.type_name())?),
                Type::String => "Text".to_owned(),
                Type::Bytes => "Bytes".to_owned(),
                Type::Bool | Type::Enum | Type::Int32 | Type::Int64 | Type::Uint32 | Type::Uint64 => {
                    if field.label() == Label::Repeated { "Varints" } else { "Varint" }.to_owned()
                }
                other => return Err(format!("{name}: fields of type {other:?} are not supported yet")),
            };
            kinds.push((field.number(), kind));
        }

        kinds.sort();
        let fields: Vec<_> = kinds.iter().map(|(number, kind)| format!("({number}, Kind::{kind})")).collect();
        text += &format!("    ({name:?}, &[{}]),\n", fields.join(", "));
    }
    Ok(text + "];\n")
}

/// Returns the table of methods, for `proto::methods`. The routes of a method in the JSON gateway are the lines
/// `POST /path` of its comment.
fn methods(files: &[prost_types::FileDescriptorProto]) -> String {
    /// Numbers of `FileDescriptorProto.service` and `ServiceDescriptorProto.method`, in the paths of comments.
    const SERVICE: i32 = 6;
    const METHOD: i32 = 2;

    let mut text = String::from("methods! {\n");
    for file in files {
        let locations = file.source_code_info.iter().flat_map(|info| &info.location);
        for (service, service_at) in file.service.iter().zip(0..) {
            for (method, method_at) in service.method.iter().zip(0..) {
                let comment =
                    locations.clone().find(|at| at.path == [SERVICE, service_at, METHOD, method_at]);
                let lines = comment.map_or("", |at| at.leading_comments()).lines();
                let routes: Vec<_> = lines.filter_map(|line| line.trim().strip_prefix("POST ")).collect();

                let short = service.name();
                let name = method.name();
                let variant =
                    format!("{short}{}", name.strip_prefix(short).unwrap_or(name)).replace("KV", "Kv");
                let kind = match (method.client_streaming(), method.server_streaming()) {
                    (false, false) => "Unary",
                    (false, true) => "ServerStream",
                    (true, _) => "BidiStream",
                };
                let [request, response] = [method.input_type(), method.output_type()].map(|name| &name[1..]);
                let service = format!("{}.{short}", file.package());

                text += &format!(
                    "    {variant}: {service:?} {name:?} {kind} {request:?} {response:?} {routes:?}\n"
                );
            }
        }
    }
    text + "}\n"
}

/// FNV-1a hash of the names and contents of the files. A test of `proto` compares it, to detect stale code without a
/// protobuf compiler.
fn fingerprint(files: &[PathBuf]) -> std::io::Result<u64> {
    let mut hash: u64 = 0xcbf2_9ce4_8422_2325;
    for path in files {
        let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        for byte in name.bytes().chain(std::fs::read(path)?) {
            hash = (hash ^ u64::from(byte)).wrapping_mul(0x0000_0100_0000_01b3);
        }
    }
    Ok(hash)
}
