//! Decodes and validates request heads (RFC 9113, section 8). Caches the results, because clients often repeat the same
//! header block.

use std::any::Any;
use std::fmt;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, Method};

use crate::Error;
use crate::frame::Reason;
use crate::hpack::Decoder;

/// Number of cached header blocks.
const CACHE_ENTRIES: usize = 8;
/// Maximum length of a cached header block.
const CACHED_BLOCK_BYTES_MAX: usize = 512;
/// Number of bytes by which a decoded list may exceed twice the length of its block. Prevents HPACK bombs, in which
/// each byte refers to a large table entry. Normal clients refer to an entry at most once per block, and all entries
/// together are shorter than this limit.
const EXPANDED_MAX_BYTES: usize = 2 * crate::hpack::TABLE_DEFAULT_BYTES;
/// Estimated size of a head without its fields.
const HEAD_OVERHEAD_BYTES: usize = 2048;
/// Size of a field beyond its name and value (RFC 9113, 6.5.2).
const FIELD_OVERHEAD_BYTES: usize = 32;

/// Head of a request.
#[derive(Clone)]
pub struct Head {
    /// `:method`.
    pub method: Method,
    /// `:path`, unchanged.
    pub path: Bytes,
    /// `:authority`, or empty.
    pub authority: Bytes,
    /// All fields except pseudo-header fields.
    pub fields: HeaderMap,
    /// `content-length`.
    pub(crate) content_length: Option<u64>,
    /// Data that the server derives from the head, shared by all requests with this head.
    pub extension: OnceLock<Arc<dyn Any + Send + Sync>>,
}

/// Omits the values of the fields, which include auth tokens.
impl fmt::Debug for Head {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Head")
            .field("method", &self.method)
            .field("path", &self.path)
            .field("authority", &self.authority)
            .field("field_names", &Vec::from_iter(self.fields.keys()))
            .finish_non_exhaustive()
    }
}

impl Head {
    /// Returns the head of a POST request that was not received over HTTP/2.
    pub fn post(path: &'static str, fields: HeaderMap) -> Head {
        Head {
            method: Method::POST,
            path: Bytes::from_static(path.as_bytes()),
            authority: Bytes::new(),
            fields,
            content_length: None,
            extension: OnceLock::new(),
        }
    }
}

/// Result of decoding a header block.
#[derive(Clone, Debug)]
pub(crate) enum Decoded {
    /// Head of a request, or trailers if there are no pseudo-header fields. The number is the size of the head in
    /// memory, or 0 if the head is cached and shared with other requests.
    Head(Arc<Head>, usize),
    /// The fields are invalid. The stream must be reset.
    Malformed,
    /// The list exceeds the limit.
    TooLong,
}

/// Decodes the header blocks of a connection.
#[derive(Debug)]
pub(crate) struct HeadDecoder {
    decoder: Decoder,
    list_max_bytes: usize,
    /// Cached blocks with their heads, and the generation of the dynamic table for which they are valid.
    cache: Vec<(u64, Bytes, Arc<Head>)>,
    /// The entry of the full cache that is replaced next.
    next: usize,
}

impl HeadDecoder {
    pub fn new(list_max_bytes: usize) -> HeadDecoder {
        let decoder = Decoder::new(crate::hpack::TABLE_DEFAULT_BYTES);
        HeadDecoder { decoder, list_max_bytes, cache: Vec::new(), next: 0 }
    }

    /// Decodes a header block. Must be called for every block, also of rejected requests, because each can change the
    /// dynamic table.
    pub fn decode(&mut self, block: &[u8]) -> Result<Decoded, Error> {
        let generation = self.decoder.generation();
        for (cached_generation, cached_block, head) in &self.cache {
            if *cached_generation == generation && cached_block == block {
                return Ok(Decoded::Head(head.clone(), 0));
            }
        }

        let mut builder = HeadBuilder::new(self.list_max_bytes.min(EXPANDED_MAX_BYTES + 2 * block.len()));
        self.decoder
            .decode(block, |name, value| builder.field(name, value))
            .map_err(|_| Error::new(Reason::Compression, "invalid header compression"))?;
        let decoded = builder.finish();

        if let Decoded::Head(head, _) = &decoded
            && self.decoder.generation() == generation
            && block.len() <= CACHED_BLOCK_BYTES_MAX
        {
            // Copy the block: a slice would keep the whole input buffer in memory.
            let entry = (generation, Bytes::copy_from_slice(block), head.clone());
            if self.cache.len() < CACHE_ENTRIES {
                self.cache.push(entry);
            } else {
                self.cache[self.next] = entry;
                self.next = (self.next + 1) % CACHE_ENTRIES;
            }
        }
        Ok(decoded)
    }
}

struct HeadBuilder {
    head: Head,
    has_method: bool,
    has_scheme: bool,
    is_malformed: bool,
    list_max_bytes: usize,
    left_bytes: usize,
    is_too_long: bool,
}

impl HeadBuilder {
    fn new(list_max_bytes: usize) -> HeadBuilder {
        let head = Head {
            method: Method::GET,
            path: Bytes::new(),
            authority: Bytes::new(),
            fields: HeaderMap::with_capacity(12),
            content_length: None,
            extension: OnceLock::new(),
        };
        HeadBuilder {
            head,
            has_method: false,
            has_scheme: false,
            is_malformed: false,
            list_max_bytes,
            left_bytes: list_max_bytes,
            is_too_long: false,
        }
    }

    fn field(&mut self, name: &[u8], value: &[u8]) {
        let cost = name.len() + value.len() + FIELD_OVERHEAD_BYTES;
        let Some(left) = self.left_bytes.checked_sub(cost) else {
            self.left_bytes = 0;
            self.is_too_long = true;
            return;
        };
        self.left_bytes = left;

        let added = match name.strip_prefix(b":") {
            Some(pseudo) => self.add_pseudo_field(pseudo, value),
            None => self.add_regular_field(name, value),
        };
        self.is_malformed |= added.is_none();
    }

    fn add_pseudo_field(&mut self, name: &[u8], value: &[u8]) -> Option<()> {
        if !self.head.fields.is_empty() {
            return None;
        }
        let set_once = |slot: &mut Bytes| {
            let is_valid = slot.is_empty() && !value.is_empty();
            *slot = Bytes::copy_from_slice(value);
            is_valid.then_some(())
        };
        match name {
            b"method" if !self.has_method => {
                self.has_method = true;
                self.head.method = Method::from_bytes(value).ok()?;
                Some(())
            }
            b"path" => set_once(&mut self.head.path),
            b"authority" if self.head.authority.is_empty() => {
                self.head.authority = Bytes::copy_from_slice(value);
                Some(())
            }
            b"scheme" if !self.has_scheme => {
                self.has_scheme = true;
                Some(())
            }
            _ => None,
        }
    }

    fn add_regular_field(&mut self, name: &[u8], value: &[u8]) -> Option<()> {
        let is_connection_specific = matches!(
            name,
            b"connection" | b"keep-alive" | b"proxy-connection" | b"transfer-encoding" | b"upgrade"
        );
        if is_connection_specific || (name == b"te" && value != b"trailers") {
            return None;
        }

        if name == b"content-length" {
            let length = std::str::from_utf8(value).ok()?.parse().ok()?;
            let earlier = self.head.content_length.replace(length);
            if earlier.is_some_and(|earlier| earlier != length) {
                return None;
            }
        }

        let name = HeaderName::from_lowercase(name).ok()?;
        let value = HeaderValue::from_bytes(value).ok()?;
        self.head.fields.try_append(name, value).ok().map(|_| ())
    }

    fn finish(self) -> Decoded {
        // Requests have method, scheme and path. Trailers have none of them.
        let pseudo = [self.has_method, self.has_scheme, !self.head.path.is_empty()];
        if self.is_too_long {
            Decoded::TooLong
        } else if self.is_malformed || pseudo != [self.has_method; 3] {
            Decoded::Malformed
        } else {
            let bytes = self.list_max_bytes - self.left_bytes + HEAD_OVERHEAD_BYTES;
            Decoded::Head(Arc::new(self.head), bytes)
        }
    }
}

impl Head {
    /// Returns whether this is a request and not trailers.
    pub(crate) fn is_request(&self) -> bool {
        !self.path.is_empty()
    }
}
