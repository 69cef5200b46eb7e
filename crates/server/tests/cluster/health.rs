//! `/health?detailed=true`, on healthy members and on members in trouble.

use std::fs;

use serde_json::{Value, json};

use harness::cluster::Cluster;
use harness::health::{details, details_at, get, number, peer};
use harness::pki::{TestCa, Usage};
use harness::server::eventually;
use harness::{balsa, free_port, http_get};

#[test]
fn single_member_shows_its_state_on_client_and_metrics_listeners() {
    let metrics = free_port();
    let listen = format!("--listen-metrics-urls=http://127.0.0.1:{metrics}");
    let cluster = Cluster::start_balsa(1, &[&listen, "--quota-backend-bytes=1000000"]);
    let (id, client) = (cluster.member_id(0), cluster.members[0].ports.client);
    cluster.put_long(0, "key", 10, 10_000);
    eventually("the puts are in the file", || {
        let page = details(&cluster, 0);
        number(&page["database"]["in_use_bytes"]) > 100_000.0
            && page["syncs"]["database"]["last_ms"].is_number()
    });
    let status: Value =
        serde_json::from_str(&cluster.ctl(0, &["endpoint", "status", "-w", "json"])).expect("JSON");
    let index = &status[0]["Status"]["raftAppliedIndex"];
    for port in [client, metrics] {
        let mut page = details_at(port, "");
        let (database, syncs) = (page["database"].take(), page["syncs"].take());
        let expected = json!({
            "health": "true", "reason": "", "member_id": id, "role": "leader", "leader_id": id,
            "release": env!("CARGO_PKG_VERSION"),
            "raft": {"committed_index": index, "applied_index": index, "synced_index": index, "lag_entries": 0},
            "peers": [], "alarms": [], "database": null, "syncs": null, "certificates": [],
            "data": {"state": "unknown", "compared_index": null, "checksummed_percent": 100.0},
            "history": {"minimum_s": null, "compacted_early_s_ago": null},
        });
        assert_eq!(page, expected);
        let size = number(&database["size_bytes"]);
        assert!(size >= number(&database["in_use_bytes"]), "{database}");
        assert_eq!(database["quota_bytes"], 1_000_000);
        assert!((number(&database["quota_used_percent"]) - size / 10_000.0).abs() < 0.11, "{database}");
        assert_eq!(syncs["wal"]["running_ms"], Value::Null);
        for file in ["wal", "database"] {
            let recent = &syncs[file]["last_minute"];
            assert!(number(&recent["count"]) >= 1.0, "{syncs}");
            assert!(number(&recent["max_ms"]) >= number(&recent["mean_ms"]), "{syncs}");
            assert!(number(&recent["max_ms"]) >= number(&syncs[file]["last_ms"]), "{syncs}");
        }
        for path in ["/health", "/health?detailed=false", "/health?detailed"] {
            assert_eq!(get(port, path).1, r#"{"health":"true","reason":""}"#);
        }
    }

    let value = "x".repeat(100_000);
    eventually("the quota is reached", || {
        cluster.ctl_of(&[0], &["put", "big", &value]).err.contains("database space exceeded")
    });
    let alarms = json!([{"alarm": "NOSPACE", "member_id": id}]);
    for (parameters, reason) in [("", "ALARM NOSPACE"), ("&exclude=NOSPACE", "")] {
        let page = details_at(metrics, parameters);
        assert_eq!((&page["reason"], &page["alarms"]), (&json!(reason), &alarms));
        assert_eq!(page["health"], reason.is_empty().to_string());
    }
    assert_eq!(get(client, "/health").1, "{\"health\":\"false\",\"reason\":\"ALARM NOSPACE\"}\n");
}

#[test]
#[ignore = "external: openssl"]
fn each_certificate_file_is_listed_once_with_its_days_left() {
    let dir = tempfile::tempdir().expect("a directory");
    let authority = TestCa::new(dir.path(), "authority");
    let valid = authority.issue("valid", Usage::Both);
    authority.issue_within("valid", "expired", "20200101000000Z", "20200102000000Z");
    let expired = dir.path().join("expired.pem").display().to_string();
    let mut flags = vec!["--quota-backend-bytes=-1".to_owned()];
    for (side, cert) in [("", &valid.cert), ("peer-", &expired)] {
        flags.push(format!("--{side}cert-file={cert}"));
        flags.push(format!("--{side}key-file={}", valid.key));
        flags.push(format!("--{side}trusted-ca-file={}", authority.file()));
    }
    let cluster = Cluster::start_balsa(1, &flags.iter().map(String::as_str).collect::<Vec<_>>());
    eventually("the files are read", || details(&cluster, 0)["certificates"] != json!([]));
    let mut page = details(&cluster, 0);
    assert!(number(&page["certificates"][1]["days_left"].take()) < -365.0);
    let expected = json!([
        {"path": authority.file(), "days_left": 29},
        {"path": expired, "days_left": null},
        {"path": valid.cert, "days_left": 29},
    ]);
    assert_eq!(page["certificates"], expected);
    for field in ["quota_bytes", "quota_used_percent"] {
        assert_eq!(page["database"].get(field), Some(&Value::Null), "without a quota");
    }
}

#[test]
#[ignore = "slow: waits for timers"]
fn cluster_shows_roles_the_lag_of_peers_and_the_loss_of_its_leader() {
    let mut cluster = Cluster::start_balsa(2, &["--strict-reconfig-check=false"]);
    let (leader, follower, learner) = (cluster.leader(), cluster.follower(), cluster.add(&balsa()));
    let url = format!("--peer-urls={}", cluster.members[learner].peer_url());
    cluster.ctl(leader, &["member", "add", &cluster.members[learner].name, "--learner", &url]);
    let ids: Vec<String> = (0..3).map(|at| cluster.member_id_of_url(at)).collect();
    cluster.spawn(learner);
    eventually("the learner serves", || {
        http_get(cluster.members[learner].ports.client, "/version")
            .is_some_and(|page| page.contains("etcdserver"))
    });
    for (at, role) in [(leader, "leader"), (follower, "follower"), (learner, "learner")] {
        let lag = if at == leader { json!(0) } else { Value::Null };
        eventually(role, || {
            let page = details(&cluster, at);
            let mut others = ids.iter().filter(|id| **id != ids[at]);
            (page["member_id"] == ids[at] && page["role"] == role && page["leader_id"] == ids[leader])
                && page["peers"].as_array().is_some_and(|peers| peers.len() == 2)
                && others.all(|id| {
                    let peer = peer(&page, id);
                    peer["connected"] == true
                        && peer.get("lag_entries") == Some(&lag)
                        && peer["round_trip_ms"].is_number()
                })
        });
    }

    cluster.kill(learner);
    cluster.put_many(leader, "key", 20);
    eventually("the learner is behind", || {
        let peer = peer(&details(&cluster, leader), &ids[learner]);
        peer["connected"] == false && peer["lag_entries"] == 20
    });

    cluster.kill(leader);
    eventually("an election starts", || details(&cluster, follower)["role"] == "candidate");
    let page = details_at(cluster.members[follower].ports.client, "");
    assert_eq!((&page["health"], &page["reason"]), (&json!("false"), &json!("RAFT NO LEADER")));
    assert_eq!(page.get("leader_id"), Some(&Value::Null));
    assert_eq!(peer(&page, &ids[leader])["connected"], false);
    assert_eq!(details(&cluster, follower)["health"], "true", "with serializable=true");
}

#[test]
#[ignore = "slow: waits until an upload is overdue"]
fn stopped_uploads_are_a_critical_finding() {
    let store = tempfile::tempdir().expect("a directory");
    let backup = store.path().join("backup");
    fs::create_dir(&backup).expect("a directory");
    let url = format!("--backup-url=file://{}", backup.display());
    let cluster = Cluster::start_balsa(1, &[&url, "--backup-unencrypted", "--backup-interval=1s"]);
    cluster.wait_log(0, "the backup has a base");
    let diagnose = || String::from_utf8(cluster.ctl_of(&[0], &["diagnostic"]).out).expect("text");
    assert!(!diagnose().contains("have stopped"));

    fs::rename(&backup, store.path().join("moved")).expect("a move");
    fs::write(&backup, "no directory").expect("a file");
    cluster.ctl(0, &["put", "a", "not in the backup"]);
    eventually("the finding", || {
        diagnose().lines().any(|line| {
            line.contains("uploads of the backup have stopped") && line.to_lowercase().contains("critical")
        })
    });
}
