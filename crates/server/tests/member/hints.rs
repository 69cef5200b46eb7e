//! A failed start gives a next step, and still ends with the line of etcd.

use cluster::{Member, Ports, free_port, process};

use crate::harness::balsa;

#[test]
fn each_common_mistake_gets_one_step_before_the_last_line() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut running = Member::new(&balsa(), &dir.path().join("running"), Ports::free());
    running.name = "running".into();
    running.start().expect("a member");
    std::fs::write(dir.path().join("file"), "").expect("a file");
    let (own, other) = (Ports::free(), format!("http://127.0.0.1:{}", free_port()));
    let own_url = format!("http://127.0.0.1:{}", own.peer);
    let both = format!("--initial-cluster={},new={own_url}", running.entry());

    for (at, (flags, last, step)) in [
        (format!("--listen-client-urls={}", running.client_url()), "address already in use", "stop it"),
        ("--listen-client-urls=http://203.0.113.7:2379".into(), "cannot assign", "or 0.0.0.0"),
        ("--listen-client-urls=http://node1:2379".into(), "expected IP", "use an IP address"),
        ("--name=default".into(), "couldn't find local name", "set --name"),
        (
            format!("--initial-advertise-peer-urls={other}"),
            "but missing from",
            "set --initial-advertise-peer-urls",
        ),
        ("--initial-cluster=new=127.0.0.1:2380".into(), "first path segment", "with scheme, host and port"),
        (format!("{both} --initial-cluster-state=existing"), "member count is unequal", "etcdctl member add"),
        ("--data-dir=file".into(), "failed to list data directory", "correct --data-dir"),
        ("--auto-compaction-retention=1d".into(), "CompactionRetention", "such as 30m"),
    ]
    .into_iter()
    .enumerate()
    {
        let mut member = Member::new(&balsa(), &dir.path().join(at.to_string()), own);
        member.name = "new".into();
        let mut command = member.command().expect("a command");
        command.args(flags.split(' ')).current_dir(&dir);
        let output = process::output(&mut command, "").expect("an exit");
        let log = String::from_utf8(output.stderr).expect("text");
        let lines = Vec::from_iter(log.lines().rev());
        assert_eq!(output.status.code(), Some(1), "{log}");
        assert!(lines[0].contains(last) && lines[1].contains(step), "{flags}: {log}");
    }
}
