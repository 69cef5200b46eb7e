//! Stalled disks.

use std::path::Path;
use std::time::{Duration, Instant};

use harness::cluster::Cluster;
use harness::small_disk::SmallDisk;
use harness::{WAIT_MAX, balsa, go_etcd, run};

#[test]
#[ignore = "external: root"]
fn leader_with_a_stalled_disk_transfers_leadership() {
    let _alone = cluster::timers::alone();
    let binary = balsa();
    let mut cluster = Cluster::unstarted(&[binary.as_path(); 3], &["--slow-disk-handover=0"]);
    cluster.members[0].flags = vec!["--slow-disk-handover=500ms".into()];
    cluster.attach(SmallDisk::freezable(&cluster.members[0].data_dir));
    (0..3).for_each(|member| cluster.spawn(member));
    (0..3).for_each(|member| cluster.wait(member));
    cluster.put_many(0, "before", 50);
    cluster.move_leader(0);

    cluster.disk().freeze();
    let frozen_at = Instant::now();
    // The leader only notices the stalled disk when there are writes.
    let written = std::thread::scope(|scope| {
        let writer = scope.spawn(|| cluster.put_many(1, "frozen", 50));
        while cluster.leader() == 0 {
            assert!(frozen_at.elapsed() < WAIT_MAX, "no leadership transfer\n{}", cluster.logs());
            std::thread::sleep(Duration::from_millis(20));
        }
        println!("leadership transferred {:.2} s after the disk stalled", frozen_at.elapsed().as_secs_f64());
        writer.join()
    });
    written.expect("writes should succeed during the transfer");
    cluster.put_many(cluster.leader(), "after", 50);
    cluster.wait_log(0, "WAL fsync stalled, transferring leadership");
    cluster.disk().thaw();
    cluster.wait_converged();
}

#[test]
#[ignore = "external: root"]
fn leader_with_a_stalled_disk_gives_no_stale_answer_about_leases() {
    let _alone = cluster::timers::alone();
    let binary = balsa();
    let mut cluster = Cluster::unstarted(&[binary.as_path(); 3], &["--slow-disk-handover=0"]);
    cluster.attach(SmallDisk::freezable(&cluster.members[0].data_dir));
    (0..3).for_each(|member| cluster.spawn(member));
    (0..3).for_each(|member| cluster.wait(member));
    cluster.move_leader(0);
    let grant = |at| cluster.ctl(at, &["lease", "grant", "600"]).split(' ').nth(1).expect("an id").to_owned();
    let (kept, revoked) = (grant(0), grant(0));
    let disk = cluster.disk();
    disk.freeze();
    cluster.ctl(1, &["lease", "revoke", &revoked]);
    let granted = grant(1);
    let renews = |id: &str| cluster.ctl_of(&[2], &["lease", "keep-alive", "--once", id]).code == Some(0);
    assert!(renews(&kept), "this keep-alive does not need the disk");
    std::thread::scope(|scope| {
        let renewals = [&revoked, &granted].map(|id| scope.spawn(|| renews(id)));
        let list = scope.spawn(|| cluster.ctl(0, &["lease", "list"]));
        std::thread::sleep(Duration::from_millis(500));
        disk.thaw();
        assert_eq!(renewals.map(|renewal| renewal.join().expect("a result")), [false, true]);
        let list = list.join().expect("a list");
        assert!(list.contains(&granted) && !list.contains(&revoked), "{list}");
    });
}

#[test]
#[ignore = "external: Go etcd, root"]
fn member_with_a_hung_wal_serves_and_its_files_survive_a_crash() {
    let _alone = cluster::timers::alone();
    let go = go_etcd();
    let binary = balsa();
    let mut cluster = Cluster::unstarted(&[binary.as_path(); 3], &[]);
    cluster.members.iter_mut().for_each(|node| node.flags = go.emulation_flags());
    let wal_mount = cluster.dir.path().join("log");
    cluster.attach(SmallDisk::freezable(&wal_mount));
    cluster.members[0].flags.push(format!("--wal-dir={}/wal", wal_mount.display()));
    (0..3).for_each(|member| cluster.spawn(member));
    (0..3).for_each(|member| cluster.wait(member));
    cluster.move_leader(1);
    cluster.put_many(0, "before", 50);

    // The database has a working disk, so only the member keeps that file from getting ahead of the WAL.
    let disk = cluster.small_disk.take().expect("a small disk");
    cluster.members[0].wrapper.clear();
    disk.freeze();
    cluster.put_many(0, "hung", 50);
    cluster.ctl(1, &["put", "k", "v"]);
    assert_eq!(cluster.ctl(0, &["get", "k"]), "k\nv\n");
    // Several commits of the database become due.
    std::thread::sleep(Duration::from_millis(500));
    cluster.signal(0, "KILL");
    let copies = ["go", "balsa"].map(|name| cluster.dir.path().join(name));
    for dir in &copies {
        copy(&cluster.members[0].data_dir, dir);
        copy(&disk.namespace.host_path(&wal_mount.join("wal")), &dir.join("member/wal"));
    }
    disk.thaw();
    cluster.kill(0);

    for (dir, (binary, flags)) in
        copies.into_iter().zip([(go.etcd.clone(), Vec::new()), (binary, go.emulation_flags())])
    {
        let node = &mut cluster.members[0];
        (node.data_dir, node.program, node.flags) = (dir, binary, flags);
        cluster.restart(0);
        assert_eq!(cluster.wait_converged(), 102);
        cluster.kill(0);
        // A new leader does not know what this copy has acknowledged, and the next one lacks.
        cluster.move_leader(cluster.follower());
    }
}

fn copy(from: &Path, to: &Path) {
    let output =
        run(Path::new("cp"), &["-aT", "--sparse=always", &from.to_string_lossy(), &to.to_string_lossy()], "");
    assert_eq!(output.code, Some(0), "{}", output.err);
}
