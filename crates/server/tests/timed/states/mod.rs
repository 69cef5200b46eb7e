//! What a client meets at a member in each state, compared with a recording of Go etcd 3.7.

mod clients;
mod scene;
mod tools;
mod waiting;

use std::path::Path;

use harness::recording::{Recording, Table};
use scene::{STATES, Scene};

const RECORDING: Recording = Recording("timed/states");

/// Brings a cluster into each state, and sends all requests. The clusters start one after the other, and wait side by side.
fn observe(server: &Path) -> Table {
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    std::thread::scope(|scope| {
        let runtime = &runtime;
        let threads = STATES.map(|state| {
            let mut scene = Scene::start(server, state);
            let audience = runtime.block_on(scene.stage());
            scope.spawn(move || runtime.block_on(scene.observe(audience)))
        });
        threads.into_iter().flat_map(|thread| thread.join().expect("the cells of a state")).collect()
    })
}

#[test]
#[ignore = "slow: runs alone"]
fn client_meets_what_it_meets_with_go_etcd() {
    let _alone = cluster::timers::alone();
    RECORDING.check(observe);
}

#[test]
fn listed_differences_differ_from_go_and_are_documented() {
    RECORDING.check_differences();
}
