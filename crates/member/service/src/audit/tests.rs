//! Tests of audit log files across restarts, rotations and interrupted writes.
use std::fs::{self, File};
use std::io::{BufReader, Write as _};
use std::path::{Path, PathBuf};

use ::audit::{Report, VerifyError, verify};
use engine::grpc_status::to_cancel_reason;
use mvcc::watch::{Kind, Refusal, WatchOutput};
use proto::etcdserverpb as pb;

use super::*;
use logging::output::backups::Backups;

fn config(path: &Path) -> Audit {
    Audit { path: path.display().to_string(), max_size_mb: 1, ..Audit::default() }
}

fn start(config: &Audit) -> AuditLog {
    AuditLog::open(config, crate::rpc::PATHS)
        .expect("the audit log opens")
        .expect("the audit log is enabled")
        .start(7, Stats::new(false))
        .expect("a thread")
}

/// Records a transaction with a line of about 100 kB.
fn long_txn(log: &AuditLog) {
    let put = pb::PutRequest { key: "x".repeat(4000).into(), ..Default::default() };
    let put = pb::RequestOp { request: Some(pb::request_op::Request::RequestPut(put)) };
    let call = log.method("/etcdserverpb.KV/Txn").expect("recorded").begin(&client(), Instant::now());
    call.describe(&pb::TxnRequest { success: vec![put; 25], ..Default::default() });
    call.end(Code::Ok, None, Duration::ZERO);
}

fn put(log: &AuditLog, key: &str) {
    let call = log.method("/etcdserverpb.KV/Put").expect("recorded").begin(&client(), Instant::now());
    call.describe(&pb::PutRequest {
        key: key.to_owned().into(),
        value: "secret".into(),
        ..Default::default()
    });
    call.end(Code::Ok, None, Duration::ZERO);
}

/// Returns all files of the log, the oldest first.
fn files(path: &Path) -> Vec<PathBuf> {
    let backups = Backups::new(path, false).list().expect("names");
    backups.into_iter().rev().map(|backup| backup.path).chain([path.to_owned()]).collect()
}

fn check(path: &Path) -> Result<Report, VerifyError> {
    let open =
        |path: PathBuf| (path.display().to_string(), BufReader::new(File::open(path).expect("a file")));
    verify(files(path).into_iter().map(open), None)
}

fn events(path: &Path) -> Vec<String> {
    let text: String = files(path).iter().map(|path| fs::read_to_string(path).expect("text")).collect();
    let event = |line: &str| {
        let line: serde_json::Value = serde_json::from_str(line).ok()?;
        Some(line["event"].as_str().unwrap_or("-").to_owned())
    };
    text.lines().filter_map(event).collect()
}

#[test]
fn hash_chain_continues_across_rotated_files_and_restarts() {
    let dir = tempfile::tempdir().expect("a directory");
    let path = dir.path().join("audit.log");
    for _ in 0..2 {
        let log = start(&config(&path));
        for _ in 0..30 {
            long_txn(&log);
            // Without this, the writer might get all records at once.
            log.output.records.flush(Instant::now() + Duration::from_secs(60));
        }
        log.close();
    }
    let report = check(&path).expect("the hash chain is intact");
    let count = files(&path).len();
    assert!((5..=7).contains(&count), "{count} files");
    // Besides the transactions: start and stop of each run, and the first line of each file.
    assert_eq!(report.lines, 2 * (30 + 2) + count as u64);
}

#[test]
fn incomplete_last_line_is_recorded_at_the_next_start() {
    let dir = tempfile::tempdir().expect("a directory");
    let path = dir.path().join("audit.log");
    for torn_line in ["{\"seq\":4,\"ti", "{\"seq\":8"] {
        let log = start(&config(&path));
        put(&log, "a");
        log.close();
        File::options()
            .append(true)
            .open(&path)
            .and_then(|mut f| f.write_all(torn_line.as_bytes()))
            .expect("written");
    }
    start(&config(&path)).close();
    let report = check(&path).expect("the hash chain is intact");
    assert_eq!((report.torn_lines, report.unfinished_bytes), (2, 0));
    let run = ["started", "-", "stopped"];
    let expected =
        [&["opened"][..], &run, &["recovered"], &run, &["recovered", "started", "stopped"]].concat();
    assert_eq!(events(&path), expected);
}

#[test]
fn file_without_a_complete_line_is_started_again() {
    let dir = tempfile::tempdir().expect("a directory");
    let path = dir.path().join("audit.log");
    start(&config(&path)).close();
    for partial_line in ["", "{\"seq\":4,\"time"] {
        fs::rename(
            &path,
            dir.path().join(format!("audit-2026-01-01T00-00-00.00{}.log", partial_line.len() % 10)),
        )
        .expect("renamed");
        fs::write(&path, partial_line).expect("a file");
        start(&config(&path)).close();
        check(&path).expect("the chain continues from the previous file");
    }
    assert_eq!(check(&path).expect("the hash chain is intact").lines, 9);
}

#[test]
fn files_that_are_no_audit_log_and_locked_files_are_refused() {
    let dir = tempfile::tempdir().expect("a directory");
    let path = dir.path().join("audit.log");
    let error = |path| AuditLog::open(&config(path), crate::rpc::PATHS).err().expect("refused").to_string();
    fs::write(&path, "root:x:0:0\n").expect("a file");
    assert!(error(&path).ends_with("the file is no audit log; move it away, or name another one"));
    assert_eq!(fs::read_to_string(&path).expect("text"), "root:x:0:0\n");

    // A log whose line ends were converted has no complete line, and must not be taken for an interrupted first write.
    fs::remove_file(&path).expect("removed");
    start(&config(&path)).close();
    let converted = fs::read_to_string(&path).expect("text").replace('\n', "\r\n");
    fs::write(&path, &converted).expect("a file");
    assert!(error(&path).contains("the file is no audit log"));
    assert_eq!(fs::read_to_string(&path).expect("text"), converted);

    let locked = dir.path().join("own.log");
    let _first = start(&config(&locked));
    assert!(
        error(&locked)
            .ends_with("another process writes to the file; give each member an audit log of its own")
    );
    assert!(error(Path::new("/nowhere/a.log")).contains("no such file or directory"));
}

#[test]
fn error_for_an_invalid_policy_has_its_path_and_line() {
    let dir = tempfile::tempdir().expect("a directory");
    let policy = dir.path().join("policy.yaml");
    fs::write(&policy, "rules:\n- level: nothing\n").expect("a file");
    let config = Audit { policy: policy.display().to_string(), ..config(&dir.path().join("audit.log")) };
    let error = AuditLog::open(&config, crate::rpc::PATHS).err().expect("refused").to_string();
    let expected = format!(
        "audit log policy {}: rule 1, line 2: level \"nothing\" is unknown; write `metadata` or `none`",
        policy.display()
    );
    assert_eq!(error, expected);
}

#[test]
fn policy_in_utf_16_needs_a_byte_order_mark() {
    let parse = |text: &str| {
        parse_policy(
            text.encode_utf16().flat_map(u16::to_le_bytes).collect(),
            "policy.yaml",
            crate::rpc::PATHS,
        )
    };
    parse("\u{feff}rules: []").expect("a policy");
    assert_eq!(
        parse("rules: []").expect_err("refused"),
        "the file is not encoded in UTF-8; save it as UTF-8"
    );
}

#[test]
fn expired_files_are_removed_at_the_start_after_the_chain_was_read_from_them() {
    let dir = tempfile::tempdir().expect("a directory");
    let path = dir.path().join("audit.log");
    start(&config(&path)).close();
    let last = check(&path).expect("the hash chain is intact").last;
    fs::rename(&path, dir.path().join("audit-2020-01-01T00-00-00.000.log")).expect("renamed");
    start(&Audit { max_age_days: 1, ..config(&path) }).close();
    assert_eq!(files(&path), std::slice::from_ref(&path));
    assert_eq!(check(&path).expect("the hash chain is intact").previous, last.hash);
}

#[tokio::test]
async fn watcher_that_is_refused_by_a_full_queue_is_not_confused_with_the_next_one() {
    let policy = Policy::default().for_method("Watch/Watch").expect("recorded");
    let (records, mode) = (Queue::new(0, Duration::ZERO), AuditMode::Blocking);
    let output = Arc::new(Output { records, mode, has_space: Notify::new(), stats: Stats::new(false) });
    let method =
        Arc::new(Method { name: "Watch/Watch", policy: policy.into(), mode, output: output.clone() });
    drop(method.begin(&client(), Instant::now()));
    let watches = method.begin(&client(), Instant::now()).into_watches().expect("recorded");
    let refused = watches.wait_unblocked(tokio::time::Instant::now()).await.expect_err("the queue is full");
    output.records.take(&mut Default::default());

    watches.record_request(&pb::WatchCreateRequest { key: "a".into(), ..Default::default() }, "");
    for kind in [Kind::Refused(Refusal::Other(to_cancel_reason(&refused))), Kind::Created] {
        watches.record_response(&WatchOutput { watch_id: 0, others: Default::default(), revision: 1, kind });
    }
    drop(watches);
    let mut records = std::collections::VecDeque::new();
    output.records.take(&mut records);
    let stages: Vec<_> = records.iter().map(|record| (record.stage, record.code)).collect();
    assert_eq!(stages, [(Stage::Created, "OK"), (Stage::Ended, "Canceled")]);
}

#[test]
fn dropped_call_is_recorded_as_canceled() {
    let dir = tempfile::tempdir().expect("a directory");
    let path = dir.path().join("audit.log");
    let log = start(&config(&path));
    drop(log.method("/etcdserverpb.KV/Range").expect("recorded").begin(&client(), Instant::now()));
    assert!(log.method("/etcdserverpb.Lease/LeaseKeepAlive").is_none());
    log.close();
    let text = fs::read_to_string(&path).expect("text");
    assert!(text.contains(r#""method":"KV/Range","code":"Canceled""#), "{text}");
}

fn client() -> Client {
    let remote = grpc::listener::Remote::Unix(0);
    Client {
        remote,
        local: "".into(),
        is_encrypted: false,
        certificate: None,
        uses_gateway: false,
        user: Default::default(),
        memory: grpc::memory::Account::unlimited(),
    }
}
