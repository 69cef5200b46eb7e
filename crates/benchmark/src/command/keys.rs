//! Keys made of numbers.
use bytes::Bytes;
use cli::Flags;

use crate::Result;

/// The keys of `--key-space-size` and `--key-size`: a varint as Go encodes signed numbers, padded with zeros.
#[derive(Clone, Copy)]
pub struct Keys {
    size: usize,
    /// Number of different keys.
    pub space: u64,
}

impl Keys {
    /// Checks the flags.
    pub fn new(flags: &Flags) -> Result<Keys> {
        let size = flags.int("key-size");
        let space = flags.int("key-space-size");
        if space <= 0 {
            return Err(format!("expected positive --key-space-size, got ({space})").into());
        }
        Keys::with_size(size, space as u64)
    }

    /// Creates `space` different keys of `size` bytes.
    pub fn with_size(size: i64, space: u64) -> Result<Keys> {
        let longest = prost::encoding::encoded_len_varint((space - 1) << 1);
        match usize::try_from(size) {
            Ok(size) if size >= longest => Ok(Keys { size, space }),
            _ => Err(format!("{space} different keys need at least {longest} bytes, got ({size})").into()),
        }
    }

    /// Returns a key. Numbers beyond the key space wrap around.
    pub fn key(self, number: u64) -> Bytes {
        let mut key = Vec::with_capacity(self.size);
        prost::encoding::encode_varint((number % self.space) << 1, &mut key);
        key.resize(self.size, 0);
        key.into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_have_the_same_length_and_start_over() {
        let keys = Keys::with_size(4, 100).unwrap();
        assert_eq!(
            [keys.key(1), keys.key(64), keys.key(101)],
            [&b"\x02\0\0\0"[..], b"\x80\x01\0\0", b"\x02\0\0\0"]
        );
        assert!(Keys::with_size(1, 65).is_err() && Keys::with_size(1, 64).is_ok());
    }
}
