//! Runs the commands in docs/machines.md and docs/security.md, and checks the outputs that these pages show.

use std::path::Path;

use cluster::{guide, timers};
use harness::{balsa, etcdctl, run};

const SECURITY: &str = include_str!("../../../../docs/security.md");
const MACHINES: &str = include_str!("../../../../docs/machines.md");

/// Defines `check_peer_port HOST`, which fails unless the port accepts the peer `m1`, and refuses the certificates of
/// the client port.
const CHECK_PEER_PORT: &str = r#"
members() { curl -fsS --http1.1 --cacert pki/ca/peer-ca.pem --cert pki/$2.pem --key pki/$2.key https://$1:2380/members; }
check_peer_port() {
    members $1 m1/peer; echo
    for name in admin/root m1/server; do
        if members $1 $name; then echo "$name is accepted as a peer"; exit 1; fi
    done
    if grep 'clients can use the peer port' m?.log; then exit 1; fi
}"#;

/// Returns the commands of the block that contains a line beginning with `prefix`.
fn commands_in(document: &'static str, prefix: &str) -> &'static str {
    let has_prefix = |block: &&str| block.lines().any(|line| line.trim_start().starts_with(prefix));
    guide::blocks(document).find(has_prefix).unwrap_or_else(|| panic!("no block with {prefix}"))
}

/// Calls `run` with the three programs and an empty directory.
fn with_tools<T>(run: impl FnOnce(&[(&str, &Path)], &Path) -> T) -> T {
    cluster::external::require_program("curl");
    let dir = tempfile::tempdir().expect("a directory");
    let tools =
        [("etcd", &*balsa()), ("etcdctl", etcdctl()), ("etcdutl", &cluster::reference::etcdutl(etcdctl()))];
    run(&tools, dir.path())
}

/// Runs `script` with the three programs, and returns the output.
fn run_script(script: &str) -> String {
    let output = with_tools(|tools, dir| guide::run(script, tools, dir));
    let (out, err) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success(), "{out}\n{err}");
    out.into_owned()
}

/// Returns the output that `page` shows after these commands.
fn output_of(page: &'static str, commands: &str) -> &'static str {
    let (_, rest) = page
        .split_once(&format!("```sh\n{commands}```\n```text\n"))
        .unwrap_or_else(|| panic!("the page shows no output of\n{commands}"));
    rest.split_once("```").expect("the end of the output").0
}

/// Defines how a [`Walk`] runs the commands in `$step`. `follow` finds their output in the file `printed`.
const STEP_FUNCTIONS: &str = r#"
export ETCDCTL_COMMAND_TIMEOUT=60s ETCDCTL_DIAL_TIMEOUT=60s
attempt() { eval "$step" > printed; }
once() { attempt; cat printed; }
retried() { soon attempt; cat printed; }
with_password() { printf 'secret\nsecret\n' | once; }
restart_members() {
    for n in 1 2 3; do
        soon etcdctl member ok-to-stop m$n
        on 10.0.0.$n 'systemctl restart etcd'
        soon etcdctl endpoint health
    done
}"#;

/// A reader's way through the guides, on the test hosts of `init/hosts.sh`.
struct Walk {
    /// The commands and their outputs, in the form that [`guide::check`] takes.
    document: String,
}

impl Walk {
    fn new() -> Self {
        let hosts = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/cluster/init/hosts.sh");
        Self { document: String::new() }.shell(&format!(". '{hosts}'{STEP_FUNCTIONS}"))
    }

    /// Adds commands that the guides describe only in words, or that check a result. Their output is ignored.
    fn shell(mut self, script: &str) -> Self {
        self.document += &format!("```sh\n{script}\n```\n");
        self
    }

    /// Adds the block of `page` that has a line beginning with `prefix`. `runner` runs it from the variable `step`, and must
    /// print what the page shows.
    fn step(self, page: &'static str, prefix: &str, runner: &str) -> Self {
        let commands = commands_in(page, prefix);
        let mut walk = self.shell(&format!("step=$(cat <<'END'\n{commands}END\n)\n{runner}"));
        walk.document += &format!("```text\n{}```\n", output_of(page, commands));
        walk
    }

    /// Starts the members that the first run of `init` has printed, with the timers for a busy machine.
    fn start_members(self) -> Self {
        let settings = String::from_iter(timers::settings().map(|(key, value)| format!("{key}: {value}\n")));
        self.shell(&format!("echo '{settings}' >> cluster/settings.yml; etcdutl init cluster"))
            .shell("follow; . cluster/admin/env; soon etcdctl endpoint health")
    }

    fn check(&self) {
        cluster::external::require_program("nsenter");
        with_tools(|tools, dir| guide::check(&self.document, tools, dir));
    }
}

fn walk_through_machines() -> Walk {
    let package_settings = concat!(env!("CARGO_MANIFEST_DIR"), "/../../packaging/etcd.conf.yml");
    Walk::new()
        .shell(&format!("on 10.0.0.8 \"cp '{package_settings}' /etc/etcd/\""))
        .step(MACHINES, "sudo systemctl enable", r#"on 10.0.0.8 "$step""#)
        .shell("on 10.0.0.8 'systemctl stop etcd'")
        .step(MACHINES, "etcdutl init cluster m1=", "once")
        .start_members()
        .shell(r#"soon eval "etcdctl status | grep 'Backup: can restore'""#)
        .step(MACHINES, ". cluster/admin/env", "retried")
        .step(MACHINES, "cluster/admin/users.sh", "once")
        .step(MACHINES, "etcdutl backup verify", "retried")
        // A slow machine can cause findings, with which the command fails.
        .step(MACHINES, "sudo etcdctl diagnostic", r#"on 10.0.0.1 "$step || true""#)
        .step(MACHINES, "echo 'quota-backend-bytes", "once")
        .shell("follow")
        .step(MACHINES, "cd /var/lib/etcd", r#"on 10.0.0.1 "${step/sudo -u etcd/}""#)
        .step(MACHINES, "etcdctl member ok-to-stop", "retried")
        .step(MACHINES, "etcdctl move-leader", "retried")
        // Only in this cluster does `root` have a password.
        .step(SECURITY, "etcdctl user passwd root", "with_password")
        .step(MACHINES, "etcdutl init cluster m4=", "once")
}

/// Starts three members without authentication, and then creates the users of the security guide.
fn walk_to_users() -> Walk {
    Walk::new()
        .shell("init m1=10.0.0.1 m2=10.0.0.2 m3=10.0.0.3")
        .start_members()
        .step(SECURITY, "etcdutl init cluster --client=alice", "once")
        .step(SECURITY, "etcdctl auth enable", "once")
        .step(SECURITY, "etcdctl user add alice", "once")
        .step(SECURITY, "etcdctl put /config/color", "once")
}

fn walk_through_certificates() -> Walk {
    let alice_only_reads = r#"
fails etcdctl --cert=cluster/clients/alice/alice.pem --key=cluster/clients/alice/alice.key put /config/color red 2> refusal
grep 'permission denied' refusal"#;
    let steal_certificate = r#"
cp -r cluster/clients/alice stolen
thief() { etcdctl --cert=stolen/alice.pem --key=stolen/alice.key get /config/color "$@"; }
is_thief_refused() { fails thief --dial-timeout=2s --command-timeout=2s; }
soon thief"#;
    walk_to_users()
        .shell(alice_only_reads)
        .step(SECURITY, "etcdutl init cluster --renew", "once")
        .shell("follow")
        // The member ends the connection, because `s_client` has no certificate.
        .step(SECURITY, "openssl s_client", "(set +o pipefail; once)")
        .shell(r#"grep -x "$(openssl x509 -in cluster/m1/server.pem -noout -serial)" printed"#)
        .step(SECURITY, "etcdutl init cluster --new-ca=trust", "once")
        .shell("follow_step 1 2 3")
        .step(SECURITY, "etcdutl init cluster --new-ca=issue", "retried")
        .shell("follow_step 1 2 3; restart_members")
        .step(SECURITY, "etcdutl init cluster --new-ca=retire", "retried")
        .shell("follow_step 1 2 3")
        .shell(steal_certificate)
        .step(SECURITY, "etcdutl init cluster --revoke", "once")
        .shell("follow; is_thief_refused")
        .shell("restart_members; is_thief_refused; etcdctl get /config/color | grep -x blue")
        .shell("rm -r cluster; cp -r hosts/10.0.0.1/etc/etcd copy")
        .step(SECURITY, "etcdutl init cluster --adopt", "once")
}

fn walk_to_a_shared_console() -> Walk {
    let (_, rest) = SECURITY.split_once("```nginx\n").expect("the lines for nginx");
    let (site, _) = rest.split_once("```").expect("the end of the lines for nginx");
    let start_nginx = format!(
        r#"
cp cluster/m1/server.pem console.crt; cp cluster/m1/server.key console.key
cat > nginx.conf <<'END'
user root; master_process off; daemon off; pid nginx.pid; events {{}}
http {{
    access_log off; client_body_temp_path .; proxy_temp_path .; fastcgi_temp_path .; uwsgi_temp_path .; scgi_temp_path .;
    {site}
}}
END
PATH=$PATH:/usr/sbin nginx -e stderr -p $PWD -c nginx.conf &
soon curl -fsS --cacert cluster/ca/ca.pem https://127.0.0.1:8443/"#
    );
    let log_in = r#"
call() { curl -fsS --cacert cluster/ca/ca.pem -b jar -c jar -H 'Origin: https://127.0.0.1:8443' -d $2 https://127.0.0.1:8443/api/$1; }
call login '{"name":"ann","password":"secret"}'
call value '{"key":"/config/color"}' | grep -F '"base64":"Ymx1ZQ=="'"#;
    let only_users_with_a_password_can_change_it = r#"
passwd() { echo new | etcdctl user passwd $1 --interactive=false &> answer; }
fails passwd alice
grep -F "then run 'user delete'" answer
fails passwd root
grep 'grant it the role root' answer
passwd ann
grep 'Password updated' answer"#;
    walk_to_users()
        .step(
            SECURITY,
            "etcdutl init cluster --client=console",
            r#"eval "$step"; soon curl -sS 127.0.0.1:2390"#,
        )
        .shell(&start_nginx)
        .step(SECURITY, "etcdctl user add ann", "with_password")
        .shell(log_in)
        .shell(only_users_with_a_password_can_change_it)
        .step(SECURITY, "etcdctl user add admin", "with_password")
}

#[test]
fn each_block_of_the_guides_is_run_and_shows_its_output() {
    let walks = [walk_through_machines(), walk_through_certificates(), walk_to_a_shared_console()];
    for commands in guide::blocks(MACHINES).chain(guide::blocks(SECURITY)) {
        assert!(walks.iter().any(|walk| walk.document.contains(commands)), "no test runs\n{commands}");
    }
}

#[test]
#[ignore = "external: curl, openssl, user namespaces"]
fn commands_of_the_guide_for_machines_work_as_written() {
    walk_through_machines().check();
}

#[test]
#[ignore = "external: curl, openssl, user namespaces"]
fn commands_of_the_security_guide_work_as_written() {
    walk_through_certificates().check();
}

#[test]
#[ignore = "external: curl, nginx, openssl, user namespaces"]
fn steps_for_a_shared_console_lead_to_a_login() {
    walk_to_a_shared_console().check();
}

#[test]
#[ignore = "external: curl, openssl, user namespaces"]
fn cluster_of_the_installation_guide_refuses_clients_on_the_peer_port() {
    let init = commands_in(MACHINES, "etcdutl init").replace("/mnt/backup", "$PWD/backup");
    let connect = commands_in(MACHINES, ". cluster/admin/env");
    run_script(&format!(
        r#"{CHECK_PEER_PORT}
start() {{
    ip address add 10.0.0.$1/32 dev lo
    # On one machine, members share 127.0.0.1, and the source address of a connection is that of its destination.
    sed "s/127.0.0.1/127.0.0.$1/; s,/etc/etcd,cluster/m$1,; s,/var/lib/etcd,data,; /^peer-transport/a\  skip-client-san-verification: true" cluster/m$1/etcd.conf.yml > m$1.yml
    etcd --config-file=m$1.yml 2> m$1.log &
}}
ready() {{ until [ $(grep -l 'ready to serve client requests' m?.log | wc -l) = $1 ]; do kill -0 $!; sleep 0.1; done; }}
mkdir backup
{init}
ln -s cluster pki
for n in 1 2 3; do start $n; done
ready 3
export ETCDCTL_COMMAND_TIMEOUT=60s ETCDCTL_DIAL_TIMEOUT=60s
{connect}
check_peer_port 10.0.0.1
etcdutl init cluster m4=10.0.0.4
start 4
ready 4
until etcdutl backup verify file://$PWD/backup --key-file=cluster/admin/backup.key; do sleep 0.5; done"#
    ));
}

#[test]
#[ignore = "external: curl, openssl, user namespaces"]
fn init_renews_expired_certificates_and_replaces_no_key() {
    let script = r#"
refused() { if etcdutl init pki "$@"; then exit 1; fi; }
for bad in m1 ../a=10.0.0.1 admin=10.0.0.1 m1=10.0.0.1:2380 m1=10.0.0.256 'a=h b=h' 'a=h --backup-url=/mnt'; do refused $bad; done
test ! -e pki
etcdutl init pki m1=one.example --client=alice
echo '#backup-url: later' >> pki/m1/etcd.conf.yml
etcdutl init pki --backup-url=s3://bucket
grep '^backup-url' pki/m1/etcd.conf.yml
cat pki/ca/ca.pem >> pki/m1/peer-ca.pem
sha256sum pki/m1/peer-ca.pem $(find pki -name '*.key') pki/m1/etcd.conf.yml > sums
etcdutl init pki m1=one.example | grep 'Nothing has changed'
for file in ca/ca m1/server; do openssl x509 -in pki/$file.pem -signkey pki/$file.key -days 0 -out old; mv old pki/$file.pem; done
etcdutl init pki
openssl verify -x509_strict -attime $(date -d '300 days' +%s) -CAfile pki/m1/ca.pem pki/m1/server.pem pki/clients/alice/alice.pem
sha256sum --check sums
rm pki/admin/root.*
refused
etcdutl init grown m1=one.example
# This is a directory of an earlier release.
sed -i /has_members_file/d grown/cluster.json; rm grown/m1/members grown/m1/etcd.conf.yml; etcdutl init grown
[ "$(grep -c '^initial-cluster-state' grown/m1/etcd.conf.yml)" = 0 ]
etcdutl init grown m2=two.example | grep 'grown/m1: etcd.conf.yml'
etcdutl init grown m3=three.example
[ "$(grep '^initial-cluster-state' grown/m1/etcd.conf.yml)" = 'initial-cluster-state: existing' ]
etcdutl init pki --forget=root
rm pki/ca/peer-ca.key
refused --renew"#;
    run_script(script);
}

#[test]
#[ignore = "external: curl, openssl, user namespaces"]
fn changes_of_users_do_not_fail_the_writes_of_other_certificates() {
    let script = r#"
etcdutl init pki m1=127.0.0.1
sed -i 's,/etc/etcd,pki/m1,; s,/var/lib/etcd,data,' pki/m1/etcd.conf.yml
etcd --config-file=pki/m1/etcd.conf.yml 2> m1.log &
. pki/admin/env
until etcdctl endpoint health; do kill -0 $!; done
etcdctl user add root --no-password; etcdctl user grant-role root root; etcdctl auth enable
(while :; do etcdctl user add tenant --no-password; etcdctl user delete tenant; done > /dev/null) &
# etcdctl repeats such a write, but warns.
seq 200 | xargs -P 8 -n 1 etcdctl put key 2>&1"#;
    let output = run_script(script);
    assert!(output.ends_with(&"OK\n".repeat(200)), "{output}");
}

#[test]
#[ignore = "external: curl, openssl, user namespaces"]
fn member_warns_if_clients_can_use_the_peer_port() {
    let script = r#"
etcdutl init pki m1=127.0.0.1 > /dev/null
cp pki/ca/*.pem pki
cat pki/peer-ca.pem pki/ca.pem > pki/both.pem
openssl req -x509 -key pki/m1/peer.key -subj /CN=intermediate -CA pki/peer-ca.pem -CAkey pki/ca/peer-ca.key -out pki/intermediate.pem
openssl req -x509 -key pki/m1/server.key -subj "/CN=etcd ca" -out pki/namesake.pem
try() { # LABEL PEER-SCHEME CLIENT-CA PEER-CA [FLAG]
    etcd --data-dir=$1 --listen-client-urls=https://127.0.0.1:2379 --advertise-client-urls=https://127.0.0.1:2379 \
        --cert-file=pki/m1/server.pem --key-file=pki/m1/server.key --trusted-ca-file=${3:+pki/$3.pem} \
        --listen-peer-urls=$2://127.0.0.1:2380 --peer-cert-file=pki/m1/peer.pem --peer-key-file=pki/m1/peer.key \
        --peer-trusted-ca-file=${4:+pki/$4.pem} $5 2> $1.log &
    until grep -q 'ready to serve client requests' $1.log; do kill -0 $!; sleep 0.02; done
    kill -KILL $!; wait
    sed -n "s/.*clients can use the peer port.*\"reason\":\"the peer port \([^\"]*\).*/$1 \1/p" $1.log
}
try separate https ca peer-ca
try namesake https ca namesake
try listed https ca ca --peer-cert-allowed-cn=m1-peer
try public https '' peer-ca
try same https intermediate intermediate
try bundle https ca both
try parent https intermediate peer-ca
try open https ca ''
try plain http ca peer-ca"#;
    let warnings = run_script(script);
    let expected = [
        "same trusts the CA of client certificates",
        "bundle trusts the CA of client certificates",
        "parent trusts the CA of client certificates",
        "open requires no certificate",
        "plain has no TLS",
    ];
    assert_eq!(Vec::from_iter(warnings.lines()), expected);
}

#[test]
#[ignore = "external: curl, openssl, user namespaces"]
fn new_ca_and_rebuilt_directory_keep_the_backup_key_and_lock_nobody_out() {
    let script = r#"
fails() { if "$@"; then exit 1; fi; }
trusts() { openssl verify -CAfile $1/ca.pem $2/server.pem && openssl verify -CAfile $1/peer-ca.pem $2/peer.pem; }
etcdutl init pki m1=one.example --client=alice --backup-url=s3://bucket
cp -r pki/m1 first
fails etcdutl init pki --new-ca=issue
last=first
for step in trust issue retire; do
    etcdutl init pki --new-ca=$step
    cp -r pki/m1 $step
    trusts $last $step
    trusts $step $last
    openssl verify -x509_strict -CAfile first/ca.pem -untrusted $step/server.pem $step/server.pem
    last=$step
done
fails trusts retire first
fails cmp first/peer.key retire/peer.key
etcdutl init pki | grep 'Nothing has changed'

# The first CA file still works after a renewal and a second rotation.
cp -r pki twice
for flag in --renew --new-ca=trust --new-ca=issue --new-ca=retire; do etcdutl init twice $flag; done
openssl verify -x509_strict -CAfile first/ca.pem -untrusted twice/m1/server.pem twice/m1/server.pem

etcdutl init rebuilt --adopt=retire m1=one.example
trusts rebuilt/m1 retire
etcdutl init rebuilt --new-ca=retire
fails trusts rebuilt/m1 retire
trusts rebuilt/m1 rebuilt/m1
cmp first/etcd.conf.yml rebuilt/m1/etcd.conf.yml
cmp first/backup.key rebuilt/admin/backup.key"#;
    run_script(script);
}

#[test]
fn no_guide_creates_a_ca_without_init() {
    let root = concat!(env!("CARGO_MANIFEST_DIR"), "/../..");
    let places = ["README.md", "docs", "deploy", "packaging"].map(|place| format!("{root}/{place}"));
    let mut args = vec!["-rIoE", "req .*-x509|-initca|--generate-self-signed"];
    args.extend(places.iter().map(String::as_str));
    let found = run(Path::new("grep"), &args, "");
    assert_eq!(String::from_utf8_lossy(&found.out), "");
}

#[test]
#[ignore = "external: curl, openssl, user namespaces"]
fn tls_flags_of_the_security_guide_keep_out_clients_as_peers_and_revoked_clients() {
    let flags = [
        "--cert-file=pki/m1/server.pem",
        "--key-file=pki/m1/server.key",
        "--trusted-ca-file=pki/m1/ca.pem",
        "--client-cert-auth",
        "--client-crl-file=pki/m1/revoked-clients.crl",
        "--peer-cert-file=pki/m1/peer.pem",
        "--peer-key-file=pki/m1/peer.key",
        "--peer-trusted-ca-file=pki/m1/peer-ca.pem",
        "--peer-client-cert-auth",
        "--peer-crl-file=pki/m1/revoked-peers.crl",
    ];
    for flag in flags {
        let name = flag.split_once('=').map_or(flag, |(name, _)| name);
        assert!(SECURITY.contains(&format!("| `{name}` |")), "the guide's table lacks {name}");
    }

    let flags = flags.join(" ");
    run_script(&format!(
        r#"{CHECK_PEER_PORT}
etcdutl init pki m1=127.0.0.1 --client=alice
etcd --name=m1 --members-file=pki/m1/members \
    --listen-client-urls=https://127.0.0.1:2379 --advertise-client-urls=https://127.0.0.1:2379 \
    --listen-peer-urls=https://127.0.0.1:2380 --initial-advertise-peer-urls=https://127.0.0.1:2380 {flags} 2> m1.log &
. pki/admin/env
until etcdctl endpoint health; do kill -0 $!; done
check_peer_port 127.0.0.1
cp -r pki/clients/alice stolen
thief() {{ etcdctl --cert=stolen/alice.pem --key=stolen/alice.key get key "$@"; }}
thief --command-timeout=60s
etcdutl init pki --revoke=alice
if thief --command-timeout=2s; then echo "the revoked certificate is still accepted"; exit 1; fi"#
    ));
}

#[test]
fn tests_mentioned_in_the_security_guide_exist() {
    let sources = Path::new(env!("CARGO_MANIFEST_DIR")).join("..").display().to_string();
    let code_spans = include_str!("../security.md").split('`').skip(1).step_by(2);
    let is_test = |name: &&str| {
        name.matches('_').count() > 2 && name.bytes().all(|b| b == b'_' || b.is_ascii_alphanumeric())
    };
    let mut named: Vec<&str> = code_spans.filter(is_test).filter(|name| !name.starts_with("etcd_")).collect();
    named.sort_unstable();
    named.dedup();
    assert!(named.len() > 20, "{named:?}");
    let all = run(Path::new("grep"), &["-rhoE", "--include=*.rs", r"fn [a-z0-9_]+\(", &sources], "");
    let all = String::from_utf8_lossy(&all.out).into_owned();
    named.retain(|name| !all.contains(&format!("fn {name}(")));
    assert_eq!(named, [""; 0]);
}
