//! What a client meets at a member in each state, compared with a recording of Go etcd 3.7.
//!
//! `go.txt` is the recording, and `differences.txt` has each cell in which Balsa differs, below its reason. If `ETCD_GO`
//! names etcd 3.7, the recording is checked too, and `BALSA_UPDATE=1` writes it.

mod clients;
mod scene;
mod table;

use std::path::Path;

use crate::harness::{balsa, servers_3_7};
use scene::{STATES, Scene};
use table::Table;

const GO: &str = include_str!("go.txt");
const DIFFERENCES: &str = include_str!("differences.txt");

/// Brings a cluster into each state, and sends all requests. The clusters start one after the other, and wait side by side.
fn observe(server: &Path) -> Table {
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    std::thread::scope(|scope| {
        let runtime = &runtime;
        let threads = STATES.map(|state| {
            let mut scene = Scene::start(server);
            let clients = runtime.block_on(scene.stage(state));
            scope.spawn(move || runtime.block_on(scene.observe(state, clients)))
        });
        threads.into_iter().flat_map(|thread| thread.join().expect("the cells of a state")).collect()
    })
}

#[test]
#[ignore = "slow: runs alone"]
fn client_meets_what_it_meets_with_go_etcd() {
    let _alone = cluster::timers::alone();
    let mut expected = table::parse(GO);
    for server in servers_3_7().into_iter().rev() {
        let observed = observe(&server);
        if server == balsa() {
            expected.extend(table::parse(DIFFERENCES));
        } else if std::env::var_os("BALSA_UPDATE").is_some() {
            let path = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/timed/states/go.txt");
            std::fs::write(path, table::format(&observed)).expect("the recording");
            expected.clone_from(&observed);
        }
        assert!(
            observed == expected,
            "{} gave\n{}\ninstead of\n{}",
            server.display(),
            table::format(&table::without(&observed, &expected)),
            table::format(&table::without(&expected, &observed)),
        );
    }
}

#[test]
fn listed_differences_differ_from_go_and_are_documented() {
    let differences = table::parse(DIFFERENCES);
    assert_eq!(table::without(&differences, &table::parse(GO)), differences);

    let manual = include_str!("../../../../../docs/differences.md");
    for group in DIFFERENCES.split("\n\n").filter(|group| !table::parse(group).is_empty()) {
        let comments = Vec::from_iter(group.lines().map_while(|line| line.strip_prefix("# ")));
        let [case, _reason, ..] = comments[..] else { panic!("name the case and the reason of\n{group}") };
        assert!(manual.contains(&format!("\n| {case} |")), "docs/differences.md has no row for {case:?}");
    }
}
