//! What members and tools both know about how Kubernetes stores objects: the parts of a key, and compressed values.

use std::borrow::Cow;
use std::io::Read;

/// The usual ends of `--etcd-prefix`.
pub const PREFIXES: [&str; 2] = ["/registry/", "/kubernetes.io/"];
/// The namespaces that the control plane and the nodes need.
pub const SYSTEM_NAMESPACES: [&str; 2] = ["kube-system", "kube-node-lease"];
/// The beginning of a compressed value. The format, a CRC-32C of all other bytes, and the body follow it.
pub const COMPRESSED_PREFIX: &[u8] = b"\0k8s";
/// The body is the object itself, because compression would not have shrunk it.
const STORED: u8 = 0;
/// The body is the length of the object as a varint, and the stream.
const DEFLATE: u8 = 1;
/// The API server accepts requests of 3 MiB.
const OBJECT_BYTES_MAX: usize = 8 << 20;

/// Returns the length of the resource at the start of `path`. The name of an API group always has a dot.
pub fn resource_len(path: &[u8]) -> Option<usize> {
    let mut slashes = memchr::memchr_iter(b'/', path);
    let first = &path[..slashes.next()?];
    if first.contains(&b'.') || first == b"services" { slashes.next() } else { Some(first.len()) }
}

/// Returns the namespace in `RESOURCE/NAMESPACE/NAME`.
pub fn namespace(path: &[u8]) -> Option<&[u8]> {
    let rest = &path[resource_len(path)? + 1..];
    Some(&rest[..memchr::memchr(b'/', rest)?])
}

/// Returns the namespace of a key below one of the [`PREFIXES`].
pub fn namespace_of_key(key: &[u8]) -> Option<&[u8]> {
    PREFIXES.iter().find_map(|prefix| namespace(key.strip_prefix(prefix.as_bytes())?))
}

/// Returns the object in a compressed value, and any other value as it is. A damaged value keeps its prefix, and
/// so does one in an unknown format.
pub fn expand(value: &[u8]) -> Cow<'_, [u8]> {
    match checked_frame(value) {
        Some((STORED, object)) => Cow::Borrowed(object),
        Some((DEFLATE, body)) => inflate(body).map_or(Cow::Borrowed(value), Cow::Owned),
        _ => Cow::Borrowed(value),
    }
}

/// Returns the format of an intact compressed value, if [`expand`] does not know it.
pub fn unknown_format(value: &[u8]) -> Option<u8> {
    checked_frame(value).map(|(format, _)| format).filter(|format| ![STORED, DEFLATE].contains(format))
}

/// Returns the format and the body of a compressed value whose checksum is right.
fn checked_frame(value: &[u8]) -> Option<(u8, &[u8])> {
    let (format, rest) = value.strip_prefix(COMPRESSED_PREFIX)?.split_first()?;
    let (crc, body) = rest.split_first_chunk()?;
    let expected = crc32c::crc32c_append(crc32c::crc32c(&value[..=COMPRESSED_PREFIX.len()]), body);
    (expected == u32::from_le_bytes(*crc)).then_some((*format, body))
}

fn inflate(mut body: &[u8]) -> Option<Vec<u8>> {
    let len = prost::decode_length_delimiter(&mut body).ok().filter(|len| *len <= OBJECT_BYTES_MAX)?;
    let mut object = Vec::new();
    flate2::read::DeflateDecoder::new(body).take(len as u64 + 1).read_to_end(&mut object).ok()?;
    (object.len() == len).then_some(object)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_frame_is_expanded_and_an_unknown_one_is_not_damaged() {
        let frame =
            |head: &[u8]| [head, &crc32c::crc32c(&[head, b"{}"].concat()).to_le_bytes(), b"{}"].concat();
        assert_eq!(expand(&frame(b"\0k8s\0")), &b"{}"[..]);
        assert_eq!(unknown_format(&frame(b"\0k8s\0")), None);
        assert_eq!(unknown_format(&frame(b"\0k8s\x07")), Some(7));
    }

    #[test]
    fn only_a_whole_value_is_expanded() {
        // One stored block with two bytes.
        let compressed = |len: u8| {
            let body = [len, 1, 2, 0, 0xfd, 0xff, b'{', b'}'];
            let crc = crc32c::crc32c(&[b"\0k8s\x01", &body[..]].concat());
            [&b"\0k8s\x01"[..], &crc.to_le_bytes(), &body].concat()
        };
        assert_eq!(expand(&compressed(2)), &b"{}"[..]);
        let mut flipped = compressed(2);
        flipped[15] ^= 1;
        for value in [compressed(1), compressed(3), flipped] {
            assert_eq!(expand(&value), value);
        }
    }
}
