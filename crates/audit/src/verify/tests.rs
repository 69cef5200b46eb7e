//! Tests for the verification of changed, truncated and incomplete files.
use std::time::{Duration, UNIX_EPOCH};

use proptest::prelude::*;

use super::*;
use crate::chain::parse_file_end;
use crate::{Action, Event, Record, Stage, Subject, Writer};

/// Returns consecutive files with the given numbers of records.
fn files(lines: &[usize]) -> Vec<Vec<u8>> {
    let mut writer = Writer::new(1, Chain::default());
    lines.iter().map(|count| file(&mut writer, *count)).collect()
}

fn file(writer: &mut Writer, records: usize) -> Vec<u8> {
    let mut out = Vec::new();
    let opened = Event::Opened { previous: writer.chain().hash };
    writer.event(&opened, UNIX_EPOCH, &mut out);
    (0..records).for_each(|n| writer.record(&record(n), &mut out));
    out
}

fn record(n: usize) -> Record {
    Record {
        time: UNIX_EPOCH + Duration::from_secs(n as u64),
        duration: Duration::ZERO,
        method: "KV/Put",
        peer: None,
        user: None,
        certificate: None,
        stage: Stage::Completed,
        subject: Subject::of(Action::Put, format!("k{}", n % 2).as_bytes(), b""),
        revision: 7,
        succeeded: None,
        code: "OK",
    }
}

fn check(files: &[Vec<u8>]) -> Result<Report, String> {
    check_with(files, None)
}

fn check_with(files: &[Vec<u8>], anchor: Option<Hash>) -> Result<Report, String> {
    let named = files.iter().enumerate().map(|(n, text)| (format!("file {n}"), text.as_slice()));
    verify(named, anchor).map_err(|error| error.to_string())
}

/// Returns the lines of a file, each with its newline.
fn lines(file: &[u8]) -> Vec<Vec<u8>> {
    file.split_inclusive(|c| *c == b'\n').map(<[u8]>::to_vec).collect()
}

#[test]
fn consecutive_files_form_one_chain() {
    let all = files(&[3, 0, 2]);
    let report = check(&all).unwrap();
    assert_eq!((report.lines, report.last.seq, report.previous), (8, 8, Hash::default()));
    // The oldest files may have been deleted.
    let rest = check(&all[1..]).unwrap();
    assert_eq!((rest.lines, rest.last), (4, report.last));
    assert_eq!(rest.previous, parse_file_end(&all[0]).unwrap().chain.hash);
}

#[test]
fn error_contains_the_line_and_the_problem() {
    let all = files(&[4, 1]);
    let error_for = |lines: &[Vec<u8>]| check(&[lines.concat(), all[1].clone()]).unwrap_err();
    let whole = lines(&all[0]);
    let mut changed = whole.clone();
    let at = changed[2].iter().position(|c| *c == b'k').unwrap();
    changed[2][at] = b'x';
    assert_eq!(error_for(&changed), "file 0: line 3: was changed");
    let removed = [&whole[..1], &whole[3..]].concat();
    assert_eq!(error_for(&removed), "file 0: line 2: 2 lines before it are missing");
    let copied = [&whole[..3], &whole[2..]].concat();
    let text = "file 0: line 4: is a copy, or out of order: its number is 3, not 4";
    assert_eq!(error_for(&copied), text);
    let added = [&whole[..2], &[b"{}\n".to_vec()], &whole[2..]].concat();
    assert_eq!(error_for(&added), "file 0: line 3: is not a complete line of an audit log");
    assert_eq!(
        error_for(&whole[1..]),
        "file 0: line 1: is not the first line of a file: lines before it were removed"
    );
    let truncated = "file 1: line 1: does not continue the previous file: lines were removed at its end, or a file is missing";
    assert_eq!(error_for(&whole[..4]), truncated);
}

#[test]
fn lines_removed_from_the_end_are_detected_with_a_known_hash() {
    let all = files(&[4]);
    let last = check(&all).unwrap().last.hash;
    let truncated = lines(&all[0])[..3].concat();
    assert!(check(std::slice::from_ref(&truncated)).is_ok(), "the rest of the chain is intact");
    assert!(check_with(&all, Some(last)).is_ok());
    let missing = check_with(&[truncated], Some(last)).unwrap_err();
    assert!(missing.starts_with("file 0: line 4: the line with hash "), "{missing}");
}

#[test]
fn incomplete_line_is_accepted_only_if_the_next_line_records_it() {
    let whole = files(&[3]).remove(0);
    for cut in lines(&whole)[..3].concat().len() + 1..whole.len() - 1 {
        let mut file = whole[..cut].to_vec();
        let report = check(&[file.clone()]).unwrap();
        assert_eq!(report.lines, 3);
        assert!(report.unfinished_bytes > 0);

        let end = parse_file_end(&file).unwrap();
        let TrailingBytes::Torn { len, hash, has_newline: false } = end.rest else { panic!("{end:?}") };
        let mut writer = Writer::new(1, end.chain);
        file.push(b'\n');
        writer.event(&Event::Recovered { len, hash }, UNIX_EPOCH, &mut file);
        writer.record(&record(1), &mut file);
        let report = check(&[file.clone()]).unwrap();
        assert_eq!((report.lines, report.torn_lines, report.unfinished_bytes), (5, 1, 0));

        let mut all = lines(&file);
        all[3][0] ^= 1;
        let malformed = Err("file 0: line 4: is not a complete line of an audit log".to_owned());
        assert_eq!(check(&[all.concat()]), malformed);
        all.remove(4);
        assert_eq!(check(&[all.concat()]), malformed);
        all.remove(3);
        assert!(check(&[all.concat()]).is_err(), "the record of the incomplete line was removed with it");
    }
}

#[test]
fn other_files_are_refused() {
    let malformed = Err("file 0: line 1: is not a complete line of an audit log".to_owned());
    assert_eq!(check(&[b"root:x:0:0\n".repeat(100)]), malformed);
    assert_eq!(check(&[vec![b'\n'; 5]]), malformed);
}

/// A manipulation of a log.
#[derive(Clone, Debug)]
enum Change {
    Byte { at: prop::sample::Index, to: u8 },
    Insert { at: prop::sample::Index, byte: u8 },
    Remove { at: prop::sample::Index },
    RemoveLine(prop::sample::Index),
    Swap(prop::sample::Index, prop::sample::Index),
    CopyLine(prop::sample::Index, prop::sample::Index),
    RemoveFile(prop::sample::Index),
}

fn changes() -> impl Strategy<Value = Change> {
    let index = any::<prop::sample::Index>;
    prop_oneof![
        (index(), any::<u8>()).prop_map(|(at, to)| Change::Byte { at, to }),
        (index(), any::<u8>()).prop_map(|(at, byte)| Change::Insert { at, byte }),
        index().prop_map(|at| Change::Remove { at }),
        index().prop_map(Change::RemoveLine),
        (index(), index()).prop_map(|(a, b)| Change::Swap(a, b)),
        (index(), index()).prop_map(|(a, b)| Change::CopyLine(a, b)),
        index().prop_map(Change::RemoveFile),
    ]
}

/// Returns the files after a manipulation.
fn apply(change: &Change, files: &[Vec<u8>]) -> Vec<Vec<u8>> {
    let mut bytes = files.concat();
    let ends: Vec<usize> = files
        .iter()
        .scan(0, |end, file| {
            *end += file.len();
            Some(*end)
        })
        .collect();
    let mut all: Vec<(usize, Vec<u8>)> =
        files.iter().enumerate().flat_map(|(n, file)| lines(file).into_iter().map(move |l| (n, l))).collect();
    let to_files = |all: &[(usize, Vec<u8>)]| {
        let join = |n| all.iter().filter(|(file, _)| *file == n).flat_map(|(_, line)| line.clone()).collect();
        (0..files.len()).map(join).collect()
    };
    let split_into_files = |bytes: &[u8], at: usize, by: isize| {
        let mut start = 0;
        let cut = |end: &usize| {
            let end = if *end > at { end.strict_add_signed(by) } else { *end };
            let part = bytes[start..end].to_vec();
            start = end;
            part
        };
        ends.iter().map(cut).collect()
    };
    match change {
        Change::Byte { at, to } => {
            let at = at.index(bytes.len());
            bytes[at] = *to;
            split_into_files(&bytes, at, 0)
        }
        Change::Insert { at, byte } => {
            let at = at.index(bytes.len());
            bytes.insert(at, *byte);
            split_into_files(&bytes, at, 1)
        }
        Change::Remove { at } => {
            let at = at.index(bytes.len());
            bytes.remove(at);
            split_into_files(&bytes, at, -1)
        }
        Change::RemoveLine(at) => {
            // Removing the last line is not detected.
            all.remove(at.index(all.len() - 1));
            to_files(&all)
        }
        Change::Swap(a, b) => {
            let (a, b) = (a.index(all.len()), b.index(all.len()));
            let line = all[a].1.clone();
            all[a].1 = std::mem::replace(&mut all[b].1, line);
            to_files(&all)
        }
        Change::CopyLine(from, to) => {
            let line = all[from.index(all.len())].1.clone();
            let to = to.index(all.len());
            all.insert(to, (all[to].0, line));
            to_files(&all)
        }
        Change::RemoveFile(at) => {
            let mut files = files.to_vec();
            // Removing the first or the last file is not detected.
            files.remove(1 + at.index(files.len() - 2));
            files
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(4000))]

    #[test]
    fn any_single_change_is_detected(counts in prop::collection::vec(0_usize..4, 3..5), change in changes()) {
        let whole = files(&counts);
        let changed = apply(&change, &whole);
        prop_assume!(changed != whole);
        let found = check(&changed);
        // A last line without newline counts as one that is still being written.
        let is_unfinished = matches!(&found, Ok(report) if report.unfinished_bytes > 0);
        prop_assert!(found.is_err() || is_unfinished, "{change:?}: {found:?}");
    }

    #[test]
    fn arbitrary_bytes_do_not_panic(bytes in prop::collection::vec(any::<u8>(), 0..300)) {
        let _ = check(std::slice::from_ref(&bytes));
        let _ = parse_file_end(&bytes);
    }
}
