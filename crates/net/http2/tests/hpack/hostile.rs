//! Invalid blocks must be rejected without a panic or excessive cost.

use http2::hpack::Decoder;
use proptest::prelude::*;

use crate::hpack::codes::CODES;
use crate::hpack::encoder::{Encoder, huffman, integer};
use crate::hpack::rfc::{REQUESTS, REQUESTS_HUFFMAN, RESPONSES, RESPONSES_HUFFMAN};
use crate::hpack::round_trip::blocks;
use crate::hpack::{fields, hex, lines};

/// Returns a literal field with the Huffman-encoded value `coded`.
fn huffman_field(coded: &[u8]) -> Vec<u8> {
    let mut block = vec![0x04];
    integer(0x80, 7, coded.len(), &mut block);
    block.extend(coded);
    block
}

fn decode_huffman(text: &[u8]) -> Option<Vec<u8>> {
    fields(&mut Decoder::new(4096), &huffman_field(text)).ok().map(|mut fields| fields.remove(0).1)
}

#[test]
fn huffman_codes_of_all_byte_pairs_are_decoded() {
    for a in 0..=255 {
        assert_eq!(decode_huffman(&huffman(&[a])), Some(vec![a]));
        for b in 0..=255 {
            assert_eq!(decode_huffman(&huffman(&[a, b, a])), Some(vec![a, b, a]));
        }
    }
    assert_eq!(decode_huffman(&[]), Some(vec![]));
}

#[test]
fn huffman_padding_is_less_than_a_byte_of_ones() {
    let bits = |codes: &[(u32, u32)], padding: (u32, u32)| {
        let all = codes.iter().chain([&padding]);
        let bits: Vec<u32> =
            all.flat_map(|(code, len)| (0..*len).rev().map(move |at| code >> at & 1)).collect();
        assert_eq!(bits.len() % 8, 0);
        bits.chunks(8)
            .map(|bits| bits.iter().fold(0, |byte, bit| byte << 1 | *bit as u8))
            .collect::<Vec<u8>>()
    };
    for symbol in 0..=255u8 {
        let code = CODES[usize::from(symbol)];
        let len = (8 - code.1 % 8) % 8;
        let ones = (1 << len) - 1;
        assert_eq!(decode_huffman(&bits(&[code], (ones, len))), Some(vec![symbol]));
        assert_eq!(decode_huffman(&bits(&[code], ((1 << (len + 8)) - 1, len + 8))), None, "padding too long");
        for wrong in 0..ones {
            // Padding that is not all ones is an error, unless it happens to start with the code of a second symbol.
            let more = decode_huffman(&bits(&[code], (wrong, len)));
            assert!(more.is_none_or(|text| text.len() == 2), "{symbol} {wrong:b}");
        }
    }
    assert_eq!(decode_huffman(&[0xff]), None);
    assert_eq!(decode_huffman(&[0b0000_0000]), None, "padding of zeros");
    assert_eq!(decode_huffman(&[0b0000_0110]), None);
    assert_eq!(decode_huffman(&[0b0000_0111]), Some(b"0".to_vec()));
}

#[test]
fn end_of_string_symbol_is_rejected() {
    assert_eq!(decode_huffman(&[0xff; 4]), None);
    // End-of-string symbol, "0", padding.
    assert_eq!(decode_huffman(&[0xff, 0xff, 0xff, 0xfc, 0x1f]), None);
    // "0", end-of-string symbol, padding.
    assert_eq!(decode_huffman(&[0x07, 0xff, 0xff, 0xff, 0xff]), None);
}

#[test]
fn integers_are_bounded() {
    let string = |integer: &str, len| [hex("04"), hex(integer), vec![b'a'; len]].concat();
    let read = |block: Vec<u8>| lines(&mut Decoder::new(4096), &block);
    assert!(read(string("7f 00", 127)).is_ok());
    assert!(read(string("7f 80 80 80 80 00", 127)).is_ok(), "trailing zeros");
    assert!(read(string("7f 80 80 80 80 80 00", 127)).is_err(), "too many trailing zeros");
    assert!(read(string("7f 00", 126)).is_err(), "incomplete");
    for large in
        ["7f ff ff ff ff 0f", "7f 80 ff ff ff 0f", "7f ff ff ff ff 7f", "7f ff ff ff ff ff ff ff ff ff 7f"]
    {
        assert!(read(string(large, 200)).is_err(), "{large}");
    }
    assert!(read(hex("3f ff ff ff ff 7f")).is_err());
    assert!(read(hex("ff")).is_err());
    assert!(read(hex("ff 80")).is_err());
}

#[test]
fn indexed_fields_are_not_copied() {
    let decoder = &mut Decoder::new(4096);
    let mut block = vec![0x44];
    integer(0, 7, 4000, &mut block);
    block.extend([b'v'; 4000]);
    fields(decoder, &block).unwrap();
    let mut addresses = Vec::new();
    decoder.decode(&[0xbe; 1000], |_, value| addresses.push(value.as_ptr())).unwrap();
    addresses.dedup();
    assert_eq!(addresses.len(), 1);
}

/// Decodes each prefix of the last block and each variant with one flipped bit, after the preceding blocks, followed by
/// another block.
fn decode_corrupted_variants(blocks: &[Vec<u8>]) {
    let (last, before) = blocks.split_last().unwrap();
    let run = |block: &[u8]| {
        let mut decoder = Decoder::new(4096);
        for block in before {
            decoder.decode(block, |_, _| {}).unwrap();
        }
        let _ = decoder.decode(block, |_, _| {});
        let _ = decoder.decode(last, |_, _| {});
    };
    (0..last.len()).for_each(|end| run(&last[..end]));
    let mut flipped = last.clone();
    for bit in 0..last.len() * 8 {
        flipped[bit / 8] ^= 1 << (bit % 8);
        run(&flipped);
        flipped[bit / 8] ^= 1 << (bit % 8);
    }
}

#[test]
fn damaged_blocks_of_the_rfc_cause_no_panic() {
    for examples in [REQUESTS, REQUESTS_HUFFMAN, RESPONSES, RESPONSES_HUFFMAN] {
        let blocks = examples.map(hex);
        (1..=blocks.len()).for_each(|end| decode_corrupted_variants(&blocks[..end]));
    }
}

#[test]
fn incomplete_literals_are_rejected() {
    let block = hex(REQUESTS_HUFFMAN[0]);
    for end in 4..block.len() {
        assert!(lines(&mut Decoder::new(4096), &block[..end]).is_err());
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]
    #[test]
    fn damaged_random_blocks_cause_no_panic(blocks in blocks()) {
        let mut encoder = Encoder::new();
        let blocks = blocks.iter().map(|block| block.encode(&mut encoder));
        let blocks: Vec<Vec<u8>> = blocks.take_while(|block| block.len() < 400).collect();
        if !blocks.is_empty() {
            decode_corrupted_variants(&blocks);
        }
    }

    #[test]
    fn arbitrary_bytes_cause_no_panic(blocks in prop::collection::vec(prop::collection::vec(any::<u8>(), 0..100), 1..8)) {
        let mut decoder = Decoder::new(4096);
        for block in blocks {
            let _ = decoder.decode(&block, |_, _| {});
        }
    }
}
