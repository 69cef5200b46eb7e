//! Which calls are repeated after which errors, and how the client finds an endpoint that works.
#![allow(clippy::unwrap_used, reason = "a failed step fails the test")]

use std::sync::{Arc, Mutex};

use client::{Client, Options};
use tokio::net::TcpSocket;

use fixtures::scripted_server::{Reply, Script, Server, serve};
use harness::retries::{self, call};

harness::retry_tests!(Box<Client>);

async fn connect(options: Options) -> Box<Client> {
    retries::connect(options).await
}

#[tokio::test]
async fn malformed_response_is_reported_as_a_failed_attempt() {
    let server = Server::start(&[Reply::Garble]).await;
    let (sender, peers) = std::sync::mpsc::channel();
    let on_failed_attempt =
        move |failed: &client::FailedAttempt<'_>| sender.send(failed.peer.map(str::to_owned)).unwrap();
    let options =
        Options { on_failed_attempt: Some(Arc::new(on_failed_attempt)), ..Options::new([&server.address]) };
    call(&*connect(options).await, "Put").await.unwrap_err();
    assert_eq!(Vec::from_iter(peers.try_iter()), [Some(server.address)]);
}

#[tokio::test]
async fn refused_call_waits_for_an_endpoint_that_connects_slowly() {
    let sick = Server::start(&[Reply::CutOff; 9]).await;
    let distant = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let options = Options::new([sick.address.clone(), distant.local_addr().unwrap().to_string()]);
    tokio::spawn(async move {
        while let Ok((socket, _)) = distant.accept().await {
            tokio::time::sleep(std::time::Duration::from_millis(350)).await;
            tokio::spawn(serve(socket, Arc::default()));
        }
    });
    call(&*connect(options).await, "Put").await.unwrap();
}

#[tokio::test]
async fn timeout_names_the_last_refusal() {
    let (first, second) =
        (Server::start(&[Reply::CutOff; 9]).await, Server::start(&[Reply::CutOff; 9]).await);
    let (sender, reports) = std::sync::mpsc::channel();
    let report = move |failed: &client::FailedAttempt<'_>| sender.send(failed.error.to_owned()).unwrap();
    let options = Options {
        on_failed_attempt: Some(Arc::new(report)),
        ..Options::new([&first.address, &second.address])
    };
    let client = connect(options).await.clone().with_timeout(Some(std::time::Duration::from_secs(3)));
    assert!(matches!(call(&client, "Put").await, Err(client::Error::Deadline)));
    assert!(reports.try_iter().last().unwrap().contains("this member still cannot serve"));
    assert_eq!((first.calls(), second.calls()), ("Put Put".into(), "Put".into()));
}

#[tokio::test]
async fn streams_leave_a_member_that_refuses_them_after_their_headers() {
    let late = [Reply::FailLate(proto::refusal::OTHERS_SERVE); 99];
    let (sick, healthy) = (Server::start(&late).await, Server::start(&[]).await);
    let options = Options::new([&sick.address, &healthy.address]);
    connect(options.clone()).await.lease_keep_alive(1).next().await.unwrap().unwrap();
    call(&*connect(options).await, "Watch").await.unwrap();
    assert_eq!([sick.calls(), healthy.calls()], ["LeaseKeepAlive Watch"; 2]);
}

#[tokio::test]
async fn write_waits_for_a_server_that_has_stopped_since_the_last_call() {
    // Connections to a socket that is bound, but does not listen, are refused.
    let bound = |address| {
        let socket = TcpSocket::new_v4().unwrap();
        socket.set_reuseport(true).unwrap();
        socket.bind(address).unwrap();
        socket
    };
    let after = bound("127.0.0.1:0".parse().unwrap());
    let address = after.local_addr().unwrap();
    let before = bound(address).listen(1).unwrap();
    let (failures, mut failed) = tokio::sync::mpsc::unbounded_channel();
    let on_connection = move |_: &str, event: &client::ConnectionEvent<'_>| {
        if matches!(event, client::ConnectionEvent::Failed(..)) {
            failures.send(()).unwrap();
        }
    };
    let options =
        Options { on_connection: Some(Arc::new(on_connection)), ..Options::new([address.to_string()]) };
    let client = connect(options).await;
    let serve_once = async move {
        let script = Script { replies: [Reply::SucceedAndClose].into(), ..Script::default() };
        serve(before.accept().await.unwrap().0, Arc::new(Mutex::new(script))).await;
    };
    tokio::join!(call(&client, "Put"), serve_once).0.unwrap();

    let restart = async {
        failed.recv().await;
        Server::start_at(after.listen(1).unwrap(), &[])
    };
    let (_, server) = tokio::join!(async { call(&client, "Put").await.unwrap() }, restart);
    assert_eq!(server.calls(), "Put");
}
