//! Tests for the verification of changed, truncated and incomplete files.
use std::time::{Duration, UNIX_EPOCH};

use proptest::prelude::*;

use super::*;
use crate::chain::parse_file_end;
use crate::{Action, Event, Keys, Operations, Record, Stage, Subject, Writer};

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
        subject: Subject::from(Keys::named(Action::Put, format!("k{}", n % 2).as_bytes(), b"")),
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

/// Appends what a member writes when it starts and finds an incomplete line.
fn recover(file: &mut Vec<u8>) {
    let end = parse_file_end(file).unwrap();
    let TrailingBytes::Torn { len, hash, has_newline: false } = end.rest else { panic!("{end:?}") };
    file.push(b'\n');
    Writer::new(1, end.chain).event(&Event::Recovered { len, hash }, UNIX_EPOCH, file);
}

#[test]
fn every_beginning_of_a_line_is_accepted_as_incomplete_also_with_zeros_after_it() {
    let mut writer = Writer::new(1, Chain::default());
    let mut whole = file(&mut writer, 1);
    let complete = whole.len();
    let keys = Keys::Txn(Operations::one(Action::Put, "é-\u{1}\",\"hash\":\"".as_bytes(), b"\xff"));
    let subject = Subject { at_revision: -5, ..keys.into() };
    writer.record(&Record { subject, succeeded: Some(false), ..record(0) }, &mut whole);
    for cut in complete..whole.len() {
        for zeros in [0, 100] {
            let mut file = [&whole[..cut], &vec![0; zeros]].concat();
            let unfinished = (file.len() - complete) as u64;
            let report = check(&[file.clone()]).unwrap();
            assert_eq!((report.lines, report.unfinished_bytes), (2, unfinished));
            if unfinished > 0 && (zeros > 0 || cut < whole.len() - 1) {
                recover(&mut file);
                assert_eq!(check(&[file]).unwrap().torn_lines, 1);
            }
        }
    }
}

#[test]
fn bytes_that_no_interrupted_write_leaves_are_refused_also_after_a_restart() {
    let all = lines(&files(&[2])[0]);
    let (start, last) = (all[..2].concat(), String::from_utf8(all[2].clone()).unwrap());
    let forged = last.trim_end().replace("KV/Put", "KV/Txn");
    let fields = forged.split(",\"hash\"").next().unwrap();
    let rows = [
        forged.clone(),
        forged[..forged.len() - 1].to_owned(),
        format!("{forged}\r"),
        format!("{forged}\0"),
        format!("{fields}}}"),
        format!("{fields}}},\"hash\":\""),
        format!("{fields}}}{{\"seq\":"),
        format!("{}{fields}}}", last.trim_end()),
        format!("{{\"seq\":3,\"a\":\r{fields}}}"),
        format!("\0{fields}}}"),
        "{\"user\":\"root\"".to_owned(),
        " ".to_owned(),
    ];
    for bytes in rows {
        let mut file = [&start[..], bytes.as_bytes()].concat();
        let error = check(&[file.clone()]).unwrap_err();
        assert!(error.starts_with("file 0: line 3: was changed or added"), "{bytes}: {error}");
        if bytes != forged {
            recover(&mut file);
            let malformed = "file 0: line 3: is not a complete line of an audit log";
            assert_eq!(check(&[file]).unwrap_err(), malformed, "{bytes}");
        }
    }
}

#[test]
fn only_the_last_file_may_end_with_an_incomplete_line() {
    let all = files(&[1, 1]);
    let cut = [&all[0][..], b"{\"seq\":"].concat();
    for files in [vec![cut.clone(), all[1].clone()], vec![cut, Vec::new(), all[1].clone()]] {
        let error = check(&files).unwrap_err();
        assert!(error.starts_with("file 1: line 1: does not continue the previous file"), "{error}");
    }
    assert_eq!(check(&[all[0].clone(), all[1][..20].to_vec()]).unwrap().unfinished_bytes, 20);
}

#[test]
fn log_whose_lines_were_all_removed_is_refused() {
    assert_eq!(check(&[Vec::new()]).unwrap_err(), "file 0: line 1: is missing: there is no complete line");
    let emptied = check(&[Vec::new(), files(&[1, 1]).remove(1)]).unwrap_err();
    assert!(emptied.starts_with("file 1: line 1: does not continue the previous file"), "{emptied}");
    // Anyone can write a first line that names the known hash as its predecessor.
    let all = files(&[3, 0]);
    let known = check(&all[..1]).unwrap().last.hash;
    assert!(check_with(&all[1..], Some(known)).unwrap_err().contains("the line with hash "));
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
            let end = if *end > at { end.checked_add_signed(by).unwrap() } else { *end };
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
        // A crash can also leave the last line without its newline, or with a zero in its place.
        let (whole, changed) = (whole.concat(), changed.concat());
        let is_cut = changed.strip_suffix(b"\0").unwrap_or(&changed) == &whole[..whole.len() - 1];
        prop_assert!(found.is_err() || is_cut, "{change:?}: {found:?}");
    }

    #[test]
    fn arbitrary_bytes_do_not_panic(bytes in prop::collection::vec(any::<u8>(), 0..300)) {
        let _ = check(std::slice::from_ref(&bytes));
        let _ = parse_file_end(&bytes);
    }
}
