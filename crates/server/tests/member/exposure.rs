//! Secrets in the data directory, the log and HTTP pages.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use client::Client;
use harness::server::Server;
use harness::{client_options, http_get, run};
use proto::etcdserverpb::AuthenticateRequest;

/// Contained in each password of these tests.
const SECRET: &str = "s3cret";
const VALUE: &str = "a value to search for";

/// Returns the files below `dir` that contain `text`.
fn files_with(text: &str, dir: &Path) -> String {
    let printed = run(Path::new("grep"), &["-rlaF", text, &dir.display().to_string()], "");
    assert!(matches!(printed.code, Some(0 | 1)), "{}", printed.err);
    String::from_utf8_lossy(&printed.out).into_owned()
}

/// Etcd wrote passwords to the WAL (GHSA-528j-9r78-wffx), and showed them on a page (CVE-2021-28235).
#[tokio::test]
async fn secrets_are_not_in_log_and_pages_and_passwords_in_no_file() {
    let dir = tempfile::tempdir().expect("a directory");
    // Logs all requests as slow ones, with their content.
    let flags = [("bcrypt-cost", "4"), ("log-level", "debug"), ("warning-unary-request-duration", "1ns")];
    let server = Server::start(&dir.path().join("data"), &flags);
    server.ctl_ok(&["put", "k", VALUE]);
    server.ctl_ok(&["user", "add", &format!("root:first-{SECRET}")]);
    server.ctl_ok(&["role", "add", "root"]);
    server.ctl_ok(&["user", "grant-role", "root", "root"]);
    let changed = server.ctl(&["user", "passwd", "root", "--interactive=false"], &format!("new-{SECRET}\n"));
    assert_eq!(changed.code, Some(0), "{}", changed.err);
    server.ctl_ok(&["auth", "enable"]);
    server.ctl_ok(&[&format!("--user=root:new-{SECRET}"), "get", "k"]);
    let refused = server.ctl(&[&format!("--user=root:wrong-{SECRET}"), "get", "k"], "");
    assert_ne!(refused.code, Some(0));
    let client = Client::connect(client_options(&server.ports.endpoint())).await.expect("a client");
    let login = AuthenticateRequest { name: "root".into(), password: format!("new-{SECRET}") };
    let token = client.fetch_token(login).await.expect("a token").token;
    let mut public_text = server.log();
    // The page on which etcd showed logins.
    let logins = "/debug/requests?fam=grpc.Recv.etcdserverpb.Auth&b=0&exp=1";
    for path in [logins, "/debug/events", "/debug/vars", "/debug/pprof/cmdline", "/metrics"] {
        public_text.push_str(&http_get(server.ports.client, path).unwrap_or_default());
    }
    assert!(
        public_text.contains(r#""method":"etcdserverpb.Auth/Authenticate""#),
        "slow requests are shown: {public_text}"
    );
    for secret in [SECRET, &token, VALUE] {
        let line = public_text.lines().find(|line| line.contains(secret));
        assert_eq!(line, None, "{secret}");
    }
    server.signal("TERM");
    server.end();
    assert_ne!(files_with(VALUE, dir.path()), "", "the search finds existing text");
    assert_eq!(files_with(SECRET, dir.path()), "");
}

/// Etcd did not log the reason (GHSA-vjg6-93fv-qv64).
#[test]
fn login_of_a_user_without_a_password_is_logged_with_the_reason() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = Server::start(&dir.path().join("data"), &[("bcrypt-cost", "4")]);
    server.ctl_ok(&["user", "add", "root", "--no-password"]);
    server.ctl_ok(&["role", "add", "root"]);
    server.ctl_ok(&["user", "grant-role", "root", "root"]);
    server.ctl_ok(&["auth", "enable"]);
    let refused = server.ctl(&["--user=root:guess", "get", "k"], "");
    assert_ne!(refused.code, Some(0));
    let reason = "\"error\":\"auth: authentication failed, password was given for no password user\"";
    let log = server.wait_log(reason);
    let line = log.lines().find(|line| line.contains(reason)).expect("a line");
    assert!(
        line.contains("invalid authentication was requested") && line.contains("\"user\":\"root\""),
        "{line}"
    );
}

/// Etcd used existing directories without a warning, even if other users could read them (CVE-2020-15113).
#[test]
fn data_directory_is_only_accessible_to_its_owner_and_others_are_reported() {
    let dir = tempfile::tempdir().expect("a directory");
    let warning = "check file permission";
    let fresh = Server::start(&dir.path().join("fresh"), &[]);
    fresh.ctl_ok(&["put", "k", "v"]);
    let data_path = fresh.data_dir.display().to_string();
    let exposed = run(Path::new("find"), &[&data_path, "-perm", "/077"], "");
    assert_eq!((exposed.code, String::from_utf8_lossy(&exposed.out).as_ref()), (Some(0), ""));
    assert!(!fresh.log().contains(warning));

    let open = dir.path().join("open");
    std::fs::create_dir(&open).expect("a directory");
    std::fs::set_permissions(&open, std::fs::Permissions::from_mode(0o755)).expect("permissions");
    let log = Server::start(&open, &[]).wait_log(warning);
    let line = log.lines().find(|line| line.contains(warning)).unwrap_or_else(|| panic!("no warning\n{log}"));
    let text = format!(
        r#"directory \"{}\" exist, but the permission is \"drwxr-xr-x\". The recommended permission is \"-rwx------\""#,
        open.display()
    );
    assert!(line.contains(&text), "{line}");
}
