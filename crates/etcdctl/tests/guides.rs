//! The commands of the guides for operators, executed as written.

use std::path::Path;

use cluster::{guide, reference};

const EXERCISES: &str = include_str!("../../../docs/exercises.md");

fn check(document: &str) {
    cluster::external::require_program("jq");
    let etcdctl = Path::new(env!("CARGO_BIN_EXE_etcdctl"));
    let dir = tempfile::tempdir().expect("a directory");
    let tools = [
        ("etcd", &*reference::balsa(etcdctl)),
        ("etcdctl", etcdctl),
        ("etcdutl", &reference::etcdutl(etcdctl)),
    ];
    guide::check(document, &tools, dir.path());
}

#[test]
#[ignore = "external: jq, user namespaces"]
fn commands_of_the_operations_guide_work_as_written() {
    check(&guide::exercise(EXERCISES, "Restart members, and reclaim space"));
}

#[test]
#[ignore = "external: jq, user namespaces"]
fn commands_for_membership_by_hand_work_as_written() {
    check(&guide::exercise(EXERCISES, "Replace a member by hand"));
}

#[test]
#[ignore = "external: jq, user namespaces"]
fn commands_of_an_operator_work_during_outages() {
    check(include_str!("outages.md"));
}

#[test]
#[ignore = "external: jq, user namespaces"]
fn commands_of_the_migration_guide_work_as_written() {
    check(&guide::exercise(EXERCISES, "Copy keys to another cluster"));
}

#[test]
#[ignore = "external: jq, user namespaces"]
fn commands_of_the_tutorial_work_as_written() {
    check(include_str!("../../../docs/tutorial.md"));
}

/// Starts a member with the keys that the examples of the manual assume.
const MEMBER_WITH_KEYS: &str = "```sh
etcd 2> etcd.log &
until etcdctl endpoint health; do sleep 1; done
etcdctl put app/color blue; etcdctl put app/db/host db1; etcdctl put app/size 3
```

";

#[test]
#[ignore = "external: jq, user namespaces"]
fn pages_on_installation_and_tools_show_real_outputs() {
    // `docker exec etcd COMMAND` runs the command here.
    let docker = "```sh\ndocker() { \"${@:3}\"; }\n```\n";
    check(&[MEMBER_WITH_KEYS, docker, include_str!("../../../docs/install.md")].concat());

    // The later sections need a cluster, so a nightly test of etcdutl checks them.
    let tools = include_str!("../../../docs/tools.md");
    let (on_keys, _) = tools.split_once("### Reading Kubernetes objects").expect("the section");
    check(&[MEMBER_WITH_KEYS, on_keys].concat());
}

#[test]
#[ignore = "external: jq, user namespaces"]
fn page_on_compose_shows_real_outputs() {
    let member_at_the_published_ports = "```sh
etcd --listen-client-urls=http://127.0.0.1:12379,http://127.0.0.1:22379,http://127.0.0.1:32379 \\
  --advertise-client-urls=http://127.0.0.1:12379 2> etcd.log &
until etcdctl --endpoints=127.0.0.1:12379 endpoint health; do sleep 1; done
```
";
    check(&[member_at_the_published_ports, include_str!("../../../deploy/README.md")].concat());
}

#[test]
#[ignore = "external: jq, user namespaces"]
fn evaluation_of_a_snapshot_shows_real_outputs() {
    let steps = guide::exercise(include_str!("../../../docs/evaluate.md"), "1. A copy of your data");
    check(&(MEMBER_WITH_KEYS.to_owned() + &steps));
}
