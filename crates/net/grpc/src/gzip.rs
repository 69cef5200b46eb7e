//! Compression of messages with gzip, the only algorithm that etcd supports.

use std::io::{self, Read as _, Write as _};

use flate2::Compression;
use flate2::bufread::GzDecoder;
use flate2::write::GzEncoder;

use crate::status::{Code, Status};

/// The value of `grpc-encoding`.
pub const NAME: &str = "gzip";

/// Size of a gzip header without optional fields.
const HEAD_BYTES: usize = 10;

/// Decompresses a message. Returns `None` if its size exceeds `max` bytes.
///
/// # Errors
/// Returns the error text of gRPC for Go if the data is invalid.
pub fn decompress(compressed: &[u8], max: usize) -> Result<Option<Vec<u8>>, Status> {
    let mut out = Vec::new();
    let mut rest = compressed;

    // A gzip file may consist of several members.
    loop {
        let is_first = rest.len() == compressed.len();
        let mut member = GzDecoder::new(rest);
        let has_head = member.header().is_some();
        let limit = (max - out.len()) as u64 + 1;
        if let Err(error) = member.by_ref().take(limit).read_to_end(&mut out) {
            let action = match is_first && !has_head {
                true => "failed to decompress the message",
                false => "failed to read decompressed data",
            };
            let offset = (compressed.len() - member.get_ref().len()).saturating_sub(HEAD_BYTES);
            let cause = match error.kind() {
                io::ErrorKind::UnexpectedEof if rest.is_empty() => "EOF".to_owned(),
                io::ErrorKind::UnexpectedEof => "unexpected EOF".to_owned(),
                _ if !has_head => "gzip: invalid header".to_owned(),
                _ if error.to_string().contains("checksum") => "gzip: invalid checksum".to_owned(),
                _ => format!("flate: corrupt input before offset {offset}"),
            };
            return Err(Status::new(Code::Internal, format!("grpc: {action}: {cause}")));
        }

        if out.len() > max {
            return Ok(None);
        }
        rest = member.into_inner();
        if rest.is_empty() {
            return Ok(Some(out));
        }
    }
}

/// Compresses a message.
pub fn compress(message: &[u8]) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::with_capacity(message.len() / 2 + 32), Compression::fast());
    // Writing to a vector cannot fail.
    let _ = encoder.write_all(message);
    encoder.finish().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn error(compressed: &[u8]) -> String {
        decompress(compressed, 1000).expect_err("an error").message.into_owned()
    }

    #[test]
    fn compressed_messages_are_decompressed_up_to_the_limit() {
        for message in [&b""[..], b"abc", &[7; 1000]] {
            assert_eq!(decompress(&compress(message), 1000), Ok(Some(message.to_vec())));
        }
        assert_eq!(decompress(&compress(&[7; 1001]), 1000), Ok(None));
        assert_eq!(decompress(&compress(&vec![0; 100 << 20]), 1000), Ok(None));
        let two = [compress(&[7; 600]), compress(&[7; 400])].concat();
        assert_eq!(decompress(&two, 1000), Ok(Some(vec![7; 1000])));
        assert_eq!(decompress(&two, 999), Ok(None));
    }

    #[test]
    fn invalid_gzip_data_is_rejected_with_the_error_texts_of_grpc_go() {
        let good = compress(b"some message");
        let cut = good.len() - 5;
        let mut wrong_sum = good.clone();
        wrong_sum[cut - 1] ^= 1;
        let mut corrupt = good.clone();
        corrupt[10] = 0xff;
        assert_eq!(error(b""), "grpc: failed to decompress the message: EOF");
        assert_eq!(error(&good[..5]), "grpc: failed to decompress the message: unexpected EOF");
        assert_eq!(error(&[b'x'; 30]), "grpc: failed to decompress the message: gzip: invalid header");
        assert_eq!(error(&good[..cut]), "grpc: failed to read decompressed data: unexpected EOF");
        assert_eq!(error(&wrong_sum), "grpc: failed to read decompressed data: gzip: invalid checksum");
        assert!(error(&corrupt).starts_with("grpc: failed to read decompressed data: flate: corrupt input"));
        let more = [&good[..], &[b'x'; 30]].concat();
        assert_eq!(error(&more), "grpc: failed to read decompressed data: gzip: invalid header");
        let more = [&good[..], b"xyz"].concat();
        assert_eq!(error(&more), "grpc: failed to read decompressed data: unexpected EOF");
    }
}
