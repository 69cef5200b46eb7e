//! The prefix under which a key is counted.

/// Longer prefixes are cut.
pub const PREFIX_BYTES_MAX: usize = 120;
/// A shorter word at the start of a key may be part of a random name.
const WORD_BYTES_MIN: usize = 3;

/// Returns the first two directories of a key, such as `/registry/pods/`, or three if the second has a dot, like the
/// API groups of Kubernetes. Without a directory, returns the leading words, such as `job-`.
#[inline]
pub fn prefix_of(key: &[u8]) -> &[u8] {
    let key = &key[..key.len().min(PREFIX_BYTES_MAX)];
    let next = |from: usize| Some(from + memchr::memchr(b'/', key.get(from..)?)? + 1);
    let Some(first) = next(1) else { return words(key) };
    match next(first) {
        Some(second) if key[first..second].contains(&b'.') => &key[..next(second).unwrap_or(second)],
        second => &key[..second.unwrap_or(first)],
    }
}

fn words(key: &[u8]) -> &[u8] {
    let len = key.iter().take_while(|byte| matches!(byte, b'a'..=b'z' | b'-'..=b'/' | b'_' | b':')).count();
    &key[..if len < WORD_BYTES_MIN { 0 } else { len }]
}

/// Returns a prefix as text, escaped if it is not UTF-8. It may contain control characters.
pub fn prefix_text(prefix: &[u8]) -> String {
    std::str::from_utf8(prefix).map_or_else(|_| prefix.escape_ascii().to_string(), str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefix_names_a_kind_or_a_tenant() {
        for (key, prefix) in [
            ("/registry/pods/a.b/c", "/registry/pods/"),
            ("/registry/pods/", "/registry/pods/"),
            ("/registry/example.com/widgets/a/b", "/registry/example.com/widgets/"),
            ("/tenants/example.com/key", "/tenants/example.com/"),
            ("a/b", "a/"),
            ("job-17", "job-"),
            ("compact_rev_key", "compact_rev_key"),
            ("e3b0c442", ""),
            ("", ""),
        ] {
            assert_eq!(prefix_text(prefix_of(key.as_bytes())), prefix);
        }
        assert_eq!(prefix_of(&[b'k'; 9999]).len(), PREFIX_BYTES_MAX);
        assert_eq!(prefix_text(b"\xff/"), "\\xff/");
    }
}
