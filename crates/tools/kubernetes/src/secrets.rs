//! Recognizes Secrets without decoding them, because they may be damaged or part of another value.

/// Returns whether a key is below a folder `secrets/`.
pub fn is_below_secrets(key: &[u8]) -> bool {
    key.split(|byte| *byte == b'/').rev().skip(1).any(|folder| folder == b"secrets")
}

/// Returns whether a value has a kind that starts with `Secret` at any depth, in protobuf, JSON, YAML or CBOR.
pub fn names_secret_kind(value: &[u8]) -> bool {
    // The letters are the headers of the strings `Secret` and `SecretList` in CBOR.
    const SEPARATORS: &[u8] = b" \t\r\n\"':=\\FfJj";
    let value = &*usage::kubestore::expand(value);
    memchr::memmem::find_iter(value, b"Secret").any(|at| {
        let before = &value[..at];
        let name_end = before.iter().rposition(|byte| !SEPARATORS.contains(byte));
        // In protobuf, the kind follows the API version, the key of its field and its length.
        let follows_version = matches!(before, [.., b'v', b'1', 0x12, _]);
        follows_version || name_end.is_some_and(|end| before[..=end].ends_with(b"kind"))
    })
}
