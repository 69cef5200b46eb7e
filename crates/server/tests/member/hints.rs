//! A failed start gives a next step, and still ends with the line of etcd. A running member reports its clients' mistakes.

use cluster::{Member, Ports, free_port, process};

use harness::balsa;
use harness::server::{Server, eventually};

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
        ("--listen-client-urls=http://node1:2379".into(), "expected IP", "use an IP address of this machine"),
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

/// Returns the last two lines of a start that fails, and all of its output.
fn failure(dir: &std::path::Path, args: &[&str], env: &[(&str, &str)]) -> ([String; 2], String) {
    let mut command = process::command(balsa());
    command.args(args).envs(env.iter().copied()).env("ETCD_DATA_DIR", "data").current_dir(dir);
    let output = process::output(&mut command, "").expect("an exit");
    let log = String::from_utf8(output.stderr).expect("text");
    assert!(!output.status.success(), "{log}");
    let message = |line: &str| match serde_json::from_str::<serde_json::Value>(line) {
        Ok(line) => line["msg"].as_str().expect("a message").to_owned(),
        Err(_) => line.to_owned(),
    };
    let lines = Vec::from_iter(log.lines().rev().map(message));
    ([lines[1].clone(), lines[0].clone()], log)
}

#[test]
fn what_a_file_or_a_shell_has_left_in_a_value_is_the_cause() {
    let ports = Ports::free();
    let (client, peer) =
        (format!("http://127.0.0.1:{}", ports.client), format!("http://127.0.0.1:{}", ports.peer));
    let cluster = format!("a={peer}");
    for (name, value, what, step) in [
        ("LISTEN_PEER_URLS", format!("\"{peer}\""), "quotes", peer.as_str()),
        ("LISTEN_PEER_URLS", format!("{peer} # peers"), "a comment", &peer),
        (
            "LISTEN_PEER_URLS",
            "http://${HOST_IP}:2380".into(),
            "a variable",
            "the value itself in place of ${HOST_IP}",
        ),
        ("LISTEN_METRICS_URLS", "http://$IP:2381".into(), "a variable", "in place of $IP"),
        ("AUDIT_LOG", "'/logs/a'".into(), "quotes", "/logs/a"),
        ("PREFIX_QUOTA", "\"a/=1GiB\"".into(), "quotes", "a/=1GiB"),
        ("ROOT_PASSWORD_FILE", "/pw\r".into(), "a carriage return", "/pw"),
        ("NAME", "a\r".into(), "a carriage return", "a"),
        ("NAME", "a# first".into(), "a comment", "a"),
        ("INITIAL_CLUSTER", format!("${{ETCD_NAME}}={peer}"), "a variable", "in place of ${ETCD_NAME}"),
        ("NAME", "a ".into(), "a space", "a"),
        ("INITIAL_CLUSTER", format!("'{cluster}'"), "quotes", &cluster),
        ("INITIAL_CLUSTER", format!("b=http://127.0.0.1:1, {cluster}"), "a space after a comma", &cluster),
        ("INITIAL_CLUSTER_STATE", "\"new\" # first start\r".into(), "a carriage return", "new"),
    ] {
        let (dir, name) = (tempfile::tempdir().expect("a directory"), format!("ETCD_{name}"));
        let env = [
            ("ETCD_NAME", "a"),
            ("ETCD_INITIAL_CLUSTER", &cluster),
            ("ETCD_LISTEN_PEER_URLS", &peer),
            ("ETCD_INITIAL_ADVERTISE_PEER_URLS", &peer),
            ("ETCD_LISTEN_CLIENT_URLS", &client),
            ("ETCD_ADVERTISE_CLIENT_URLS", &client),
            // Neither of these is the cause.
            ("ETCD_INITIAL_CLUSTER_TOKEN", "\"token\""),
            ("ETCD_ROOT_PASSWORD", "'s3cret'\r"),
            (&name, &value),
        ];
        let ([hint, _], log) = failure(dir.path(), &[], &env);
        assert!(hint.starts_with(&format!("{name} has {what}")) && hint.ends_with(step), "{log}");
        assert_eq!(log.matches("ETCD_INITIAL_CLUSTER_TOKEN has quotes").count(), 1, "{log}");
        assert!(!log.contains("s3cret"), "{log}");
    }
}

#[test]
fn arguments_and_settings_that_contradict_each_other_are_the_cause() {
    let (port, other) = (free_port(), free_port());
    let listen = |clients: &str| {
        format!(
            "--listen-peer-urls=http://127.0.0.1:{other} --advertise-client-urls=http://127.0.0.1:{port} \
             --listen-client-urls={clients}"
        )
    };
    let one_port = listen(&format!("http://127.0.0.1:{other}"));
    let overlapping = listen(&format!("http://localhost:{port},http://127.0.0.1:{port}"));
    let joining = listen(&format!("http://127.0.0.1:{port}")) + " --initial-cluster-state=existing";
    for (args, expected) in [
        (one_port.as_str(), "give each its own port"),
        (&overlapping, "keep only one"),
        (&joining, "--initial-cluster lists no other"),
        ("etcd --name=a", "repeat the name of the program"),
        ("--data-dir= var/etcd", "a space ends the value of --data-dir"),
        ("--name --data-dir var/etcd", "--name has no value"),
        ("--client-cert-auth true", "write --client-cert-auth=true"),
        (
            "--initial-cluster a=http://127.0.0.1:1, b=http://127.0.0.1:2",
            "a space ends the value of --initial-cluster",
        ),
        ("--heartbeat-interval=250ms", "without a unit; write 250"),
    ] {
        let dir = tempfile::tempdir().expect("a directory");
        let (_, log) = failure(dir.path(), &Vec::from_iter(args.split(' ')), &[]);
        assert!(log.contains(expected) && !log.contains("another etcd or program"), "{args}: {log}");
    }
}

#[test]
fn dollar_sign_in_a_password_is_no_variable() {
    let dir = tempfile::tempdir().expect("a directory");
    let env = [("ETCD_BACKUP_URL", "https://ann:pa$Sword@127.0.0.1:1"), ("ETCD_INITIAL_CLUSTER", "a=b")];
    let (_, log) = failure(dir.path(), &[], &env);
    assert!(!log.contains("Sword"), "{log}");
}

#[test]
fn variable_that_names_the_file_is_examined_too() {
    let dir = tempfile::tempdir().expect("a directory");
    let ([hint, _], log) = failure(dir.path(), &[], &[("ETCD_CONFIG_FILE", "\"etcd.yml\"")]);
    assert!(hint.starts_with("ETCD_CONFIG_FILE has quotes"), "{log}");
}

#[test]
fn variable_that_a_file_overrides_is_the_cause() {
    let (dir, ports) = (tempfile::tempdir().expect("a directory"), Ports::free());
    let file = format!(
        "initial-cluster-state: existing\ndata-dir: data\nlisten-client-urls: http://127.0.0.1:{}\n\
         listen-peer-urls: http://127.0.0.1:{}\n",
        ports.client, ports.peer
    );
    std::fs::write(dir.path().join("etcd.yml"), file).expect("a file");
    let env = [("ETCD_INITIAL_CLUSTER", "default=http://localhost:2380,b=http://127.0.0.1:1")];
    let (_, log) = failure(dir.path(), &["--config-file=etcd.yml"], &env);
    assert!(
        log.contains("ETCD_INITIAL_CLUSTER is ignored") && !log.contains("ETCD_DATA_DIR is ignored"),
        "{log}"
    );
    assert!(!log.contains("may be down"), "{log}");
}

#[tokio::test]
async fn watcher_beyond_the_next_revision_is_reported_while_it_waits() {
    const FINDING: &str = "Watchers wait for a revision that the cluster has not reached";
    let dir = tempfile::tempdir().expect("a directory");
    let server = Server::start(dir.path(), &[]);
    let mut client = etcd_client::Client::connect([server.ports.endpoint()], None).await.expect("a client");
    let from = |revision| Some(etcd_client::WatchOptions::new().with_start_revision(revision));
    let _next = client.watch("a", from(2)).await.expect("a watcher");
    let _ahead = client.watch("a", from(4)).await.expect("a watcher");
    let report = || String::from_utf8(server.ctl(&["diagnostic"], "").out).expect("text");

    assert!(server.wait_log("the cluster has not reached").contains(r#""streams":1,"start-revision":4"#));
    assert!(report().contains(FINDING));
    for _ in 0..2 {
        client.put("a", "", None).await.expect("a put");
    }
    eventually("the finding ends", || !report().contains(FINDING));
    assert_eq!(server.log().matches("the cluster has not reached").count(), 1);
}
