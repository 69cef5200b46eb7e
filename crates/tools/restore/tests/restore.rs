//! Calls `restore` as a library.

use std::path::Path;
use std::sync::Arc;

use backend::{Backend, Bucket, Reader};
use disk::{Disk, OsDisk};
use golang::Url;
use restore::{Cancel, Error, Event, Options, restore};
use sha2::{Digest, Sha256};

#[test]
fn restore_that_is_canceled_at_any_event_leaves_nothing_and_can_be_repeated() {
    let scratch = tempfile::tempdir().unwrap();
    let dir = scratch.path();
    let snapshot = dir.join("snapshot.db");
    drop(Backend::open(Arc::new(OsDisk), &snapshot, backend::Options::default()).unwrap());
    let content = std::fs::read(&snapshot).unwrap();
    std::fs::write(&snapshot, [&content[..], &Sha256::digest(&content)].concat()).unwrap();
    let options = Options {
        identity: None,
        has_stored_members: false,
        snapshot,
        data_dir: dir.join("new/data"),
        wal_dir: Some(dir.join("new/log")),
        name: "m1".to_owned(),
        members: [("m1".to_owned(), vec![Url::parse("http://127.0.0.1:2380").unwrap()])].into(),
        token: "token".to_owned(),
        revision_bump: 1000,
        skip_hash_check: false,
        map_min_bytes: 1 << 20,
    };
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
    assert!(matches!(restore(&options, &mut |_| (), &Cancel::default()), Err(Error::Target(_))));
}
