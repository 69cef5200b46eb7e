//! What a login costs. The member's CPU time shows whether it has computed a hash.

use proto::etcdserverpb as pb;
use tempfile::TempDir;

use harness::grpc::{Connection, ResponseStream};
use harness::server::{Server, eventually};
use harness::{etcdctl, run_until};

/// A member with the user `root`, whose password it has just verified.
struct Setup {
    server: Server,
    connection: Connection,
    /// The CPU time of a hash.
    hash_ticks: u64,
    _dir: TempDir,
}

impl Setup {
    async fn start(flags: &[(&'static str, &str)]) -> Setup {
        let dir = TempDir::new().expect("a directory");
        let server = Server::start(&dir.path().join("data"), &[&[("bcrypt-cost", "13")], flags].concat());
        server.ctl_ok(&["user", "add", "root:right"]);
        server.ctl_ok(&["auth", "enable"]);
        let connection = Connection::open(server.ports.client).await;
        let mut setup = Setup { server, connection, hash_ticks: 0, _dir: dir };
        setup.hash_ticks = setup.cost("right").await.expect("a login");
        setup
    }

    fn cpu_ticks(&self) -> u64 {
        let stat = std::fs::read_to_string(format!("/proc/{}/stat", self.server.pid())).expect("a process");
        let fields = stat.rsplit_once(')').expect("a name").1.split_whitespace();
        fields.skip(11).take(2).map(|ticks| ticks.parse::<u64>().expect("a number")).sum()
    }

    async fn begin_login(&self, password: &str) -> ResponseStream {
        let request = pb::AuthenticateRequest { name: "root".into(), password: password.into() };
        self.connection.call("/etcdserverpb.Auth/Authenticate", None, &request).await
    }

    /// Returns the CPU time of a login, as an error if it is refused.
    async fn cost(&self, password: &str) -> Result<u64, u64> {
        let before = self.cpu_ticks();
        let result = self.begin_login(password).await.next::<()>().await;
        let ticks = self.cpu_ticks() - before;
        result.map(|()| ticks).map_err(|_| ticks)
    }

    async fn hashes(&self, password: &str) -> Result<bool, bool> {
        let is_hash = |ticks| ticks > self.hash_ticks / 3;
        self.cost(password).await.map(is_hash).map_err(is_hash)
    }
}

#[tokio::test]
async fn only_a_repeated_right_password_needs_no_hash() {
    let setup = Setup::start(&[]).await;
    assert_eq!([setup.hashes("right").await, setup.hashes("wrong").await], [Ok(false), Err(true)]);

    let login = ["--user=root:right", "--dial-timeout=60s"];
    setup.server.ctl_ok(&[&login[..], &["user", "add", "other:right"]].concat());
    assert_eq!(setup.hashes("right").await, Ok(false));
    setup.server.ctl_ok(&[&login[..], &["auth", "disable"]].concat());
    assert_eq!(setup.hashes("right").await, Err(false));

    for command in [&["user", "delete", "root"][..], &["user", "add", "root:new"], &["auth", "enable"]] {
        setup.server.ctl_ok(command);
    }
    assert_eq!([setup.hashes("right").await, setup.hashes("new").await], [Err(true), Ok(true)]);
}

#[tokio::test]
async fn flag_makes_each_login_a_hash() {
    assert_eq!(Setup::start(&[("password-cache", "false")]).await.hashes("right").await, Ok(true));
}

#[tokio::test(flavor = "multi_thread")]
async fn guesser_that_leaves_early_learns_nothing_until_a_whole_hash_has_ended() {
    let setup = Setup::start(&[]).await;
    let before = setup.cpu_ticks();
    let mut guesses = Vec::new();
    for _ in 0..=std::thread::available_parallelism().expect("a number").get() {
        guesses.push(setup.begin_login("wrong").await);
    }
    eventually("the hashes run", || setup.cpu_ticks() > before + setup.hash_ticks / 4);
    drop(guesses);

    setup.cost("right").await.expect("a login");
    assert!(setup.cpu_ticks() > before + setup.hash_ticks * 2 / 3);
}

/// Go etcd compares a grant only with the first permission that has its key.
#[test]
fn lowered_permission_ends_writes_but_no_watch() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = Server::start(&dir.path().join("data"), &[("bcrypt-cost", "4")]);
    let ctl = |line: &str| server.ctl_ok(&Vec::from_iter(line.split(' ')));
    let grant = |access: &str| {
        ctl(&format!("role grant-permission team {access} app --prefix"));
        let status: serde_json::Value = serde_json::from_str(&ctl("auth status -wjson")).expect("JSON");
        status["authRevision"].as_u64().expect("a revision")
    };
    ctl("role add team");
    ctl("role grant-permission team read app");
    let revision = grant("readwrite");
    assert_eq!(grant("readwrite"), revision + 1, "a repeated grant is one entry");

    for line in ["user add root:r", "user add ann:a", "user grant-role ann team", "auth enable"] {
        ctl(line);
    }
    let endpoint = format!("--endpoints={}", server.ports.endpoint());
    std::thread::scope(|scope| {
        let watch = [&endpoint, "--user=ann:a", "watch", "app", "--prefix", "--rev=1"];
        let watcher = scope.spawn(move || run_until(etcdctl(), &watch, 3));
        eventually("the watch", || server.metric("etcd_debugging_mvcc_watcher_total") == Some(1.0));
        ctl("--user=root:r role grant-permission team read app --prefix");
        ctl("--user=root:r put app/a 1");
        assert_eq!(watcher.join().expect("no panic").out, b"PUT\napp/a\n1\n");
    });
    assert_eq!(
        ctl("--user=root:r role get team"),
        "Role team\nKV Read:\n\tapp\n\t[app, apq) (prefix app)\nKV Write:\n"
    );
}
