//! Real clients of the gateway: curl with the commands of docs/http.md, and the Python library etcd3gw.

use cluster::{guide, process, reference};

use crate::gateway::fixture::{Listener, gateways};
use harness::balsa;

/// etcd3gw with its dependencies.
const ETCD3GW: &[&str] = &[
    "etcd3gw==2.8.0",
    "certifi==2026.10.19.post1",
    "charset-normalizer==3.5.3",
    "debtcollector==3.2.0",
    "futurist==3.5.0",
    "idna==3.22",
    "pbr==7.1.3",
    "requests==2.34.2",
    "urllib3==2.8.1",
    "wrapt==2.5.2",
];

#[test]
#[ignore = "external: curl, jq, user namespaces"]
fn commands_of_the_http_guide_work_as_written() {
    cluster::external::require_program("curl");
    cluster::external::require_program("jq");
    let dir = tempfile::tempdir().expect("a directory");
    guide::check(include_str!("../../../../docs/http.md"), &[("etcd", &balsa())], dir.path());
}

#[test]
#[ignore = "external: openssl, python3"]
fn etcd3gw_works() {
    let installed =
        reference::python_packages(env!("CARGO_TARGET_TMPDIR"), &ETCD3GW[0].replace("==", "-"), ETCD3GW);
    let packages = installed.expect("python3 with pip");
    for gateway in gateways(&[Listener::Plain, Listener::Tls], &[]) {
        let mut command = process::command("python3");
        command.arg(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/gateway/etcd3gw_calls.py"));
        command.arg(gateway.endpoint.port.to_string()).args(gateway.ca.as_ref().map(|ca| ca.file()));
        let output = process::output(command.env("PYTHONPATH", &packages), "").expect("python3");
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    }
}
