//! Members that start under other peer URLs than they have stored.

use std::net::TcpListener;

use ::cluster::Ports;

use super::*;

const WAITS: &str = "its peer URLs differ from those in its data";

/// Gives a stopped member another peer port, and returns its old one.
fn move_away(cluster: &mut Cluster, at: usize) -> u16 {
    let member = &mut cluster.members[at];
    member.peer_port = Ports::free().peer;
    std::mem::replace(&mut member.ports.peer, member.peer_port)
}

#[test]
#[ignore = "slow: waits for timers"]
fn copy_calls_no_old_address_and_continues_no_timeline() {
    let mut cluster = start(3, true);
    back_up(&cluster, "marker");
    (0..3).for_each(|at| cluster.kill(at));
    let originals =
        [0, 1, 2].map(|at| TcpListener::bind(("127.0.0.1", move_away(&mut cluster, at))).unwrap());
    let log_dir = file(&cluster, "backup/000001/log");
    let log_objects = || fs::read_dir(&log_dir).unwrap().count();
    let before = log_objects();

    for at in 0..3 {
        cluster.spawn(at);
        cluster.wait_log(at, WAITS);
        cluster.kill(at);
        cluster.members[at].flags.push("--update-peer-urls".into());
        cluster.spawn(at);
        cluster.wait_log(at, "list its new URLs");
    }
    list(&cluster, 3);
    wait_voters(&cluster, 3);
    assert_eq!(cluster.ctl(2, &["get", "key"]), "key\nvalue\n");
    eventually("a new timeline", || file(&cluster, "backup/000002/bases").exists());

    assert!(log_objects() <= before);
    for original in originals {
        original.set_nonblocking(true).unwrap();
        assert_eq!(original.accept().unwrap_err().kind(), std::io::ErrorKind::WouldBlock);
    }
}

#[test]
fn member_starts_once_its_cluster_has_stored_its_new_url() {
    let mut cluster = start(3, false);
    let id = cluster.member_id_of_url(2);
    cluster.stop(2);
    move_away(&mut cluster, 2);
    list(&cluster, 3);
    cluster.spawn(2);
    cluster.wait_log(2, WAITS);

    cluster.ctl(0, &["member", "update", &id, &format!("--peer-urls={}", cluster.members[2].peer_url())]);
    wait_voters(&cluster, 3);
    assert_eq!(cluster.member_id_of_url(2), id);
}
