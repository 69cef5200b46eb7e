//! Static and dynamic table, size updates and evictions.

use http2::hpack::Decoder;

use crate::hpack::codes::STATIC;
use crate::hpack::encoder::{Encoder, Form, integer, text};
use crate::hpack::{fields, hex, lines};

/// Refers to the newest entry of the dynamic table, which follows the 61 entries of the static table.
const NEWEST: u8 = 0x80 | 62;

/// Returns a field that is added to the dynamic table.
fn insertion(name: &[u8], value: &[u8]) -> Vec<u8> {
    let mut block = Vec::new();
    Encoder::new().field(Form::Insert, [false; 2], &(name.to_vec(), value.to_vec()), &mut block);
    block
}

fn size_update(size: usize) -> Vec<u8> {
    let mut block = Vec::new();
    integer(0x20, 5, size, &mut block);
    block
}

#[test]
fn static_table_matches_the_rfc() {
    let decoder = &mut Decoder::new(4096);
    for (at, (name, value)) in STATIC.iter().enumerate() {
        let index = at + 1;
        assert_eq!(lines(decoder, &[0x80 | index as u8]).unwrap(), format!("{name}: {value}\n"));
        for kind in [0x00, 0x10] {
            let mut block = Vec::new();
            integer(kind, 4, index, &mut block);
            text(false, b"else", &mut block);
            assert_eq!(lines(decoder, &block).unwrap(), format!("{name}: else\n"));
        }
    }
    assert_eq!(decoder.generation(), Decoder::new(4096).generation());
}

#[test]
fn indexes_out_of_range_are_rejected() {
    for block in ["80", "be", "7e 00", "0f 2f 00", "1f 2f 00", "ff ff ff ff ff 0f"] {
        assert!(lines(&mut Decoder::new(4096), &hex(block)).is_err(), "{block}");
    }
}

#[test]
fn field_larger_than_the_table_empties_it() {
    let decoder = &mut Decoder::new(4096);
    let large = insertion(b"large", &[b'x'; 4096]);
    fields(decoder, &large).unwrap();
    let empty = decoder.generation();
    fields(decoder, &large).unwrap();
    assert_eq!(decoder.generation(), empty, "nothing to evict");
    fields(decoder, &insertion(b"a", b"b")).unwrap();
    assert_ne!(decoder.generation(), empty);
    assert_eq!(fields(decoder, &large).unwrap()[0].1.len(), 4096);
    assert!(fields(decoder, &[NEWEST]).is_err());
}

#[test]
fn entry_can_fill_the_whole_table() {
    let decoder = &mut Decoder::new(4096);
    fields(decoder, &insertion(b"name", &[b'x'; 4096 - 32 - 4])).unwrap();
    assert_eq!(fields(decoder, &[NEWEST]).unwrap()[0].1.len(), 4060);
    fields(decoder, &insertion(b"name", &[b'x'; 4096 - 32 - 3])).unwrap();
    assert!(fields(decoder, &[NEWEST]).is_err());
}

#[test]
fn name_can_refer_to_an_evicted_entry() {
    let decoder = &mut Decoder::new(4096);
    fields(decoder, &insertion(&[b'n'; 3000], b"1")).unwrap();
    let mut block = vec![0x40 | 62];
    text(false, &[b'v'; 1000], &mut block);
    let field = (vec![b'n'; 3000], vec![b'v'; 1000]);
    for block in [&block[..], &[NEWEST]] {
        assert_eq!(fields(decoder, block).unwrap(), std::slice::from_ref(&field));
    }
    assert!(fields(decoder, &[NEWEST + 1]).is_err());
}

#[test]
fn generation_changes_only_with_the_table() {
    let decoder = &mut Decoder::new(4096);
    let mut changes = |block: &[u8]| {
        let before = decoder.generation();
        fields(decoder, block).unwrap();
        decoder.generation() != before
    };
    assert!(changes(&insertion(b"a", b"b")));
    assert!(!changes(&[0x82, NEWEST]), "indexed");
    assert!(!changes(&hex("00 01 61 01 62")), "without indexing");
    assert!(!changes(&hex("10 01 61 01 62")), "never indexed");
    assert!(!changes(&size_update(4096)), "an update to the current size");
    assert!(changes(&size_update(4000)), "a size change without eviction");
    assert!(changes(&size_update(0)));
    assert!(!changes(&insertion(b"a", b"b")), "no space, and nothing to evict");
    assert!(changes(&size_update(34)));
    assert!(changes(&insertion(b"a", b"b")));
    assert!(changes(&insertion(b"a", b"b")), "replacement by an equal entry");
    assert!(changes(&insertion(b"a", b"bc")), "eviction alone");
}

#[test]
fn size_update_evicts_entries() {
    let entry = insertion(b"a", b"b");
    let shrink_and_grow = [size_update(0), size_update(4096), vec![0x82]].concat();
    let decoder = &mut Decoder::new(4096);
    fields(decoder, &entry).unwrap();
    assert_eq!(lines(decoder, &shrink_and_grow).unwrap(), ":method: GET\n");
    assert!(lines(decoder, &[NEWEST]).is_err(), "evicted");
}

#[test]
fn invalid_size_updates_are_rejected() {
    let after_a_field = [vec![0x82], size_update(100)].concat();
    assert!(lines(&mut Decoder::new(4096), &after_a_field).is_err());
    let after_a_literal = [insertion(b"a", b"b"), size_update(100)].concat();
    assert!(lines(&mut Decoder::new(4096), &after_a_literal).is_err());

    for announced in [0, 30, 31, 100, 4096, 65536] {
        assert_eq!(lines(&mut Decoder::new(announced), &size_update(announced)).unwrap(), "");
        assert!(lines(&mut Decoder::new(announced), &size_update(announced + 1)).is_err());
    }
}

#[test]
fn initial_table_size_is_the_default() {
    for announced in [0, 256, 4096, 65536] {
        let decoder = &mut Decoder::new(announced);
        fields(decoder, &insertion(b"name", &[b'x'; 4096 - 32 - 4])).unwrap();
        assert_eq!(fields(decoder, &[NEWEST]).unwrap().len(), 1, "{announced}");
        fields(decoder, &insertion(b"name", &[b'x'; 4096 - 32 - 3])).unwrap();
        assert!(fields(decoder, &[NEWEST]).is_err(), "{announced}");
    }
}
