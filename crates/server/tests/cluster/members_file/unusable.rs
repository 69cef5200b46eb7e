//! Members that cannot run on their data.

use std::collections::BTreeMap;
use std::os::unix::fs::FileExt;
use std::path::Path;

use super::*;

fn data_dir(cluster: &Cluster, at: usize) -> PathBuf {
    cluster.members[at].data_dir.clone()
}

fn zero_first_pages(path: &Path) {
    let file = fs::OpenOptions::new().write(true).open(path).expect("a file");
    file.write_all_at(&[0; 8192], 0).expect("a write");
}

fn copy(from: &Path, to: &Path) {
    let paths = [from, to].map(|path| path.to_str().expect("a text"));
    assert_eq!(harness::run(Path::new("cp"), &["-a", paths[0], paths[1]], "").code, Some(0));
}

/// Keeps a copy of the files of a running member.
fn take_image(cluster: &mut Cluster, at: usize) {
    cluster.stop(at);
    copy(&data_dir(cluster, at), &file(cluster, &format!("image{at}")));
    cluster.restart(at);
}

fn revert_to_image(cluster: &Cluster, at: usize) {
    fs::remove_dir_all(data_dir(cluster, at)).expect("a removal");
    fs::rename(file(cluster, &format!("image{at}")), data_dir(cluster, at)).expect("the image");
}

fn contents(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let paths = fs::read_dir(dir).expect("a directory").map(|entry| entry.expect("an entry").path());
    let of_path = |path: PathBuf| match path.is_dir() {
        true => contents(&path),
        false => [(path.clone(), fs::read(&path).expect("a file"))].into(),
    };
    paths.flat_map(of_path).collect()
}

#[test]
#[ignore = "slow: waits for timers"]
fn only_copy_stays_unchanged_until_its_salvage_is_approved() {
    let mut cluster = start(3, true);
    back_up(&cluster, "marker");
    cluster.stop(0);
    lose_volumes(&mut cluster, &[1, 2]);
    zero_first_pages(&data_dir(&cluster, 0).join("member/snap/db"));
    let before = contents(&data_dir(&cluster, 0));
    cluster.spawn(0);

    assert!(cluster.wait_log(0, "'rescue'): salvage-").contains(r#""salvage":"The result "#));
    assert!(contents(&data_dir(&cluster, 0)) == before);
    for (path, status) in [("/members", 503), ("/balsa/members/1/report", 200)] {
        let response = Request::new("GET", path).close().send(cluster.members[0].ports.peer, b"").unwrap();
        assert_eq!(response.status, status, "{path}");
        assert!(response.text().contains("its database is damaged"));
    }
    // The reason is logged again after several rounds.
    let reasons = || cluster.log(1).matches("may have a better copy").count();
    let earlier = reasons();
    eventually("an empty member has heard the damaged one", || reasons() > earlier + 1);
    assert!(!cluster.log(1).contains("restore-after-timeline"));
    accept_offer(&cluster, 0);
}

#[test]
fn lone_member_starts_after_a_salvage_beside_its_process() {
    let mut cluster = start(1, false);
    cluster.stop(0);
    let dir = data_dir(&cluster, 0);
    zero_first_pages(&dir.join("member/snap/db"));
    cluster.members[0].flags.push("--auto-repair".into());
    cluster.spawn(0);
    cluster.wait_log(0, OFFER);

    let etcdutl = ::cluster::reference::etcdutl(&balsa());
    let salvage = harness::run(&etcdutl, &["salvage", dir.to_str().unwrap(), "--in-place"], "");
    assert_eq!(salvage.code, Some(0), "{}", salvage.err);
    wait_voters(&cluster, 1);
    assert_eq!(cluster.ctl(0, &["get", "key"]), "key\nvalue\n");
}

#[test]
#[ignore = "slow: waits for timers"]
fn member_whose_log_has_lost_its_ids_is_replaced_and_keeps_its_files() {
    let mut cluster = start(3, false);
    let old_id = cluster.member_id_of_url(2);
    cluster.stop(2);
    zero_first_pages(&cluster.members[2].wal_path().join("0000000000000000-0000000000000000.wal"));
    let database = fs::read(data_dir(&cluster, 2).join("member/snap/db")).unwrap();
    cluster.spawn(2);

    wait_voters(&cluster, 3);
    assert_eq!(cluster.ctl(2, &["get", "key"]), "key\nvalue\n");
    assert!(
        fs::read(data_dir(&cluster, 2).join(format!("removed-{old_id}/member/snap/db"))).unwrap() == database
    );
}

#[test]
fn damaged_member_with_writes_that_the_others_have_lost_is_not_repaired() {
    let mut cluster = start(3, false);
    (0..2).for_each(|at| take_image(&mut cluster, at));
    (0..5).for_each(|_| drop(cluster.ctl(2, &["put", "later", "write"])));
    (0..3).for_each(|at| cluster.kill(at));
    for at in 0..2 {
        revert_to_image(&cluster, at);
        cluster.spawn(at);
    }
    cluster.wait(0);
    // The others overtake the member, in its index and in its term.
    for at in [0, 1, 0, 1, 0] {
        cluster.move_leader(at);
    }
    cluster.put_many(0, "other", 30);

    zero_first_pages(&data_dir(&cluster, 2).join("member/snap/db"));
    let mut before = contents(&data_dir(&cluster, 2));
    cluster.members[2].flags.push("--auto-repair".into());
    cluster.spawn(2);
    cluster.wait_log(2, "neither repaired nor replaced");
    before.insert(data_dir(&cluster, 2).join("member/data.only-copy"), Vec::new());
    assert!(contents(&data_dir(&cluster, 2)) == before);
}

#[test]
fn member_stops_when_another_directory_takes_the_place_of_its_own() {
    let mut cluster = start(1, false);
    take_image(&mut cluster, 0);
    let before = Vec::from_iter(contents(&file(&cluster, "image0")).into_values());
    cluster.signal(0, "STOP");
    fs::rename(data_dir(&cluster, 0), file(&cluster, "hidden")).unwrap();
    fs::rename(file(&cluster, "image0"), data_dir(&cluster, 0)).unwrap();
    cluster.signal(0, "CONT");

    assert_eq!(cluster.wait_exit(0), Some(1));
    assert!(cluster.log(0).contains("is no longer the directory that this member has opened"));
    assert!(contents(&data_dir(&cluster, 0)).into_values().eq(before));
}
