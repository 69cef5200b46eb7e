//! The frames of each method, at a member and through `grpc-proxy`, and the chunks and frames of the JSON gateway, compared
//! with a recording of Go etcd 3.7.
//!
//! The protocols permit other frames than Go's, but clients with transports of their own rely on exactly these.

mod client;
mod gateway;
mod http_client;
mod script;
mod stop;

use std::path::Path;

use proto::methods::Method;

use harness::recording::{Recording, Table};
use script::{Route, Script};

const RECORDING: Recording = Recording("compat/wire");

fn observe(server: &Path) -> Table {
    let calls =
        [Route::Member, Route::Proxy].into_iter().flat_map(|route| Script::start(server, route).run());
    calls.chain(gateway::observe(server)).chain(stop::observe(server)).collect()
}

#[test]
fn frames_are_those_of_go_etcd() {
    RECORDING.check(observe);
}

#[test]
fn listed_differences_differ_from_go_and_are_documented() {
    RECORDING.check_differences();
}

#[test]
fn recording_has_a_success_and_an_error_of_each_method() {
    let recording = RECORDING.go();
    for method in Method::ALL {
        let has_failed = |case: &str| {
            let cell = harness::recording::Cell::new(script::name(method), case, "member");
            let frames = recording.get(&cell).unwrap_or_else(|| panic!("{cell:?} is missing"));
            frames.contains("grpc-status=") && !frames.contains("grpc-status=0")
        };
        assert!(!has_failed("success") && has_failed("error"), "{method:?}");
    }
}
