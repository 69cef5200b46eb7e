//! The part of the recording for an orderly stop of a member.

use std::path::Path;

use proto::methods::Method::{self, KvRange, LeaseKeepAlive, Watch};
use serde_json::{Value, json};

use super::client::Call;
use super::gateway;
use super::script::{base64, encode, name};
use harness::cluster::Cluster;
use harness::recording::{Cell, Table};

/// Go etcd sends no GOAWAY while a stream of the gateway is open, so each kind has a member of its own.
pub fn observe(server: &Path) -> Table {
    let results = calls(server).into_iter().chain(gateway_streams(server));
    results.map(|(topic, result)| (Cell::new(topic, "stop", "member"), result)).collect()
}

fn gateway_streams(server: &Path) -> [(&'static str, String); 2] {
    let cluster = Cluster::start(&[server], &[]);
    let streams = gateway::watches(cluster.members[0].ports.client, "k", 1);
    cluster.signal(0, "TERM");
    streams.map(|(topic, mut stream)| (topic, stream.messages(usize::MAX)))
}

fn calls(server: &Path) -> [(&'static str, String); 3] {
    let cluster = Cluster::start(&[server], &[]);
    let port = cluster.members[0].ports.client;
    let open = |method: Method, request: Value| {
        let mut call = Call::open(port, method.info().path, "");
        call.send(&[encode(method, &request)], method == KvRange);
        call.receive(if method == KvRange { usize::MAX } else { 1 });
        (method, call)
    };
    let calls = [
        open(KvRange, json!({"key": base64("k")})),
        open(Watch, json!({"create_request": {"key": base64("k")}})),
        open(LeaseKeepAlive, json!({"ID": 7})),
    ];

    cluster.signal(0, "TERM");
    std::thread::scope(|scope| {
        // Each client must answer the server's ping in time.
        let calls = calls.map(|(method, mut call)| {
            scope.spawn(move || {
                call.receive_until_closed();
                (name(method), call.frames_of_stop())
            })
        });
        calls.map(|call| call.join().expect("frames"))
    })
}
