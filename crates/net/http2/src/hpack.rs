//! Header compression (RFC 7541). The encoder never uses the dynamic table.

mod huffman;
mod table;
mod write;

use table::{Entry, Table};
pub use write::{put_indexed, put_literal, put_status, put_table_size, put_with_indexed_name};

/// Default size of the dynamic table.
pub const TABLE_DEFAULT_BYTES: usize = 4096;

/// Maximum capacity of the scratch buffers that is kept between blocks.
const SCRATCH_KEPT_BYTES: usize = 4096;

/// Maximum number of bytes after the prefix of an integer. Sufficient for 32 bits.
const INTEGER_CONTINUATION_BYTES_MAX: u32 = 5;

/// Error in a header block. The tables of both sides are no longer equal, so the connection must end with
/// COMPRESSION_ERROR.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{0}")]
pub struct Error(&'static str);

/// Decodes the header blocks of a connection. It must receive all of them in order.
#[derive(Debug)]
pub struct Decoder {
    table: Table,
    table_max_bytes: usize,
    /// Decoded name and value of a Huffman-encoded field.
    scratch: [Vec<u8>; 2],
}

impl Decoder {
    /// Creates a decoder. `table_max_bytes` is the announced SETTINGS_HEADER_TABLE_SIZE, which limits size updates. The
    /// table starts with [`TABLE_DEFAULT_BYTES`] in any case, because the client sends its first blocks before it
    /// receives the settings.
    pub fn new(table_max_bytes: usize) -> Decoder {
        Decoder { table: Table::new(TABLE_DEFAULT_BYTES), table_max_bytes, scratch: Default::default() }
    }

    /// Returns a number that changes whenever the dynamic table changes. While it stays the same, equal blocks decode
    /// to equal fields.
    pub fn generation(&self) -> u64 {
        self.table.generation()
    }

    /// Decodes a header block (the payload of HEADERS and its CONTINUATION frames) and calls `each` for every field.
    ///
    /// A single byte can refer to a field as large as the table. Such fields are not copied here; `each` must limit the
    /// total size.
    pub fn decode(&mut self, block: &[u8], mut each: impl FnMut(&[u8], &[u8])) -> Result<(), Error> {
        let mut rest = block;
        // Size updates of the dynamic table precede the fields (RFC 7541, 6.3).
        while let Some(0x20..0x40) = rest.first() {
            let size = integer(&mut rest, 0x1f)?;
            if size > self.table_max_bytes {
                return Err(Error("dynamic table size above the limit"));
            }
            self.table.resize(size);
        }

        while let Some(first) = rest.first() {
            match first {
                // An indexed field (RFC 7541, 6.1).
                0x80.. => {
                    let (name, value) = self.table.get(integer(&mut rest, 0x7f)?)?;
                    each(name, value);
                }
                // A literal that is added to the dynamic table (RFC 7541, 6.2.1).
                0x40.. => {
                    let (name, value) = literal(&mut rest, 0x3f, &self.table, &mut self.scratch)?;
                    each(name, value);
                    let entry = self.table.can_fit(name, value).then(|| Entry::new(name, value));
                    self.table.insert(entry);
                }
                0x20.. => return Err(Error("dynamic table size update after a field")),
                // Literals without indexing and never-indexed literals only differ for proxies.
                _ => {
                    let (name, value) = literal(&mut rest, 0x0f, &self.table, &mut self.scratch)?;
                    each(name, value);
                }
            }
        }

        for scratch in &mut self.scratch {
            if scratch.capacity() > SCRATCH_KEPT_BYTES {
                *scratch = Vec::new();
            }
        }
        Ok(())
    }
}

/// Decodes a literal field. The name may be indexed.
fn literal<'a, 'b: 'a>(
    rest: &mut &'b [u8],
    mask: u8,
    table: &'a Table,
    [name, value]: &'a mut [Vec<u8>; 2],
) -> Result<(&'a [u8], &'a [u8]), Error> {
    let name = match integer(rest, mask)? {
        0 => text(rest, name)?,
        index => table.get(index)?.0,
    };
    Ok((name, text(rest, value)?))
}

/// Decodes a string. Returns a slice of the block, or of `scratch` if the string is Huffman-encoded.
fn text<'a, 'b: 'a>(rest: &mut &'b [u8], scratch: &'a mut Vec<u8>) -> Result<&'a [u8], Error> {
    let is_huffman = rest.first().is_some_and(|first| first & 0x80 != 0);
    let len = integer(rest, 0x7f)?;
    let (text, tail) = rest.split_at_checked(len).ok_or(Error("string exceeds the header block"))?;
    *rest = tail;
    if !is_huffman {
        return Ok(text);
    }
    scratch.clear();
    huffman::decode(text, scratch)?;
    Ok(scratch)
}

/// Decodes an integer whose prefix is in the bits `mask` of the next byte.
#[inline]
fn integer(rest: &mut &[u8], mask: u8) -> Result<usize, Error> {
    let (first, tail) = rest.split_first().ok_or(TRUNCATED)?;
    *rest = tail;
    let prefix = first & mask;
    if prefix < mask { Ok(usize::from(prefix)) } else { long_integer(rest, mask) }
}

fn long_integer(rest: &mut &[u8], prefix: u8) -> Result<usize, Error> {
    let mut integer = u64::from(prefix);
    for at in 0..INTEGER_CONTINUATION_BYTES_MAX {
        let (byte, tail) = rest.split_first().ok_or(TRUNCATED)?;
        *rest = tail;
        integer += u64::from(byte & 0x7f) << (7 * at);
        if byte & 0x80 == 0 {
            let integer = u32::try_from(integer).map_err(|_| TOO_LARGE)?;
            return usize::try_from(integer).map_err(|_| TOO_LARGE);
        }
    }
    Err(TOO_LARGE)
}

const TRUNCATED: Error = Error("incomplete header block");
const TOO_LARGE: Error = Error("integer too large");
