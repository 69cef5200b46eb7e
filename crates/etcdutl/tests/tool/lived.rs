//! Clusters that have lived are what their traits say, and serve their old keys.
use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use cluster::lived::{PREFIX, ROUND_TRIP, SERVICE_USER};
use cluster::{Cluster, Lived, Member, Setup, eventually, http, process};
use tempfile::TempDir;

use crate::fixture::{balsa, etcdctl};

/// Starts a cluster and checks the old keys of each member.
fn start(traits: &str) -> (TempDir, Cluster) {
    let (lived, dir): (Lived, _) = (traits.parse().unwrap(), tempfile::tempdir().unwrap());
    let cluster =
        Cluster::start(Setup::lived(&balsa(), &lived, dir.path())).unwrap_or_else(|e| panic!("{e}"));
    for member in &cluster.members {
        let lines = ctl(&cluster, member, &format!("get {PREFIX} --prefix"));
        let lines = Vec::from_iter(lines.lines().map(String::from));
        let keys = BTreeMap::from_iter(lines.chunks(2).map(|pair| (pair[0].clone(), pair[1].clone())));
        assert!(
            keys == cluster.old_keys,
            "{} has {} of {} keys",
            member.name,
            keys.len(),
            cluster.old_keys.len()
        );
    }
    (dir, cluster)
}

fn ctl(cluster: &Cluster, member: &Member, line: &str) -> String {
    let mut command = process::command(etcdctl());
    command.envs(cluster.client_variables()).env("ETCDCTL_ENDPOINTS", member.client_url());
    let output = process::output(command.args(line.split(' ')).arg("--command-timeout=60s"), "").unwrap();
    assert!(output.status.success(), "{line}: {output:?}");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// Returns a file of the member's process, such as `cmdline`.
fn proc_file(member: &Member, name: &str) -> String {
    std::fs::read_to_string(format!("/proc/{}/{name}", member.pid().unwrap())).unwrap().replace('\0', " ")
}

fn assert_aged(cluster: &Cluster) {
    assert_eq!(cluster.old_keys.len(), 990);
    for member in &cluster.members {
        let names = std::fs::read_dir(member.wal_path()).unwrap().map(|entry| entry.unwrap().file_name());
        let segments = Vec::from_iter(names.filter_map(|name| name.into_string().ok()));
        assert!(segments.iter().all(|name| !name.starts_with("0000000000000000-")), "{segments:?}");
    }
    let ctl = |line| ctl(cluster, &cluster.members[0], line);
    assert_eq!(ctl("user list"), "reader\nroot\n");
    assert!(ctl("lease list").starts_with("found 9 leases"));
    assert!(!ctl("endpoint hashkv -w json").contains(r#""compact_revision":-1"#));
    assert_eq!(ctl("member list").matches(", started, ").count(), cluster.members.len());
}

#[test]
#[ignore = "external: root"]
fn aged_cluster_from_init_runs_as_a_service_on_mount_points() {
    process::run_alone("lived::aged_cluster_from_init_runs_as_a_service_on_mount_points", check_service);
}

fn check_service() {
    let (_dir, mut cluster) = start("aged,init,wal-dir,mounts,supervised,512mb,32-cores");
    assert_aged(&cluster);
    assert!(cluster.members[2].joins, "the last member was replaced");

    let member = &cluster.members[0];
    assert!(proc_file(member, "status").contains(&format!("Uid:\t{SERVICE_USER}\t")));
    assert!(proc_file(member, "cmdline").contains(" --config-file "));
    assert_eq!(member.data_dir.join("member/snap/db").metadata().unwrap().uid(), SERVICE_USER);
    assert!(!member.data_dir.join("member/wal").exists());
    for volume in [&member.data_dir, member.wal_path().parent().unwrap()] {
        let renamed = std::fs::rename(volume, volume.with_extension("moved"));
        assert_eq!(renamed.unwrap_err().kind(), std::io::ErrorKind::ResourceBusy);
    }
    let has_limits = |log: String| log.contains(r#""event-loops":16,"memory-limit-bytes":512000000"#);
    eventually("the limits are logged", || std::fs::read_to_string(&member.log).is_ok_and(has_limits));

    let (pid, member) = (member.pid(), &mut cluster.members[0]);
    member.signal("KILL");
    eventually("a new process", || member.pid() != pid);
    member.wait_healthy().unwrap();
    assert_eq!(member.take_restarts().len(), 1);
    member.stop().unwrap();
    assert!(!member.is_running());
}

#[test]
#[ignore = "external: Go etcd, openssl"]
fn aged_cluster_of_go_etcd_keeps_the_settings_of_kubeadm() {
    let (_dir, cluster) = start("aged,written-by-3.5,kubeadm");
    assert_aged(&cluster);
    let [first, second] = [0, 1].map(|at| proc_file(&cluster.members[at], "cmdline"));
    assert!(first.contains(&format!(" --initial-cluster={} ", cluster.members[0].entry())), "{first}");
    assert!(!first.contains("=existing") && second.contains("=existing"), "{first}\n{second}");
    let past = std::fs::read_to_string(cluster.members[0].log.with_extension("past.log")).unwrap();
    assert!(past.contains(r#""etcd-version":"3.5."#) && !past.contains("balsa-version"));
}

#[test]
#[ignore = "external: Go etcd"]
fn aged_member_is_restored_by_the_tool_of_go_etcd_and_set_up_by_variables() {
    let (_dir, cluster) = start("one,aged,restored-by-3.5,variables,wal-dir");
    let member = &cluster.members[0];
    assert_eq!(ctl(&cluster, member, "user list"), "reader\nroot\n");
    assert_eq!(Path::new(proc_file(member, "cmdline").trim()), balsa());
    assert!(
        member.wal_path().join("0000000000000000-0000000000000000.wal").exists(),
        "a restore begins a new log"
    );
}

#[test]
#[ignore = "external: openssl"]
fn five_distant_members_with_tls_need_a_round_trip_for_a_write() {
    let (_dir, cluster) = start("five,distant,tls");
    let member = &cluster.members[0];
    assert_eq!(ctl(&cluster, member, "member list").matches(" https://").count(), 10);
    assert!(http::http_get(member.ports.client, "/version").is_none_or(|body| !body.contains("etcdserver")));
    // A busy machine can only make this longer.
    let start = std::time::Instant::now();
    ctl(&cluster, member, "put key value");
    assert!(start.elapsed() >= ROUND_TRIP);
}
