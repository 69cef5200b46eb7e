//! The schema of the built-in kinds, which `cargo kubernetes-schema` generates. `schema/NOTICE` names its source.
//!
//! The descriptors differ from the published `.proto` files in three ways:
//!
//! - The file of an API is named after its `apiVersion`.
//! - The JSON name of a field is followed by options, as in Go: `hostNetwork,omitempty`. See [`Tag`].
//! - Strings have the type `bytes`, except as keys of maps, because Go also stores strings that are not UTF-8.

use std::sync::LazyLock;

use prost_reflect::{DescriptorPool, FieldDescriptor, MessageDescriptor};

static POOL: LazyLock<DescriptorPool> = LazyLock::new(|| {
    DescriptorPool::decode(include_bytes!("../schema/descriptors.bin").as_slice())
        .expect("the generated descriptors are valid")
});

/// Returns the message of a kind.
pub fn kind(api_version: &str, name: &str) -> Option<MessageDescriptor> {
    let file = POOL.get_file_by_name(api_version)?;
    POOL.get_message_by_name(&format!("{}.{name}", file.package_name()))
}

/// Returns a message that only has the field `metadata`, with the number that is conventional for all kinds.
pub fn only_metadata() -> MessageDescriptor {
    kind("meta.k8s.io/v1", "PartialObjectMetadata").expect("the schema has this message")
}

/// Returns a message for which all fields are unknown.
pub fn no_fields() -> MessageDescriptor {
    kind("meta.k8s.io/v1", "Patch").expect("the schema has this message")
}

/// How a field appears in JSON.
pub struct Tag<'a> {
    pub name: &'a str,
    /// Whether zero means "not set". Kubernetes stores all fields that are not pointers in Go, even if they are not set.
    pub omits_zero: bool,
    /// Whether the fields of this message appear in its parent.
    pub is_inline: bool,
    /// Whether the field contains bytes instead of text.
    pub is_base64: bool,
}

impl<'a> Tag<'a> {
    pub fn of(field: &'a FieldDescriptor) -> Tag<'a> {
        let (name, options) = field.json_name().split_once(',').unwrap_or((field.json_name(), ""));
        Tag {
            name,
            omits_zero: options.contains("omitempty"),
            is_inline: options.contains("inline"),
            is_base64: options.contains("base64"),
        }
    }
}
