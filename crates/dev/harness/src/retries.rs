//! Which calls are repeated after which errors. [`retry_tests`](crate::retry_tests) runs these checks for the client, and
//! again for a client behind the gRPC proxy.

use std::ops::Deref;
use std::time::Duration;

use client::{Client, Error, Options, range};
use proto::etcdserverpb::*;
use tokio::net::TcpListener;
use tonic::Code;

use fixtures::scripted_server::*;

const TIMEOUT: Duration = Duration::from_secs(30);

/// A client, with what lies between it and its endpoints.
pub trait Route: Deref<Target = Client> {
    fn reach(options: Options) -> impl Future<Output = Self>;
}

/// The client connects directly.
impl Route for Box<Client> {
    async fn reach(options: Options) -> Box<Client> {
        Box::new(Client::connect(options).await.unwrap())
    }
}

/// Declares a test for each check of this module, with the given [`Route`].
#[macro_export]
macro_rules! retry_tests {
    ($route:ty) => {
        $crate::retry_tests!($route:
            only_repeatable_calls_are_repeated_if_the_server_may_have_executed_them
            write_that_the_transport_refuses_is_repeated_once
            calls_are_repeated_after_outdated_credentials_unless_the_token_is_fixed
            unary_call_ends_after_100_attempts_and_snapshot_does_not
            call_that_a_learner_refuses_goes_to_the_next_endpoint
            refused_call_goes_to_the_next_endpoint
            write_that_has_met_wrong_data_after_its_commit_is_not_repeated
            call_fails_at_once_if_all_members_are_damaged_and_the_next_one_asks_them_again
            call_that_all_have_refused_waits_at_a_member_that_may_recover
            call_ends_with_the_refusal_if_no_other_endpoint_comes_up
            endpoints_that_hang_do_not_hold_up_the_others
            keep_alive_continues_after_any_error_and_reports_the_last_one_at_expiry
        );
    };
    ($route:ty: $($check:ident)*) => {$(
        #[tokio::test]
        async fn $check() {
            $crate::retries::$check::<$route>().await;
        }
    )*};
}

pub async fn connect<R: Route>(options: Options) -> R {
    R::reach(Options { dial_timeout: TIMEOUT, ..options }).await
}

pub async fn call(client: &Client, method: &str) -> Result<(), Error> {
    match method {
        "Put" => client.put(PutRequest::default()).await.map(drop),
        "Txn" => client.txn(TxnRequest::default()).await.map(drop),
        "MemberAdd" => client.member_add(MemberAddRequest::default()).await.map(drop),
        "Range" => client.range(range::key("k")).await.map(drop),
        "RangeStream" => client.range_stream(range::key("k")).await.map(drop),
        "LeaseGrant" => client.lease_grant(LeaseGrantRequest::default()).await.map(drop),
        "LeaseRevoke" => client.lease_revoke(LeaseRevokeRequest::default()).await.map(drop),
        "MoveLeader" => client.move_leader(MoveLeaderRequest::default()).await.map(drop),
        "Snapshot" => client.snapshot().await?.next().await.map(|first| drop(first.unwrap())),
        "LeaseKeepAlive" => client.lease_keep_alive_once(1).await.map(drop),
        "Watch" => client.watch(WatchCreateRequest::default()).next().await.map(drop),
        _ => panic!("unknown method {method}"),
    }
}

const WRITES: [&str; 3] = ["Put", "Txn", "MemberAdd"];
const REPEATABLE: [&str; 8] = [
    "Range",
    "RangeStream",
    "LeaseGrant",
    "LeaseRevoke",
    "MoveLeader",
    "Snapshot",
    "LeaseKeepAlive",
    "Watch",
];

/// Calls a method, and returns whether it succeeds and how many requests the server gets.
async fn outcome<R: Route>(options: &Options, method: &str, replies: &[Reply]) -> (bool, usize) {
    let server = Server::start(replies).await;
    let client = connect::<R>(Options { endpoints: vec![server.address.clone()], ..options.clone() }).await;
    (call(&client, method).await.is_ok(), server.calls().split(' ').count())
}

pub async fn only_repeatable_calls_are_repeated_if_the_server_may_have_executed_them<R: Route>() {
    let options = Options::default();
    for reply in [NO_LEADER, CANCELED, Reply::Crash] {
        for method in WRITES {
            assert_eq!(outcome::<R>(&options, method, &[reply]).await, (false, 1), "{method} {reply:?}");
        }
        for method in REPEATABLE {
            assert_eq!(outcome::<R>(&options, method, &[reply]).await, (true, 2), "{method} {reply:?}");
        }
    }
}

pub async fn write_that_the_transport_refuses_is_repeated_once<R: Route>() {
    assert_eq!(outcome::<R>(&Options::default(), "Put", &[Reply::Refuse]).await, (true, 2));
    assert_eq!(outcome::<R>(&Options::default(), "Put", &[Reply::Refuse; 2]).await, (false, 2));
}

pub async fn calls_are_repeated_after_outdated_credentials_unless_the_token_is_fixed<R: Route>() {
    let certificate = Options::default();
    let password = Options { user: Some(("u".into(), "p".into())), ..Options::default() };
    let token = Options { token: Some("t".into()), ..Options::default() };
    for method in ["Put", "Range", "RangeStream", "Snapshot", "LeaseKeepAlive", "Watch"] {
        assert_eq!(outcome::<R>(&certificate, method, &[OLD_REVISION; 2]).await, (true, 3), "{method}");
        assert_eq!(outcome::<R>(&certificate, method, &[NO_USER]).await, (false, 1), "{method}");
        // A login precedes each of the four attempts.
        assert_eq!(
            outcome::<R>(&password, method, &[OLD_REVISION, BAD_TOKEN, NO_USER]).await,
            (true, 8),
            "{method}"
        );
        assert_eq!(outcome::<R>(&password, method, &[DENIED]).await, (false, 2), "{method}");
        assert_eq!(outcome::<R>(&token, method, &[OLD_REVISION]).await, (false, 1), "{method}");
    }
}

pub async fn unary_call_ends_after_100_attempts_and_snapshot_does_not<R: Route>() {
    let options = Options::default();
    let outcomes = tokio::join!(
        outcome::<R>(&options, "Range", &[NO_LEADER; 101]),
        outcome::<R>(&options, "Put", &[OLD_REVISION; 101]),
        outcome::<R>(&options, "Snapshot", &[NO_LEADER; 101]),
    );
    assert_eq!(outcomes, ((false, 100), (false, 100), (true, 102)));
}

pub async fn call_that_a_learner_refuses_goes_to_the_next_endpoint<R: Route>() {
    for method in ["Put", "Range", "RangeStream", "LeaseKeepAlive", "Watch"] {
        let (learner, voter) = (Server::start(&[LEARNER; 9]).await, Server::start(&[]).await);
        let client = connect::<R>(Options::new([&learner.address, &voter.address])).await;
        call(&client, method).await.unwrap();
        assert_eq!(voter.calls(), method);
        assert_eq!(outcome::<R>(&Options::default(), method, &[LEARNER]).await, (false, 1), "{method}");
    }
}

/// What this release, the earlier ones and Go etcd 3.5 say. The texts are written out, because these members will not change.
const REFUSALS: [&str; 8] = [
    "etcdserver: this member cannot serve now, but others can; the request was not executed, send it to another endpoint",
    "etcdserver: this member cannot serve now; the request was not executed, send it to another endpoint",
    "etcdserver: this member still cannot serve; the request was not executed, send it to another endpoint",
    "etcdserver: this member cannot serve now, because its data is damaged; use another member if there is one, and run 'etcdctl diagnostic'",
    "etcdserver: this member cannot serve now, because its data is damaged; send the request to another endpoint, and run 'etcdctl diagnostic'",
    "etcdserver: this member cannot serve now, because page 7 has a wrong checksum",
    "etcdserver: request refused because the audit log cannot be written",
    "etcdserver: rpc not supported for learner",
];

/// Starts a server for each script, and returns a client of all.
async fn cluster<R: Route, const N: usize>(scripts: [&[Reply]; N]) -> (R, Vec<Server>) {
    let mut servers = Vec::new();
    for replies in scripts {
        servers.push(Server::start(replies).await);
    }
    (connect::<R>(Options::new(servers.iter().map(|server| &server.address))).await, servers)
}

pub async fn refused_call_goes_to_the_next_endpoint<R: Route>() {
    for text in REFUSALS {
        let refusal = [Reply::Fail(Code::Unavailable, text); 9];
        for method in ["Put", "Txn", "Range", "RangeStream", "LeaseKeepAlive", "Watch"] {
            let (client, servers) = cluster::<R, _>([&refusal, &refusal, &[]]).await;
            call(&client, method).await.unwrap_or_else(|error| panic!("{method}: {error}"));
            assert_eq!(servers[2].calls(), method);
        }
    }
    assert_eq!(outcome::<R>(&Options::default(), "Put", &[SICK]).await, (false, 1));
}

pub async fn write_that_has_met_wrong_data_after_its_commit_is_not_repeated<R: Route>() {
    let (client, servers) = cluster::<R, _>([&[Reply::Fail(Code::Unknown, REFUSALS[3])], &[]]).await;
    call(&client, "Put").await.unwrap_err();
    assert_eq!(servers[1].calls(), "");
}

pub async fn call_fails_at_once_if_all_members_are_damaged_and_the_next_one_asks_them_again<R: Route>() {
    let (client, servers) = cluster::<R, _>([&[DAMAGED; 9], &[DAMAGED], &[DAMAGED; 9]]).await;
    assert_eq!(call(&client, "Range").await.unwrap_err().to_string(), REFUSALS[3]);
    assert_eq!(Vec::from_iter(servers.iter().map(Server::calls)), ["Range"; 3]);
    call(&client, "Put").await.unwrap();
}

pub async fn call_that_all_have_refused_waits_at_a_member_that_may_recover<R: Route>() {
    let (client, servers) = cluster::<R, _>([&[DAMAGED; 9], &[Reply::CutOff], &[LEARNER; 9]]).await;
    call(&client, "Put").await.unwrap();
    assert_eq!(Vec::from_iter(servers.iter().map(Server::calls)), ["Put", "Put Put", "Put"]);
}

pub async fn call_ends_with_the_refusal_if_no_other_endpoint_comes_up<R: Route>() {
    let closed = tokio::net::TcpSocket::new_v4().unwrap();
    closed.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let damaged = Server::start(&[DAMAGED; 99]).await;
    let client =
        connect::<R>(Options::new([damaged.address.clone(), closed.local_addr().unwrap().to_string()])).await;
    assert_eq!(call(&client, "Put").await.unwrap_err().to_string(), REFUSALS[3]);
    assert!(damaged.calls().split(' ').count() < 10, "{}", damaged.calls());
}

pub async fn endpoints_that_hang_do_not_hold_up_the_others<R: Route>() {
    let hanging = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (hanging, server) = (hanging.local_addr().unwrap().to_string(), Server::start(&[]).await);
    let client = connect::<R>(Options::new([&hanging, &hanging, &server.address])).await;
    call(&client, "Put").await.unwrap();
    assert_eq!(server.calls(), "Put");
}

pub async fn keep_alive_continues_after_any_error_and_reports_the_last_one_at_expiry<R: Route>() {
    let server = Server::start(&[DENIED, NO_LEADER, BAD_TOKEN]).await;
    let client = connect::<R>(Options::new([&server.address])).await;
    assert_eq!(client.lease_keep_alive(1).next().await.unwrap().unwrap().ttl, 60);

    let server = Server::start(&[DENIED; 99]).await;
    let client = R::reach(Options::new([&server.address])).await;
    let error = client.lease_keep_alive(1).next().await.unwrap_err();
    assert_eq!(error.to_string(), "etcdserver: permission denied");
}
