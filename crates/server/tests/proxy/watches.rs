//! Shared watches.

use client::Options;
use http::uri::PathAndQuery;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::*;
use tempfile::TempDir;
use tokio::sync::mpsc;
use tonic::transport::Endpoint;
use tonic::{Status, Streaming};

use crate::proxy::fixture::{PATIENCE, Proxy, Setup, connect, put, start_member, watch_of};
use harness::server::{Server, eventually_async};

/// A watch stream on a connection of its own. It shows all responses, and does not resume.
pub struct Stream {
    requests: mpsc::Sender<WatchRequest>,
    responses: Streaming<WatchResponse>,
}

impl Stream {
    /// Opens a stream with one watcher, and returns the response to its request too.
    pub async fn open(port: u16, token: Option<&str>, create: WatchCreateRequest) -> (Stream, WatchResponse) {
        let endpoint = Endpoint::from_shared(format!("http://127.0.0.1:{port}")).unwrap();
        let channel = endpoint.initial_stream_window_size(64 << 10).connect().await.unwrap();
        let (requests, mut receiver) = mpsc::channel(16);
        let mut request =
            tonic::Request::new(futures_util::stream::poll_fn(move |cx| receiver.poll_recv(cx)));
        if let Some(token) = token {
            request.metadata_mut().insert("token", token.parse().unwrap());
        }
        let mut grpc = tonic::client::Grpc::new(channel).max_decoding_message_size(usize::MAX);
        grpc.ready().await.unwrap();
        let path = PathAndQuery::from_static("/etcdserverpb.Watch/Watch");
        let responses = grpc.streaming(request, path, tonic_prost::ProstCodec::default()).await.unwrap();
        let mut stream = Stream { requests, responses: responses.into_inner() };
        let created = stream.ask(RequestUnion::CreateRequest(create)).await;
        (stream, created)
    }

    pub async fn ask(&mut self, request: RequestUnion) -> WatchResponse {
        self.requests.send(WatchRequest { request_union: Some(request) }).await.unwrap();
        self.next().await
    }

    pub async fn next(&mut self) -> WatchResponse {
        self.try_next().await.unwrap()
    }

    async fn try_next(&mut self) -> Result<WatchResponse, Status> {
        tokio::time::timeout(PATIENCE, self.responses.message()).await.unwrap().map(Option::unwrap)
    }

    /// Returns the revisions of the events up to `last`.
    pub async fn revisions_until(&mut self, last: i64) -> Vec<i64> {
        let mut revisions = Vec::new();
        while revisions.last() < Some(&last) {
            let response = self.next().await;
            assert!(!response.canceled, "{response:?}");
            revisions.extend(response.events.iter().map(|event| event.kv.as_ref().unwrap().mod_revision));
        }
        revisions
    }
}

#[tokio::test]
async fn watchers_of_a_key_share_one_watch_of_the_member_until_they_leave() {
    let setup = Setup::start(&[]);
    let (port, client) = (setup.proxy.port, setup.proxy.client().await);
    let first = put(&client, "k", "1").await;
    let (mut live, created) =
        Stream::open(port, None, WatchCreateRequest { watch_id: 7, ..watch_of("k") }).await;
    assert_eq!((created.watch_id, created.header.unwrap().revision), (7, first));
    let (mut old, _) =
        Stream::open(port, None, WatchCreateRequest { start_revision: first, ..watch_of("k") }).await;
    let second = put(&client, "k", "2").await;
    assert_eq!(live.next().await.watch_id, 7);
    assert_eq!(old.revisions_until(second).await, [first, second]);
    let on_member = || setup.member.metric("etcd_debugging_mvcc_watcher_total");
    eventually_async("one watch", async || {
        setup.proxy.watchers() == Some((2, 1)) && on_member() == Some(1.0)
    })
    .await;

    let elsewhere = put(&client, "other", "").await;
    let progress = live.ask(RequestUnion::ProgressRequest(WatchProgressRequest {})).await;
    assert_eq!((progress.watch_id, progress.header.unwrap().revision), (-1, elsewhere));
    assert!(live.ask(RequestUnion::CancelRequest(WatchCancelRequest { watch_id: 7 })).await.canceled);
    let third = put(&client, "k", "3").await;
    assert_eq!(old.next().await.events[0].kv.as_ref().unwrap().mod_revision, third);
    drop((live, old));
    let held = || setup.proxy.metric(r#"balsa_proxy_budget_used_bytes{budget="watchers"}"#);
    eventually_async("no watch", async || on_member() == Some(0.0) && held() == Some(0)).await;
}

#[tokio::test]
async fn filters_previous_values_fragments_and_notifications_work_in_a_namespace() {
    let member_flags = [("watch-progress-notify-interval", "100ms")];
    let setup = Setup::with_member(&member_flags, &["--namespace=ns/", "--max-send-bytes=1000"]);
    let (port, client) = (setup.proxy.port, setup.proxy.client().await);
    let all = || WatchCreateRequest { range_end: "\0".into(), ..watch_of("") };
    let deletes = WatchCreateRequest { filters: vec![0], prev_kv: true, fragment: true, ..all() };
    let (mut deletes, _) = Stream::open(port, None, deletes).await;
    let (mut plain, _) = Stream::open(port, None, all()).await;
    put(&setup.clients().await.1, "outside", "").await;
    for key in ["a", "b"] {
        put(&client, key, vec![b'v'; 600]).await;
        assert_eq!(plain.next().await.events[0].kv.as_ref().unwrap().key, key);
    }
    let delete = DeleteRangeRequest { key: "\0".into(), range_end: "\0".into(), prev_kv: false };
    assert_eq!(client.delete_range(delete).await.unwrap().deleted, 2);
    assert_eq!(plain.next().await.events.iter().map(|e| e.prev_kv.is_some()).collect::<Vec<_>>(), [false; 2]);
    for (key, is_fragment) in [("a", true), ("b", false)] {
        let response = deletes.next().await;
        let previous = response.events[0].prev_kv.as_ref().unwrap();
        assert_eq!(
            (&previous.key[..], previous.value.len(), response.fragment),
            (key.as_bytes(), 600, is_fragment)
        );
    }
    let (mut idle, _) = Stream::open(port, None, WatchCreateRequest { progress_notify: true, ..all() }).await;
    let notification = idle.next().await;
    assert_eq!((notification.watch_id, notification.events.len(), notification.canceled), (0, 0, false));
}

#[tokio::test]
async fn open_stream_with_a_compacted_watch_does_not_silence_other_watchers() {
    let setup = Setup::start(&[]);
    let (port, client) = (setup.proxy.port, setup.proxy.client().await);
    let (first, last) = (put(&client, "k", "1").await, put(&client, "k", "2").await);
    client.compact(CompactionRequest { revision: last, physical: true }).await.unwrap();
    let (mut earlier, _) = Stream::open(port, None, watch_of("k")).await;
    let (mut compacted, _) =
        Stream::open(port, None, WatchCreateRequest { start_revision: first, ..watch_of("k") }).await;
    let response = compacted.next().await;
    assert_eq!((response.canceled, response.compact_revision), (true, last));
    let (mut later, _) = Stream::open(port, None, watch_of("k")).await;
    for _ in 0..3 {
        let revision = put(&client, "k", "3").await;
        assert_eq!(earlier.revisions_until(revision).await, [revision]);
        assert_eq!(later.revisions_until(revision).await, [revision]);
    }
}

#[tokio::test]
async fn client_that_does_not_read_blocks_nobody_and_later_gets_all_events() {
    let setup = Setup::start(&[]);
    let (port, (_, direct)) = (setup.proxy.port, setup.clients().await);
    let (mut slow, _) = Stream::open(port, None, watch_of("k")).await;
    let (mut fast, _) = Stream::open(port, None, watch_of("k")).await;
    let mut revisions = Vec::new();
    for _ in 0..12 {
        let revision = put(&direct, "k", vec![0u8; 1 << 20]).await;
        assert_eq!(fast.revisions_until(revision).await, [revision]);
        revisions.push(revision);
    }
    let held = setup.proxy.metric(r#"balsa_proxy_budget_used_bytes{budget="events"}"#).unwrap();
    assert!((1 << 20..6 << 20).contains(&held), "{held}");
    assert_eq!(slow.revisions_until(revisions[11]).await, revisions);
}

#[tokio::test]
async fn watches_go_on_when_the_member_restarts() {
    let dir = TempDir::new().unwrap();
    let mut member = start_member(&dir, "member", &[]);
    let (ports, proxy) = (member.ports, Proxy::start("grpc-proxy", &member.ports.endpoint(), &[]));
    let (mut stream, _) = Stream::open(proxy.port, None, watch_of("k")).await;
    for signal in ["KILL", "TERM"] {
        member.signal(signal);
        member.end();
        member = Server::spawn(&dir.path().join("member"), ports, &[]).wait_healthy();
        let revision = put(&connect(Options::new([ports.endpoint()])).await, "k", "").await;
        assert_eq!(stream.revisions_until(revision).await, [revision]);
    }
}

#[tokio::test]
async fn old_and_new_watchers_leave_a_frozen_endpoint() {
    let dir = TempDir::new().unwrap();
    let member = start_member(&dir, "member", &[]);
    let hops = [(); 2].map(|()| Proxy::start("gateway", &member.ports.endpoint(), &[]));
    // The proxy can only connect to the first endpoint.
    hops[1].signal("STOP");
    let proxy = Proxy::start("grpc-proxy", &hops.each_ref().map(Proxy::endpoint).join(","), &[]);
    let (mut old, _) = Stream::open(proxy.port, None, watch_of("k")).await;
    hops[0].signal("STOP");
    hops[1].signal("CONT");
    let direct = connect(Options::new([member.ports.endpoint()])).await;
    let missed = put(&direct, "k", "").await;
    let (mut new, _) = Stream::open(proxy.port, None, watch_of("k")).await;
    let last = put(&direct, "k", "").await;
    assert_eq!(old.revisions_until(last).await, [missed, last]);
    assert_eq!(new.revisions_until(last).await, [last]);
}

#[tokio::test]
async fn watch_tries_the_other_members_before_its_client_hears_of_a_missing_leader() {
    use fixtures::scripted_server::{NO_LEADER, Server};
    let (cut_off, healthy) = (Server::start(&[NO_LEADER; 99]).await, Server::start(&[]).await);
    let proxy = Proxy::start("grpc-proxy", &format!("{},{}", cut_off.address, healthy.address), &[]);
    let (_, response) = Stream::open(proxy.port, None, watch_of("k")).await;
    assert!(response.created);
}

#[tokio::test]
async fn progress_request_brings_extra_notifications_only_to_its_own_stream() {
    let setup = Setup::start(&[]);
    let client = setup.proxy.client().await;
    for port in [setup.member.ports.client, setup.proxy.port] {
        let quiet = || WatchCreateRequest { progress_notify: true, ..watch_of("quiet") };
        let (mut requester, _) = Stream::open(port, None, quiet()).await;
        let (mut bystander, _) = Stream::open(port, None, quiet()).await;

        // On a busy machine, the write can miss the time after a request.
        eventually_async("an extra notification", async || {
            let mut response = requester.ask(RequestUnion::ProgressRequest(WatchProgressRequest {})).await;
            let revision = put(&client, "other", "").await;
            if response.watch_id < 0 {
                let next = tokio::time::timeout(std::time::Duration::from_secs(1), requester.next()).await;
                response = next.unwrap_or(response);
            }
            response.watch_id == 0 && (revision - 1..=revision).contains(&response.header.unwrap().revision)
        })
        .await;

        put(&client, "quiet", "").await;
        assert_eq!(bystander.next().await.events.len(), 1);
    }
}
