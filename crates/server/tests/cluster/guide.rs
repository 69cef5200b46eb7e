//! Runs the commands in docs/security.md, and those of other pages that use its certificates.

use std::path::Path;

use crate::harness::{balsa, etcdctl, run};
use cluster::guide;

const GUIDE: &str = include_str!("../../../../docs/security.md");
const INSTALL: &str = include_str!("../../../../docs/install.md");

/// Defines `check_peer_port HOST`, which fails unless the port accepts the peer `m1`, and refuses the certificates of
/// the client port.
const CHECK_PEER_PORT: &str = r#"
members() { curl -fsS --http1.1 --cacert pki/peer-ca.pem --cert pki/$2.pem --key pki/$2.key https://$1:2380/members; }
check_peer_port() {
    members $1 m1-peer; echo
    for name in root m1; do
        if members $1 $name; then echo "$name is accepted as a peer"; exit 1; fi
    done
    if grep 'clients can use the peer port' m?.log; then exit 1; fi
}"#;

/// Returns the commands of the block that contains a line beginning with `prefix`.
fn commands_in(document: &'static str, prefix: &str) -> &'static str {
    let has_prefix = |block: &&str| block.lines().any(|line| line.trim_start().starts_with(prefix));
    guide::blocks(document).find(has_prefix).unwrap_or_else(|| panic!("no block with {prefix}"))
}

fn commands(prefix: &str) -> &'static str {
    commands_in(GUIDE, prefix)
}

/// Runs the recipe for certificates and then `script`, and returns the output.
fn run_after_recipe(script: &str) -> Option<String> {
    if cluster::skip::is_missing("openssl", "openssl") || cluster::skip::is_missing("curl", "curl") {
        return None;
    }
    let dir = tempfile::tempdir().expect("a directory");
    let script = format!("{}{script}", commands("openssl req -x509"));
    let output = guide::run(&script, &[("etcd", &*balsa()), ("etcdctl", etcdctl())], dir.path())?;
    let (out, err) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success(), "{out}\n{err}");
    Some(out.into_owned())
}

#[test]
fn cluster_of_the_installation_guide_refuses_clients_on_the_peer_port() {
    let issue = commands_in(INSTALL, "issue_client root");
    // Each machine is a directory, and has no user `etcd`.
    let configure = commands_in(INSTALL, "sudo tee")
        .replace("name=m1 address=10.0.0.1", "name=m$n address=10.0.0.$n")
        .replace("/etc/etcd", "$PWD/m$n")
        .replace("/var/lib/etcd", "$PWD/m$n")
        .replace("-g etcd", "");
    let connect = commands_in(INSTALL, "export ETCDCTL_ENDPOINTS");
    run_after_recipe(&format!(
        r#"{CHECK_PEER_PORT}
sudo() {{ [ $1 = systemctl ] || "$@"; }}
{issue}
for n in 1 2 3; do
    ip address add 10.0.0.$n/32 dev lo; mkdir m$n
    {configure}
    # On one machine, the source address of a connection is that of its destination.
    sed -i '/^peer-transport-security:/a\  skip-client-san-verification: true' m$n/etcd.conf.yml
    etcd --config-file=m$n/etcd.conf.yml 2> m$n.log &
done
until [ $(grep -l 'ready to serve client requests' m?.log | wc -l) = 3 ]; do sleep 0.1; done
export ETCDCTL_COMMAND_TIMEOUT=60s ETCDCTL_DIAL_TIMEOUT=60s
{connect}
check_peer_port 10.0.0.1"#
    ));
}

#[test]
fn member_warns_if_clients_can_use_the_peer_port() {
    let script = r#"
issue_member m1 IP:127.0.0.1
cat pki/peer-ca.pem pki/ca.pem > pki/both.pem
issue peer-ca intermediate $'clientAuth\nbasicConstraints=CA:TRUE'
openssl req -x509 -key pki/m1.key -subj "/CN=etcd ca" -out pki/namesake.pem
try() { # LABEL PEER-SCHEME CLIENT-CA PEER-CA [FLAG]
    etcd --data-dir=$1 --listen-client-urls=https://127.0.0.1:2379 --advertise-client-urls=https://127.0.0.1:2379 \
        --cert-file=pki/m1.pem --key-file=pki/m1.key --trusted-ca-file=${3:+pki/$3.pem} \
        --listen-peer-urls=$2://127.0.0.1:2380 --peer-cert-file=pki/m1-peer.pem --peer-key-file=pki/m1-peer.key \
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
    let Some(warnings) = run_after_recipe(script) else { return };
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
fn only_the_security_guide_creates_a_ca() {
    let root = concat!(env!("CARGO_MANIFEST_DIR"), "/../..");
    let places = ["README.md", "docs", "deploy", "packaging"].map(|place| format!("{root}/{place}"));
    let mut args = vec!["-rIoE", "req .*-x509|-initca|--generate-self-signed"];
    args.extend(places.iter().map(String::as_str));
    let found = run(Path::new("grep"), &args, "");
    assert_eq!(String::from_utf8_lossy(&found.out), format!("{root}/docs/security.md:req -x509\n"));
}

#[test]
fn commands_of_the_security_guide_work_as_written() {
    if cluster::skip::is_missing("openssl", "openssl") || cluster::skip::is_missing("curl", "curl") {
        return;
    }
    let dir = tempfile::tempdir().expect("a directory");
    let (certificates, create_crl) = (commands("openssl req -x509"), commands("touch pki/index.txt"));
    let (start_with_flags, write_config_files) =
        (commands("etcd --name=m$n"), commands("for n in 1 2 3; do cat > m$n.yaml"));
    let (renew, show) = (commands("for n in 1 2 3; do sign"), commands("openssl s_client"));
    let (users, revoke) = (
        commands("etcdctl auth enable"),
        commands("openssl ca -config pki/ca.conf -cert pki/ca.pem -keyfile pki/ca.key -revoke"),
    );
    let script = format!(
        r#"
wait_until_ready() {{ until [ $(grep -l 'ready to serve client requests' m?.log | wc -l) = 3 ]; do sleep 0.1; done; }}
alice() {{ ETCDCTL_CERT=pki/alice.pem ETCDCTL_KEY=pki/alice.key etcdctl --command-timeout=2s "$@"; }}
{CHECK_PEER_PORT}
{certificates}
{create_crl}
{start_with_flags}
wait_until_ready
check_peer_port 127.0.0.1
{users}
{renew}
{show}
openssl x509 -in pki/m1.pem -noout -serial
etcdctl endpoint health
if alice put /config/color red; then echo "alice may write"; exit 1; fi
{revoke}
if alice get /config/color; then echo "the revoked certificate is still accepted"; exit 1; fi
kill $(jobs -p); wait; rm m?.log
{write_config_files}
for n in 1 2 3; do etcd --config-file=m$n.yaml 2> m$n.log & done
wait_until_ready
check_peer_port 127.0.0.1
etcdctl get /config/color
if alice get /config/color; then echo "the revoked certificate is accepted after the restart"; exit 1; fi
"#
    );
    let tools = [("etcd", &*balsa()), ("etcdctl", etcdctl())];
    let Some(output) = guide::run(&script, &tools, dir.path()) else { return };
    let (out, err) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    let logs =
        (1..4).map(|n| std::fs::read_to_string(dir.path().join(format!("m{n}.log"))).unwrap_or_default());
    assert!(output.status.success(), "{out}\n{err}\n{}", logs.collect::<String>());
    let serials: Vec<&str> = out.lines().filter(|line| line.starts_with("serial=")).collect();
    assert!(serials.len() == 2 && serials[0] == serials[1], "the member uses the renewed certificate\n{out}");
    assert!(err.contains("permission denied"), "{err}");
    assert_eq!(out.matches("/config/color\nblue\n").count(), 2, "{out}");
}

#[test]
fn tests_mentioned_in_the_security_guide_exist() {
    let sources = Path::new(env!("CARGO_MANIFEST_DIR")).join("..").display().to_string();
    let code_spans = GUIDE.split('`').skip(1).step_by(2);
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
