//! Tests of the rules.
use std::time::{Duration, SystemTime};

use proto::etcdserverpb::{HashKvResponse, Member, ResponseHeader, StatusResponse};
use serde_json::Value;

use super::damage::LAST_REPAIR;
use super::disk::WAL_SYNCS;
use super::*;
use crate::collect::Latency;
use crate::error::QueryError;
use crate::metrics::Metrics;
use crate::survey::{Survey, View, Wait};
use crate::switch::{Compatibility, MemberRelease, V2Api};

fn member(id: u64) -> MemberReport {
    let name = format!("m{id}");
    let urls = vec![format!("http://{name}:2379")];
    let status = StatusResponse {
        header: Some(ResponseHeader { member_id: id, revision: 9, ..ResponseHeader::default() }),
        version: "3.7.1".to_owned(),
        leader: 1,
        raft_index: 5000,
        raft_applied_index: 5000,
        db_size: 1_000_000_000,
        db_size_in_use: 900_000_000,
        db_size_quota: 2_000_000_000,
        ..StatusResponse::default()
    };
    let responses = MemberResponses {
        members: (1..=3).map(|id| Member { id, ..Member::default() }).collect(),
        status,
        hash: Some(Ok(HashKvResponse { hash: 7, ..HashKvResponse::default() })),
        reads: Some(Latency { took: vec![Duration::from_millis(1)], error: None }),
        clock_ahead_s: Some(-0.5),
        ..MemberResponses::new(Ok(Metrics::default()))
    };
    MemberReport {
        member: Member { id, name: name.clone(), client_ur_ls: urls.clone(), ..Member::default() },
        name,
        endpoint: urls[0].clone(),
        responses: Ok(responses),
    }
}

fn healthy_report() -> Report {
    let members = (1..=3).map(member).collect();
    Report {
        time: SystemTime::UNIX_EPOCH,
        members,
        list_error: None,
        strays: Vec::new(),
        survey: Survey::default(),
        login_error: None,
        hash_revision: 9,
        public: None,
        connection: Vec::new(),
        compatibility: Compatibility::default(),
    }
}

/// Returns the severities and problems that are found in a healthy cluster after a change.
fn findings_after(change: impl Fn(&mut Report)) -> String {
    let mut report = healthy_report();
    change(&mut report);
    let found = find(&report);
    found.iter().map(|finding| format!("{:?}: {}\n", finding.severity, finding.problem)).collect()
}

/// As [`findings_after`], for a change of the responses of member 3.
fn findings_after_response(change: impl Fn(&mut MemberResponses)) -> String {
    findings_after(|report| report.members[2].responses.iter_mut().for_each(&change))
}

fn metrics(page: &str) -> String {
    findings_after_response(|responses| responses.metrics = Ok(Metrics::parse(page)))
}

#[test]
fn nothing_is_found_in_a_healthy_cluster() {
    assert_eq!(findings_after(|_| {}), "");
}

#[test]
fn backup_of_another_history_is_found() {
    let page =
        serde_json::json!({"backup": {"other_histories": [{"timeline": 1, "revision": 6, "time": "noon"}]}});
    assert_eq!(
        findings_after_response(|responses| responses.details = page.clone()),
        "Warning: The backup has another history in timeline 1, with revision 6 of noon.\n"
    );
}

#[test]
fn backup_that_fails_is_reported_with_its_cause() {
    let found = findings_after_response(|responses| {
        responses.metrics = Ok(Metrics::parse("balsa_backup_lag_seconds 0\nbalsa_backup_problem 1"));
        responses.details =
            serde_json::json!({"backup": {"problem": "see the log", "error": "permission is denied"}});
    });
    assert_eq!(found, "Warning: m3 reports that the backup has a problem: permission is denied.\n");
}

#[test]
fn only_failed_handshakes_that_last_are_found() {
    let found = |count: u64, last_s_ago: u64| {
        let failed =
            serde_json::json!([{"reason": "no_certificate", "count": count, "last_s_ago": last_s_ago}]);
        findings_after_response(|responses| {
            responses.details = serde_json::json!({"failed_handshakes": {"clients": failed}})
        })
    };
    assert_eq!(
        found(9, 3),
        "Warning: TLS handshakes of clients fail, and the client presents no certificate: m3 (9 times, last 3 s ago).\n"
    );
    assert_eq!([found(1, 3), found(9, 400)], ["", ""]);
}

#[test]
fn mended_fault_of_peer_handshakes_is_not_blamed_for_a_later_outage() {
    let found = |last_s_ago: u64| {
        let failed = serde_json::json!([{"reason": "refused", "count": 29, "last_s_ago": last_s_ago}]);
        let peers = serde_json::json!([{"member_id": "2", "connected": false}]);
        findings_after_response(|responses| {
            responses.details = serde_json::json!({"peers": peers, "failed_handshakes": {"peers": failed}})
        })
    };
    assert!(found(1).contains("TLS handshakes between members fail"), "{}", found(1));
    assert!(!found(54).contains("TLS"), "{}", found(54));
}

#[test]
fn certificate_that_would_fail_the_next_start_is_found() {
    assert_eq!(
        findings_after_response(|responses| {
            responses.connections.get_or_insert_default().peers.has_unusable_certificate = true
        }),
        "Warning: The peer certificate of m3 does not fit its key, or cannot be read. Its next start would fail.\n"
    );
}

/// Returns the findings if the three members report these values of a flag.
fn findings_with_flag(name: &str, values: [&str; 3], change: impl Fn(&mut Report)) -> String {
    findings_after(|report| {
        let all = report.members.iter_mut().flat_map(|member| &mut member.responses);
        for (responses, value) in all.zip(values) {
            let config = serde_json::json!({"config": {name: value}});
            responses.pages = vec![("variables.json", config.to_string())];
        }
        change(report);
    })
}

#[test]
fn flags_that_must_be_equal_are_compared_by_their_meaning() {
    let found = |name, values| findings_with_flag(name, values, |_| {});
    assert_eq!(found("auto-compaction-retention", ["1", "1h", "60m"]), "");
    assert_eq!(found("quota-backend-bytes", ["0", "2147483648", "0"]), "");
    assert_eq!(found("prefix-quota", ["a=1,b=2", "b=2,a=1", "a=1,b=2"]), "");
    assert_eq!(found("auth-token", ["jwt,priv-key=a", "jwt,priv-key=b", "jwt"]), "");
    assert_eq!(found("log-level", ["info", "debug", "info"]), "");
    assert_eq!(
        found("auto-compaction-retention", ["", "0s", "1h"]),
        "Warning: Members have different values of --auto-compaction-retention: m1 (off), m2 (off), m3 (1h0m0s).\n"
    );
    assert_eq!(
        found("prefix-quota", ["a=1", "a=1", ""]),
        "Warning: Members have different values of --prefix-quota: m1 (a=1), m2 (a=1), m3 (none).\n"
    );
}

#[test]
fn smaller_quota_is_critical_only_if_a_voter_nearly_fills_it() {
    let severity = |size, is_learner| {
        let found = findings_with_flag("quota-backend-bytes", ["-1", "8000000000", "2000000000"], |report| {
            let status = &mut report.members[2].responses.as_mut().unwrap().status;
            (status.db_size, status.is_learner) = (size, is_learner);
        });
        let line = found.lines().find(|line| line.contains("different values of --quota-backend-bytes"));
        line.unwrap().split(':').next().unwrap().to_owned()
    };
    assert_eq!(severity(1_000_000_000, false), "Warning");
    assert_eq!(severity(1_700_000_000, false), "Critical");
    assert_eq!(severity(1_700_000_000, true), "Warning");
}

#[test]
fn lagging_backup_is_found() {
    assert_eq!(metrics("balsa_backup_lag_seconds 40"), "");
    assert!(
        metrics("balsa_backup_lag_seconds 0\nbalsa_backup_problem 1").contains("the backup has a problem")
    );
    assert_eq!(
        metrics("balsa_backup_lag_seconds 400"),
        "Warning: m3 reports that the backup is 400 s behind.\n"
    );
}

#[test]
fn lost_members_and_leaders_are_found() {
    let stop = |member: &mut MemberReport| member.responses = Err("connection refused".into());
    let m3 = "Critical: m3 does not respond at http://m3:2379: connection refused.\n";
    assert_eq!(findings_after(|report| stop(&mut report.members[2])), m3);
    let found = findings_after(|report| {
        report.members[1..].iter_mut().for_each(stop);
        let responses = report.members[0].responses.as_mut().unwrap();
        responses.status.leader = 0;
        responses.reads = Some(Latency { took: Vec::new(), error: Some("timeout".into()) });
    });
    assert!(found.starts_with("Critical: The cluster has no leader"), "{found}");
    assert!(found.ends_with(m3), "{found}");
    let mut report = healthy_report();
    stop(&mut report.members[2]);
    assert!(find(&report)[0].advice.contains("`etcdctl member replace 3`"));
    stop(&mut report.members[1]);
    report.members[0].responses.as_mut().unwrap().reads = None;
    assert!(find(&report).iter().all(|finding| !finding.advice.contains("etcdctl member")), "no majority");
    let found = findings_after(|report| report.members.iter_mut().for_each(stop));
    assert!(found.starts_with("Critical: No member responds."), "{found}");
    assert_eq!(
        findings_after_response(|responses| responses.status.leader = 0),
        "Critical: m3 has no leader, although others have one.\n"
    );
    assert_eq!(
        findings_after(|report| {
            report.members[2] = MemberReport { responses: Err("".into()), ..member(3) };
            report.members[2].member.client_ur_ls.clear();
            report.members[2].member.peer_ur_ls.push("http://m3:2380".to_owned());
        }),
        "Warning: A member was added for http://m3:2380, but has not started yet.\n"
    );
}

#[test]
fn members_that_reject_requests_are_not_lost() {
    let refuse = |report: &mut Report| {
        let refused = || Err(QueryError { kind: client::ErrorKind::Unauthenticated, .."".into() });
        report.members.iter_mut().for_each(|member| member.responses = refused());
    };
    assert_eq!(findings_after(refuse), "Critical: Authentication is enabled, and members reject requests.\n");
    let found = findings_after(|report| {
        refuse(report);
        report.login_error = Some("timeout".to_owned());
        report.members[2].responses = Err("connection refused".into());
    });
    let expected = "Critical: The cluster cannot check the password of --user: timeout.\n\
                    Critical: m3 does not respond at http://m3:2379: connection refused.\n";
    assert_eq!(found, expected);
}

#[test]
fn damaged_data_and_alarms_are_found() {
    assert_eq!(
        findings_after_response(
            |responses| responses.hash = Some(Ok(HashKvResponse { hash: 8, ..HashKvResponse::default() }))
        ),
        "Critical: The data up to revision 9 differs: m1, m2 (hash 7) and m3 (hash 8).\n"
    );
    let compacted = HashKvResponse { hash: 8, compact_revision: 5, ..HashKvResponse::default() };
    assert_eq!(
        findings_after_response(|responses| responses.hash = Some(Ok(compacted))),
        "Note: The data was not compared: members have compacted different revisions.\n"
    );
    let mut report = healthy_report();
    report.members.truncate(2);
    report.members[1].responses.iter_mut().for_each(|responses| {
        responses.hash = Some(Ok(HashKvResponse { hash: 8, ..HashKvResponse::default() }));
        responses.status.errors.push("alarm:CORRUPT ".to_owned());
    });
    let found = find(&report);
    assert_eq!(found.len(), 2);
    assert!(found.iter().all(|finding| finding.advice.contains("emove no member")), "{found:?}");
    assert_eq!(
        findings_after(|report| {
            let responses = report.members.iter_mut().flat_map(|member| &mut member.responses);
            responses
                .for_each(|responses| responses.status.errors.push("memberID:2 alarm:NOSPACE".to_owned()));
        }),
        "Critical: Alarm NOSPACE of m2: the database has reached its quota, and the cluster refuses writes.\n"
    );
}

#[test]
fn sizes_versions_lag_and_clocks_are_compared() {
    assert_eq!(
        findings_after_response(|responses| responses.status.db_size = 1_700_000_000),
        "Warning: The database is near its quota or above: m3 (85 %).\n"
    );
    assert_eq!(
        findings_after_response(|responses| responses.status.db_size_in_use = 400_000_000),
        "Note: Much of the database file is unused: m3 (600 of 1000 MB).\n"
    );
    assert_eq!(
        findings_after_response(|responses| responses.status.raft_applied_index = 3000),
        "Warning: Members are behind the others: m3 (2000 entries).\n"
    );
    assert_eq!(
        findings_after_response(|responses| responses.status.version = "3.6.0".to_owned()),
        "Note: Members have different versions: m1 (3.7.1), m2 (3.7.1), m3 (3.6.0).\n"
    );
    assert_eq!(
        findings_after_response(|responses| responses.clock_ahead_s = Some(9.5)),
        "Warning: The clock of m3 is 10 s ahead of that of m1.\n"
    );
}

#[test]
fn slow_disks_and_networks_and_old_certificates_are_found() {
    let slow = |name: &str, count: u32| {
        metrics(&format!("{name}_bucket{{le=\"0.256\"}} 0\n{name}_bucket{{le=\"0.512\"}} {count}\n"))
    };
    let sync = "etcd_disk_wal_fsync_duration_seconds";
    assert_eq!(
        slow(sync, 100),
        "Warning: The disk is slow. Too many syncs of the log take longer than 10 ms: m3 (99th percentile 509 ms).\n"
    );
    assert_eq!(slow(sync, 99), "", "too few observations");
    assert_eq!(
        slow("etcd_network_peer_round_trip_time_seconds", 100),
        "Warning: The network between members is slow: m3 (509 ms).\n"
    );
    assert_eq!(
        findings_after_response(|responses| {
            responses.reads = Some(Latency { took: vec![Duration::from_millis(250)], error: None });
            responses.writes = Some(Latency { took: Vec::new(), error: Some("timeout".into()) });
        }),
        "Critical: Members respond, but requests fail: m3 (timeout).\nWarning: Reads are slow: m3 (250 ms).\n"
    );
    let certificates =
        [("a", 172_800.0), ("b", -5.0), ("c", 1e8)].map(|(file, left_s)| (file.to_owned(), left_s));
    assert_eq!(
        findings_after_response(|responses| responses.certificates = certificates.to_vec()),
        "Critical: A certificate in b of m3 has expired.\nWarning: A certificate in a of m3 expires in 2 days.\n"
    );
    assert_eq!(
        metrics("process_open_fds 900\nprocess_max_fds 1000\n"),
        "Warning: Few file descriptors are left for connections: m3 (900 of 1000).\n"
    );
}

#[test]
fn missing_responses_are_reported_last() {
    let found = findings_after(|report| {
        report.login_error = Some("timeout".to_owned());
        report.list_error = Some("timeout".to_owned());
        for responses in report.members.iter_mut().flat_map(|member| &mut member.responses) {
            responses.hash = Some(Err("permission denied".to_owned()));
            responses.metrics = Err("404".to_owned());
            responses.status.raft_applied_index = 0;
        }
    });
    let severities: Vec<&str> = found.lines().filter_map(|line| line.split(':').next()).collect();
    assert_eq!(severities, ["Warning", "Note", "Note", "Note", "Note"], "{found}");
}

#[test]
fn member_that_only_its_peers_reach_is_not_lost() {
    let forwarded = |active: u8| {
        findings_after(|report| {
            report.members[1..].iter_mut().for_each(|member| member.responses = Err("timeout".into()));
            let peer =
                |id, active| format!("etcd_network_active_peers{{Local=\"1\",Remote=\"{id}\"}} {active}\n");
            let first = report.members[0].responses.as_mut().unwrap();
            first.metrics = Ok(Metrics::parse(&(peer(2, 1) + &peer(3, active))));
            first.details = serde_json::json!({"peers": [{"member_id": "2", "lag_entries": 2000}]});
        })
    };
    let found = forwarded(1);
    assert!(found.starts_with("Warning: m2 is connected") && found.contains("m2 (2000 entries)"), "{found}");
    assert!(forwarded(0).starts_with("Critical: m3 does not respond"));
}

#[test]
fn disks_and_networks_of_balsa_are_judged_by_their_recent_past() {
    let found = |details: serde_json::Value| {
        findings_after_response(|responses| {
            let slow =
                |name: &str| format!("{name}_bucket{{le=\"0.256\"}} 0\n{name}_bucket{{le=\"0.512\"}} 500\n");
            responses.metrics =
                Ok(Metrics::parse(&(slow(WAL_SYNCS) + &slow("etcd_network_peer_round_trip_time_seconds"))));
            responses.details = details.clone();
        })
    };
    let page = |count: u32, slow: u32, round_trip_ms: u32| {
        serde_json::json!({
            "syncs": {"wal": {"last_minute": {"count": count, "above_10_ms": slow}}},
            "peers": [{"member_id": "1", "connected": true, "round_trip_ms": round_trip_ms}],
        })
    };
    assert_eq!([page(7, 7, 150), page(2000, 19, 1)].map(found), ["", ""]);
    assert_eq!(
        found(page(500, 8, 200)),
        "Warning: The disk is slow. Too many syncs of the log take longer than 10 ms: m3 (8 of 500 in the last minute).\n\
         Warning: The network between members is slow: m3 (200 ms).\n"
    );
}

#[test]
fn slow_syncs_are_found_after_many_fast_ones() {
    for (wal, expected) in [
        (serde_json::json!({"last_minute": {"count": 9000, "mean_ms": 1, "max_ms": 400}}), "up to 400 ms"),
        (serde_json::json!({"last_minute": {"count": 20, "mean_ms": 90, "max_ms": 99}}), "90 ms on average"),
        (serde_json::json!({"running_ms": 900}), "unfinished after 900 ms"),
    ] {
        assert_eq!(
            findings_after_response(|responses| responses.details["syncs"]["wal"] = wal.clone()),
            format!("Warning: The disk is slow. Syncs of the last minute: m3 (log: {expected}).\n")
        );
    }
    assert_eq!(
        metrics(&format!("{WAL_SYNCS}_bucket{{le=\"0.001\"}} 9000\n{WAL_SYNCS}_bucket{{le=\"0.512\"}} 9005")),
        "Note: Some syncs of the log have taken longer than 256 ms: m3 (5 of 9005).\n"
    );
}

#[test]
fn current_faults_are_found_with_the_names_of_the_members() {
    for (cause, peer, is_sick, expected) in [
        ("hung_disk", None, false, "Warning: m3 reports that it fails.\n"),
        ("slow_apply", None, true, "Critical: m3 cannot serve: it fails.\n"),
        ("no_room", None, false, "Critical: m3 cannot catch up: it fails.\n"),
        ("silent_peer", Some("1"), false, "Warning: The link between m1 and m3 is cut.\n"),
        ("lagging_peer", Some("2"), false, "Warning: m2 lags behind the leader m3.\n"),
    ] {
        let faults = serde_json::json!([
            {"cause": cause, "peer_id": peer, "is_sick": is_sick, "problem": "it fails", "advice": ""}
        ]);
        assert_eq!(
            findings_after_response(|responses| responses.details["faults"] = faults.clone()),
            expected
        );
    }
}

#[test]
fn client_or_prefix_only_dominates_with_real_load() {
    let found = |clients: &[u64], prefix: u64, delayed: u64| {
        let row = |name: &str, count: u64| serde_json::json!({"name": name, "requests": count, "keys": count, "delayed": delayed});
        let load = serde_json::json!({
            "seconds": 5.0,
            "clients": Value::from_iter(["ann", "bob"].iter().zip(clients).map(|(name, count)| row(name, *count))),
            "prefixes": [row("/a\u{202e}/", prefix)],
            "methods": [row("KV/Put", clients.iter().sum())],
        });
        findings_after_response(|responses| responses.load = serde_json::from_value(load.clone()).unwrap())
    };
    assert_eq!(found(&[90, 10], 100, 0), "", "little load");
    assert_eq!(found(&[9000], 4000, 0), "", "one API server");
    assert_eq!(found(&[5000, 4000], 4000, 0), "");
    assert!(
        found(&[9000, 1000], 4000, 0)
            .starts_with("Note: The client \"ann\" causes 90 % of the load: 1800 requests")
    );
    assert!(found(&[5000, 5000], 8000, 0).starts_with(r#"Note: The prefix "/a\u202e/" causes 80 %"#));
    assert!(found(&[9000], 4000, 1).starts_with("Warning: The client"));
}

#[test]
fn prefix_near_its_lowest_limit_is_reported_once() {
    let fill = |report: &mut Report, used_bytes: u64| {
        for (member, limit_bytes) in report.members.iter_mut().zip([110_000, 100_000]) {
            let quota =
                usage::QuotaUse { prefix: "/t/a/".to_owned(), used_bytes, limit_bytes, ..Default::default() };
            member.responses.as_mut().unwrap().load =
                Some(usage::Report { quotas: vec![quota], ..Default::default() });
        }
    };
    assert_eq!(findings_after(|report| fill(report, 79_000)), "");
    assert_eq!(
        findings_after(|report| fill(report, 101_000)),
        "Warning: The prefix \"/t/a/\" uses 101 kB of its quota of 100 kB. Writes that grow it are refused.\n"
    );
    let hidden = findings_after(|report| {
        fill(report, 90_000);
        report.hide_prefixes();
    });
    assert!(hidden.starts_with("Warning: The prefix \"(hidden 1)\" uses 90 kB"), "{hidden}");
}

#[test]
fn different_lists_of_members_are_critical() {
    assert_eq!(
        findings_after_response(|responses| responses.members[1].is_learner = true),
        "Critical: The lists of members differ: m3 (1, 2 as learner, 3) and m1, m2 (1, 2, 3).\n"
    );
    assert!(
        findings_after_response(|responses| responses.status.is_learner = true)
            .contains("m3 takes itself for a learner")
    );
    assert_eq!(findings_after_response(|responses| responses.members.reverse()), "");
}

#[test]
fn unknown_rejection_is_neither_a_lost_member_nor_a_missing_login() {
    let error = QueryError { kind: client::ErrorKind::Rejected, .."etcdserver: new".into() };
    assert_eq!(
        findings_after(|report| report.members[2].responses = Err(error.clone())),
        "Critical: Members run, but reject requests: m3 (etcdserver: new).\n"
    );
}

#[test]
fn disk_needs_room_for_a_segment_and_a_copy_of_the_database() {
    let free = |dir: &str, bytes: u64| metrics(&format!("balsa_disk_free_bytes{{dir=\"{dir}\"}} {bytes}"));
    assert_eq!(free("database", 2_000_000_000), "");
    assert_eq!(free("wal", 500_000_000), "");
    assert!(free("database", 500_000_000).starts_with("Warning: The disk of m3 is almost full"));
    assert_eq!(
        free("wal", 0),
        "Critical: The disk of m3 is full: its wal directory has 0 B of free space.\n"
    );
}

#[test]
fn small_volume_has_smaller_thresholds() {
    let free = |bytes: u64| {
        metrics(&format!(
            "balsa_disk_free_bytes{{dir=\"wal\"}} {bytes}\nbalsa_disk_size_bytes{{dir=\"wal\"}} 128e6"
        ))
    };
    assert_eq!(free(8_000_000), "");
    assert!(free(2_000_000).starts_with("Warning: The disk of m3 is almost full"));
    assert!(free(1_999_999).starts_with("Critical: The disk of m3 is full"));
}

#[test]
fn quota_is_compared_with_the_flag_and_the_own_volume() {
    let found = |quota: &str, limit: &str| {
        metrics(&format!(
            "balsa_quota_configured_bytes 8e9\netcd_server_quota_backend_bytes {quota}\nbalsa_disk_database_limit_bytes {limit}"
        ))
    };
    assert_eq!([found("8e9", "9e9"), found("8e9", "0")], ["", ""]);
    assert_eq!(
        found("8e9", "4e9"),
        "Warning: Some volumes hold only a part of the quota: m3 (4.0 GB of 8.0 GB).\n"
    );
    assert!(found("4e9", "4e9").starts_with("Note: The quota is 4.0 GB instead of the 8.0 GB"));
}

#[test]
fn alarm_corrupt_is_disarmed_only_after_a_confirmed_repair() {
    let advises_to_disarm = |state: &str, hash: Option<u32>| {
        let mut report = healthy_report();
        let repaired = report.members[2].responses.as_mut().unwrap();
        repaired.status.errors.push("memberID:3 alarm:CORRUPT".to_owned());
        repaired.metrics = Ok(Metrics::parse(&format!("{LAST_REPAIR} 5")));
        repaired.details = serde_json::json!({"data": {"state": state}});
        repaired.hash = hash.map(|hash| Ok(HashKvResponse { hash, ..HashKvResponse::default() }));
        find(&report)[0].advice.starts_with("Run `etcdctl alarm disarm`")
    };
    assert!(advises_to_disarm("intact", Some(7)));
    assert!(!advises_to_disarm("intact", Some(8)));
    assert!(!advises_to_disarm("intact", None));
    assert!(!advises_to_disarm("unknown", Some(7)));
}

#[test]
fn alarm_corrupt_is_disarmed_if_a_lone_balsa_member_has_the_hash_of_the_go_members() {
    let mut report = healthy_report();
    let balsa = report.members[2].responses.as_mut().unwrap();
    balsa.status.errors.push("memberID:3 alarm:CORRUPT".to_owned());
    balsa.details = serde_json::json!({"data": {"state": "unknown"}});
    assert!(find(&report)[0].advice.starts_with("Run `etcdctl alarm disarm`"));
}

#[test]
fn alarm_nospace_needs_no_compaction_if_free_pages_make_room() {
    let mut report = healthy_report();
    let status = &mut report.members[2].responses.as_mut().unwrap().status;
    status.errors.push("memberID:3 alarm:NOSPACE".to_owned());
    (status.db_size, status.db_size_in_use) = (2_000_000_000, 1_200_000_000);
    let advice = find(&report).remove(0).advice;
    assert!(advice.contains("etcdctl defrag") && !advice.contains("etcdctl compact"), "{advice}");
}

#[test]
fn alarm_nospace_costs_no_history_if_no_member_is_full() {
    let advice = |db_size: i64| {
        let mut report = healthy_report();
        let status = &mut report.members[2].responses.as_mut().unwrap().status;
        status.errors.push("memberID:9 alarm:NOSPACE".to_owned());
        (status.db_size, status.db_size_in_use) = (db_size, db_size);
        find(&report).remove(0).advice
    };
    assert!(advice(1_000_000_000).starts_with("Run `etcdctl alarm disarm`"));
    assert!(!advice(1_000_000_000).contains("compact"));
    assert!(advice(2_000_000_000).contains("compact"));
}

#[test]
fn pages_without_checksums_are_found() {
    let found = |percent: Option<f64>| {
        let page = serde_json::json!({"data": {"state": "intact", "checksummed_percent": percent}});
        findings_after_response(|responses| responses.details = page.clone())
    };
    assert!(found(Some(25.0)).ends_with("could be served: m3 (75.0 %).\n"));
    assert_eq!(found(Some(100.0)), "");
    assert_eq!(found(None), "");
}

fn release_of(name: &str, version: &str) -> MemberRelease {
    let release = golang::Release::parse(version).unwrap();
    MemberRelease { name: name.to_owned(), is_go: name == "go", release, v2_api: V2Api::Disabled }
}

#[test]
fn advice_names_the_setting_with_which_all_members_check_alike() {
    let advice = |is_auth_enabled: bool, members: [(&str, &str); 2]| -> String {
        let members = Vec::from(members.map(|(name, version)| release_of(name, version)));
        let report = Report {
            compatibility: Compatibility { members, is_auth_enabled, ..Default::default() },
            ..healthy_report()
        };
        find(&report).into_iter().map(|finding| finding.advice).collect()
    };
    let old = ("go", "3.5.16");
    assert!(advice(true, [old, old]).contains("cluster with `--emulated-version=3.5.16`"));
    assert!(advice(false, [old, ("m2", "3.5.33")]).starts_with("Start each Balsa member"));
    assert!(advice(true, [old, ("m2", "3.5.33")]).starts_with("Restart m2 with `--emulated-version=3.5.16`"));
    assert!(advice(true, [old, ("go", "3.5.33")]).starts_with("Bring all Go members to one release"));
    assert!(advice(true, [("m1", "3.5.16"), ("m2", "3.5.33")]).starts_with("Restart m1"));
    assert_eq!(advice(true, [("go", "3.5.30"), ("m2", "3.5.33")]), "");
}

#[test]
fn use_of_the_v2_api_is_found() {
    let found = |v2_api: V2Api| {
        findings_after(|report| {
            report.compatibility.members.push(MemberRelease { v2_api, ..release_of("go", "3.5.33") });
        })
    };
    assert_eq!(found(V2Api::HasKeys), "Warning: Members have keys of the v2 API: go.\n");
    assert_eq!(found(V2Api::Enabled), "Note: Members serve the v2 API: go.\n");
}

#[test]
fn different_checks_come_before_any_advice_by_majority() {
    let members = vec![release_of("go", "3.5.33"), release_of("m2", "3.5.16")];
    let compatibility = Compatibility { members, is_auth_enabled: true, ..Default::default() };
    let mut report = Report { compatibility, ..healthy_report() };
    for (member, hash) in report.members.iter_mut().zip([1, 2, 2]) {
        let hash = proto::etcdserverpb::HashKvResponse { hash, ..Default::default() };
        member.responses.as_mut().unwrap().hash = Some(Ok(hash));
    }
    let found = find(&report);
    assert!(found[0].advice.starts_with("Restart m2 with `--emulated-version=3.5.33`"), "{found:?}");
    assert!(found[1].advice.contains("do not go by the majority"), "{found:?}");
}

/// Returns the view of member `id` in a cluster of the members 1 to `size`.
fn view(cluster_id: u64, id: u64, size: u64, has_served: &[u64]) -> View {
    let entry = |id: u64| Member {
        id,
        name: format!("m{id}"),
        peer_ur_ls: vec![format!("http://m{id}:2380")],
        client_ur_ls: has_served.contains(&id).then(|| format!("http://m{id}:2379")).into_iter().collect(),
        ..Member::default()
    };
    View {
        addresses: vec![format!("http://m{id}:2379")],
        cluster_id,
        member_id: Some(id),
        members: (1..=size).map(entry).collect(),
        ..View::default()
    }
}

/// Returns the findings for a cluster whose third member does not respond.
fn findings_with_views(views: impl IntoIterator<Item = View>) -> Vec<Finding> {
    let mut report = healthy_report();
    report.members[2].responses = Err("timeout".into());
    for view in views {
        report.survey.add(view);
    }
    find(&report)
}

#[test]
fn member_of_another_cluster_gets_the_step_that_fits_its_entry() {
    for (size, has_served, cause, step) in [
        (
            3,
            &[1, 2][..],
            "--initial-cluster-token",
            "Start m3 at http://m3:2379 with --initial-cluster-state=existing",
        ),
        (3, &[1, 2, 3], "--initial-cluster-token", "run `etcdctl member replace 3`"),
        (2, &[1, 2], "list different members", "Add m3 at http://m3:2379, one at a time"),
        (3, &[], "--initial-cluster-token", "Stop all members"),
    ] {
        let found = findings_with_views([
            view(7, 1, size, has_served),
            view(7, 2, size, has_served),
            view(8, 3, 3, &[]),
        ]);
        assert_eq!(found.len(), 1, "{found:?}");
        assert!(found[0].problem.contains(cause) && found[0].advice.contains(step), "{found:?}");
    }
}

#[test]
fn equal_ids_are_one_member_only_if_they_are_one_process() {
    let is_split = |change: fn(&mut View)| {
        let first = View { start_s: Some(5.0), ..view(7, 1, 1, &[1]) };
        let mut second = View { addresses: vec!["alias:2379".to_owned()], ..first.clone() };
        change(&mut second);
        let mut survey = Survey::default();
        survey.add(first);
        survey.add(second);
        survey.is_split()
    };
    assert!(!is_split(|_| {}));
    assert!(!is_split(|view| view.start_s = None));
    assert!(is_split(|view| view.start_s = Some(6.0)));
    assert!(is_split(|view| view.members[0].client_ur_ls.clear()));
}

#[test]
fn member_that_runs_is_never_to_be_replaced() {
    let found = findings_with_views([view(7, 1, 3, &[1, 2, 3]), view(7, 3, 3, &[1, 2, 3])]);
    assert!(found[0].advice.starts_with("It runs"), "{found:?}");

    let mut report = healthy_report();
    report.members[2].responses = Err("connection refused".into());
    let variables = r#"{"config": {"members-file": "/members"}}"#.to_owned();
    report.members[0].responses.as_mut().unwrap().pages.push(("variables.json", variables));
    assert!(find(&report)[0].advice.ends_with("Keep its files, which may be the only copy."));

    let reason = "this member cannot use its data, and waits: its log is damaged".to_owned();
    report.survey.waits.push(Wait { addresses: vec!["http://m3:2379".to_owned()], reason });
    let expected = finding(
        Critical,
        "m3 runs, but does not serve: this member cannot use its data, and waits.",
        "Its reason: its log is damaged. Its log has the details.",
    );
    assert_eq!(find(&report), [expected]);
}

#[test]
fn downtime_of_a_restarted_member_is_no_bad_link() {
    let found = |uptimes_s: [u32; 3], observer: usize, peer: &str| {
        findings_after(|report| {
            report.time += Duration::from_secs(1000);
            for (member, uptime_s) in report.members.iter_mut().zip(uptimes_s) {
                let responses = member.responses.as_mut().unwrap();
                responses.metrics =
                    Ok(Metrics::parse(&format!("process_start_time_seconds {}", 1000 - uptime_s)));
                responses.details = serde_json::json!({});
            }
            report.members[observer].responses.as_mut().unwrap().details["faults"] =
                serde_json::json!([{"cause": "silent_peer", "peer_id": peer}]);
        })
    };
    let cut = "Warning: The link between m1 and m3 is cut.\n";
    assert_eq!(found([30, 20, 10], 0, "3"), "");
    assert_eq!(found([30, 20, 10], 2, "1"), cut, "the restarted member reports it");
    assert_eq!(found([10, 10, 10], 0, "3"), cut, "all have started together");
    assert_eq!(found([300, 200, 100], 0, "3"), cut, "the restart is long ago");
}

#[test]
fn cluster_that_serves_reads_has_not_lost_its_silent_members() {
    let found = findings_after(|report| {
        report.members[1..].iter_mut().for_each(|member| member.responses = Err("timeout".into()));
    });
    assert!(found.starts_with("Warning: m2 may be running") && !found.contains("Critical"), "{found}");
}

#[test]
fn damaged_value_is_repaired_while_any_copy_may_be_intact() {
    let advice = |damaged: &[usize], down: &[usize]| {
        let mut report = healthy_report();
        for at in damaged {
            let responses = report.members[*at].responses.as_mut().unwrap();
            let error = "bolt page 4 is damaged: wrong checksum; damaged value of the key \"a: b\" at revision 2: overwrite it";
            responses.hash = Some(Err(error.into()));
        }
        down.iter().for_each(|at| report.members[*at].responses = Err("timeout".into()));
        let problem = "m1 has a damaged value of the key \"a: b\" at revision 2.";
        let found = find(&report).into_iter().find(|finding| finding.problem == problem).unwrap();
        assert_eq!(found.severity, Critical);
        found.advice
    };
    assert!(
        advice(&[0], &[]).contains("`etcdctl member replace 1`") && !advice(&[0], &[]).contains("overwrite")
    );
    assert!(advice(&[0], &[2]).starts_with("The next step needs the other members"));
    assert!(advice(&[0, 1], &[2]).starts_with("The next step needs the other members"));
    assert!(advice(&[0, 1], &[]).contains("`etcdctl member remove 1` while it runs"));
    assert!(advice(&[0, 1, 2], &[]).contains("Then overwrite it."));
}

#[test]
fn paused_early_elections_are_shown_with_the_time_left() {
    assert_eq!(metrics("balsa_early_elections_paused_seconds 0\n"), "");
    let text = metrics("balsa_early_elections_paused_seconds 541\n");
    assert!(text.starts_with("Note: Early elections are paused") && text.contains("10 min left"), "{text}");
}
