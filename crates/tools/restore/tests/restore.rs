//! Calls `restore` as a library.
#![allow(clippy::unwrap_used, reason = "a failed step fails the test")]

use std::path::Path;
use std::sync::Arc;

use backend::{Backend, Bucket, Reader};
use bytes::Bytes;
use disk::{Disk, OsDisk};
use golang::Url;
use replica::bootstrap::{Beginning, Sameness};
use restore::{Cancel, Error, Event, Options, restore};
use sha2::{Digest, Sha256};

/// Writes a snapshot with these encoded alarms, and returns the options that restore it.
fn prepare(dir: &Path, alarms: &[&'static [u8]]) -> Options {
    let snapshot = dir.join("snapshot.db");
    let mut backend = Backend::open(Arc::new(OsDisk), &snapshot, backend::Options::default()).unwrap();
    for &alarm in alarms {
        backend.put(Bucket::Alarm, Bytes::from_static(alarm), Bytes::new());
    }
    backend.commit().unwrap();
    drop(backend);

    let content = std::fs::read(&snapshot).unwrap();
    std::fs::write(&snapshot, [&content[..], &Sha256::digest(&content)].concat()).unwrap();
    Options {
        identity: None,
        has_stored_members: false,
        has_go_cluster_id: true,
        snapshot,
        data_dir: dir.join("new/data"),
        wal_dir: Some(dir.join("new/log")),
        name: "m1".to_owned(),
        members: [("m1".to_owned(), vec![Url::parse("http://127.0.0.1:2380").unwrap()])].into(),
        token: "token".to_owned(),
        revision_bump: 1000,
        compacts_new_revision: true,
        skip_hash_check: false,
        map_min_bytes: 1 << 20,
    }
}

#[test]
fn restore_of_a_snapshot_keeps_all_alarms_and_other_rescues_drop_nospace() {
    const NOSPACE: &[u8] = &[0x08, 7, 0x10, 1];
    const CORRUPT: &[u8] = &[0x08, 7, 0x10, 2];
    for kind in ["file", "stream", "built"] {
        let dir = tempfile::tempdir().unwrap();
        let options = prepare(dir.path(), &[NOSPACE, CORRUPT]);
        let mut build = |db: &Path, _: &mut u64| {
            std::fs::copy(&options.snapshot, db).map(|_| String::new()).map_err(|error| error.to_string())
        };
        let input = match kind {
            "file" => restore::Input::File,
            "stream" => restore::Input::Stream(Box::new(std::fs::File::open(&options.snapshot).unwrap())),
            _ => restore::Input::Built(&mut build),
        };
        let (mut has_warned, mut has_warned_of_corruption) = (false, false);
        let mut observer = |event: restore::Event<'_>| {
            has_warned |= matches!(event, restore::Event::KeptNospace);
            has_warned_of_corruption |= matches!(event, restore::Event::KeptCorrupt);
        };
        restore::restore_with(&options, input, &mut observer, &Cancel::default()).unwrap();

        let tx = Reader::open(&OsDisk, &options.data_dir.join("member/snap/db")).unwrap().read();
        assert_eq!(tx.get(Bucket::Alarm, NOSPACE).unwrap().is_some(), kind != "built", "{kind}");
        assert_eq!(has_warned, kind != "built", "{kind}");
        assert!(tx.get(Bucket::Alarm, CORRUPT).unwrap().is_some() && has_warned_of_corruption);
    }
}

#[test]
fn members_restored_with_and_without_nospace_refuse_each_other() {
    let origin = |alarms: &[&'static [u8]]| {
        let dir = tempfile::tempdir().unwrap();
        let options = prepare(dir.path(), alarms);
        restore(&options, &mut |_| (), &Cancel::default()).unwrap();
        wal::origin::read(&OsDisk, &dir.path().join("new/log")).unwrap()
    };
    let compare =
        |one: String, other: String| Beginning::of_origin(&one).compare(&Beginning::of_origin(&other));
    assert_eq!(compare(origin(&[]), origin(&[])), Sameness::Unknown);
    assert_eq!(compare(origin(&[]), origin(&[&[0x08, 7, 0x10, 1]])), Sameness::Different);
    assert!(origin(&[&[0x08, 7, 0x10, 1]]).contains("NOSPACE") && !origin(&[]).contains("NOSPACE"));
}

#[test]
fn restore_that_is_canceled_at_any_event_leaves_nothing_and_can_be_repeated() {
    let scratch = tempfile::tempdir().unwrap();
    let dir = scratch.path();
    let options = prepare(dir, &[]);
    let names = |dir: &Path| OsDisk.list(dir).unwrap();

    // Each round cancels one event later. The last round cancels at `Finished`, which has no effect.
    for cancel_at in 1.. {
        let (cancel, mut events, mut is_finished) = (Cancel::default(), 0, false);
        let mut observer = |event: Event<'_>| {
            events += 1;
            is_finished = matches!(event, Event::Finished { .. });
            if events == cancel_at {
                assert!(dir.join("new").exists(), "{event:?}");
                let cancel = cancel.clone();
                std::thread::spawn(move || cancel.cancel()).join().unwrap();
                assert_eq!(dir.join("new").exists(), is_finished, "{event:?}");
            }
        };
        let result = restore(&options, &mut observer, &cancel);
        if is_finished {
            result.unwrap();
            assert_eq!(events, cancel_at, "an earlier cancellation was ignored");
            break;
        }
        assert!(matches!(result, Err(Error::Canceled)), "{result:?}");
        assert_eq!(names(dir), ["snapshot.db"]);
    }

    assert_eq!(names(&dir.join("new")), ["data", "log"]);
    assert_eq!(names(&options.data_dir), ["member"]);
    assert_eq!(names(&dir.join("new/log")), ["0000000000000000-0000000000000000.wal"]);
    let tx = Reader::open(&OsDisk, &dir.join("new/data/member/snap/db")).unwrap().read();
    let id = format!("{:x}", options.local_member().unwrap().id);
    assert!(tx.get(Bucket::Members, id.as_bytes()).unwrap().is_some());
    assert!(matches!(restore(&options, &mut |_| (), &Cancel::default()), Err(Error::NotEmpty(_))));
}
