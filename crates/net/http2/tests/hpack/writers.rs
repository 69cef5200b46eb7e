//! Checks that the decoder reads the output of the encoder functions without changes to its table.

use http2::hpack::{Decoder, put_indexed, put_literal, put_status, put_table_size, put_with_indexed_name};

use crate::hpack::codes::STATIC;
use crate::hpack::lines;

/// Returns the decoded fields and the length of a block that must not change the dynamic table.
fn read(write: impl FnOnce(&mut Vec<u8>)) -> (String, usize) {
    let mut block = Vec::new();
    write(&mut block);
    let mut decoder = Decoder::new(4096);
    let before = decoder.generation();
    let lines = lines(&mut decoder, &block).unwrap();
    assert_eq!(decoder.generation(), before);
    (lines, block.len())
}

#[test]
fn static_fields_and_names_are_indexed() {
    for (index, (name, value)) in (1..).zip(STATIC) {
        assert_eq!(read(|out| put_indexed(out, index)), (format!("{name}: {value}\n"), 1));
        let head = if index < 15 { 2 } else { 3 };
        assert_eq!(
            read(|out| put_with_indexed_name(out, index, b"else")),
            (format!("{name}: else\n"), head + 4)
        );
        let literal = |out: &mut Vec<u8>| put_literal(out, name.as_bytes(), b"else");
        // Other fields with this name may have lower indexes.
        assert_eq!(read(literal), (format!("{name}: else\n"), head + 4));
    }
}

#[test]
fn status_is_indexed_or_takes_five_bytes() {
    for status in 100..1000 {
        let length = if [200, 204, 206, 304, 400, 404, 500].contains(&status) { 1 } else { 5 };
        assert_eq!(read(|out| put_status(out, status)), (format!(":status: {status}\n"), length));
    }
}

#[test]
fn other_fields_are_literals() {
    assert_eq!(read(|out| put_literal(out, b"grpc-status", b"0")), ("grpc-status: 0\n".into(), 15));
    assert_eq!(read(|out| put_literal(out, b"", b"")), (": \n".into(), 3));
    for len in [1, 126, 127, 128, 254, 255, 256, 16_509, 16_510, 16_511, 70_000] {
        let text = "x".repeat(len);
        assert_eq!(
            read(|out| put_literal(out, text.as_bytes(), text.as_bytes())).0,
            format!("{text}: {text}\n")
        );
    }
}

#[test]
fn table_size_update_precedes_fields() {
    let mut decoder = Decoder::new(4096);
    for size in [0, 1, 30, 31, 32, 4096] {
        let mut block = Vec::new();
        put_table_size(&mut block, size);
        put_status(&mut block, 200);
        assert_eq!(lines(&mut decoder, &block).unwrap(), ":status: 200\n");
    }
}
