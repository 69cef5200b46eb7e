//! What all objects have in common: a header, compression, and encryption or a checksum. Both cover the name.

use aws_lc_rs::aead::{Aad, Nonce};
use aws_lc_rs::digest::{Context, SHA256, SHA256_OUTPUT_LEN};
use bytes::{Buf, Bytes};

use crate::name::Name;
use crate::{Error, Keys};

const MAGIC: &[u8] = b"BALSABK";
const VERSION: u8 = 1;
const HEADER_BYTES: usize = 56;
/// No LZ4 block expands by more than this factor.
const RATIO_MAX: u64 = 255;

/// Returns the SHA-256 of the concatenated `parts`.
pub fn hash(parts: &[&[u8]]) -> Bytes {
    let mut context = Context::new(&SHA256);
    for part in parts {
        context.update(part);
    }
    Bytes::copy_from_slice(context.finish().as_ref())
}

/// Each object has a key of its own, so the nonce can be constant.
fn nonce() -> Nonce {
    Nonce::assume_unique_for_key([0; 12])
}

/// Encodes an object. `salt` must be random.
pub fn seal(keys: &Keys, name: Name, salt: [u8; 32], content: &[u8]) -> Bytes {
    let id = keys.current_id().to_be_bytes();
    let len = (content.len() as u64).to_be_bytes();
    let header = [MAGIC, &[VERSION], &id, &len, &salt].concat();
    let context = [&header, name.to_string().as_bytes()].concat();

    let mut body = lz4_flex::block::compress(content);
    let trailer = match keys.0.first() {
        Some(key) => {
            let tag = key.derive(&salt).seal_in_place_separate_tag(nonce(), Aad::from(&context), &mut body);
            Bytes::copy_from_slice(tag.expect("objects are below the size limit of GCM").as_ref())
        }
        None => hash(&[&context, &body]),
    };
    [&header[..], &body, &trailer].concat().into()
}

/// Checks and decodes an object. With keys, an unencrypted object is refused, because anybody could have written it.
pub fn open(keys: &Keys, name: Name, object: &[u8]) -> Result<Bytes, Error> {
    let changed = || Error::damaged(name, "was changed, truncated or renamed");
    let unreadable = |what: &str| Error::Unreadable { name: name.to_string(), what: what.into() };
    let (header, body) = object.split_at_checked(HEADER_BYTES).ok_or_else(changed)?;
    let mut fields = header.strip_prefix(MAGIC).ok_or_else(changed)?;
    let version = fields.get_u8();
    let id = fields.get_u64();
    let len = fields.get_u64();
    let salt = fields;
    if version != VERSION {
        return Err(unreadable(&format!("has format version {version}; use a later release of Balsa")));
    }

    let context = [header, name.to_string().as_bytes()].concat();
    let mut body = body.to_vec();
    let block: &[u8] = match keys.0.iter().find(|key| key.id == id) {
        Some(key) => {
            key.derive(salt).open_in_place(nonce(), Aad::from(&context), &mut body).map_err(|_| changed())?
        }
        None if id != 0 => {
            return Err(unreadable(&format!(
                "is encrypted with key {id:016x}; give a key file with that key"
            )));
        }
        None if !keys.0.is_empty() => {
            return Err(unreadable(
                "is not encrypted; omit the key file, or use another URL for an encrypted backup",
            ));
        }
        None => {
            let split = body.split_last_chunk::<SHA256_OUTPUT_LEN>();
            split.filter(|(block, sum)| hash(&[&context, block]) == sum[..]).ok_or_else(changed)?.0
        }
    };
    decompress(block, len).ok_or_else(changed)
}

pub fn decompress(block: &[u8], len: u64) -> Option<Bytes> {
    let len = usize::try_from(len).ok().filter(|_| len <= block.len() as u64 * RATIO_MAX)?;
    lz4_flex::block::decompress(block, len).ok().filter(|content| content.len() == len).map(Bytes::from)
}

#[cfg(test)]
mod tests {
    use super::*;

    const NAME: Name = Name::Log { timeline: 1, number: 1 };

    fn keys(secrets: &[u8]) -> Keys {
        Keys::parse(&String::from_iter(secrets.iter().map(|byte| Keys::format([*byte; 32]).1)))
            .unwrap_or_default()
    }

    #[test]
    fn every_changed_bit_truncation_and_other_name_is_refused() {
        for keys in [keys(&[]), keys(&[1])] {
            let object = seal(&keys, NAME, [7; 32], b"secret");
            assert_eq!(open(&keys, NAME, &object).unwrap(), "secret");
            assert!(open(&keys, Name::Probe, &object).is_err());
            for bit in 0..object.len() * 8 {
                let mut changed = object.to_vec();
                changed[bit / 8] ^= 1 << (bit % 8);
                assert!(
                    open(&keys, NAME, &changed).is_err() && open(&keys, NAME, &object[..bit / 8]).is_err()
                );
                crate::fuzz(&changed);
            }
        }
    }

    #[test]
    fn first_key_encrypts_and_all_keys_decrypt() {
        let object = seal(&keys(&[1, 2]), NAME, [7; 32], b"secret");
        assert!(!object.windows(6).any(|bytes| bytes == b"secret"));
        assert!(open(&keys(&[3, 1]), NAME, &object).is_ok());
        assert!(matches!(open(&keys(&[2]), NAME, &object), Err(Error::Unreadable { .. })));
        assert!(open(&keys(&[1]), NAME, &seal(&keys(&[]), NAME, [7; 32], b"forged")).is_err());
    }
}
