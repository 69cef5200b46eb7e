//! The TCP gateway.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};

use crate::proxy::fixture::{PATIENCE, Proxy};
use harness::free_port;

/// Starts a server that responds with its name and the request, after the client has closed its side.
fn serve(name: &'static str, port: u16) -> String {
    let listener = TcpListener::bind(("127.0.0.1", port)).unwrap();
    let address = listener.local_addr().unwrap().to_string();
    std::thread::spawn(move || {
        for mut socket in listener.incoming().flatten() {
            let mut response = name.as_bytes().to_vec();
            let _ = socket.read_to_end(&mut response).and_then(|_| socket.write_all(&response));
        }
    });
    address
}

fn ask(gateway: &Proxy, request: &str) -> String {
    let mut socket = TcpStream::connect(gateway.endpoint()).unwrap();
    socket.set_read_timeout(Some(PATIENCE)).unwrap();
    socket.write_all(request.as_bytes()).unwrap();
    // The gateway may have closed the connection already.
    let _ = socket.shutdown(Shutdown::Write);
    let mut response = String::new();
    socket.read_to_string(&mut response).unwrap();
    response
}

#[test]
fn connections_take_turns_and_skip_a_member_until_it_is_back() {
    let port = free_port();
    let endpoints = format!("127.0.0.1:{port},http://{}", serve("b", 0));
    let mut gateway = Proxy::start("gateway", &endpoints, &["--retry-delay=20ms"]);
    assert_eq!(["1", "2"].map(|request| ask(&gateway, request)), ["b1", "b2"]);
    gateway.wait_log("deactivated endpoint");
    serve("a", port);
    gateway.wait_log("\"activated\"");
    let mut responses = [""; 4].map(|request| ask(&gateway, request));
    responses.sort();
    assert_eq!(responses, ["a", "a", "b", "b"]);
}

#[test]
fn service_resumes_with_the_first_member_that_is_back() {
    let port = free_port();
    let gateway = Proxy::start("gateway", &format!("127.0.0.1:{port}"), &["--retry-delay=1h"]);
    assert_eq!(ask(&gateway, ""), "");
    serve("a", port);
    assert_eq!(ask(&gateway, ""), "a");
}
