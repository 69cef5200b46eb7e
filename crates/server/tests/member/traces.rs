//! OpenTelemetry traces, as a collector on loopback receives them.

use std::path::Path;
use std::sync::Arc;

use cluster::process;
use futures_util::{Stream, stream};
use opentelemetry_proto::tonic::collector::trace::v1::trace_service_server::{
    TraceService, TraceServiceServer,
};
use opentelemetry_proto::tonic::collector::trace::v1::{
    ExportTraceServiceRequest, ExportTraceServiceResponse,
};
use opentelemetry_proto::tonic::common::v1::{KeyValue, any_value::Value};
use opentelemetry_proto::tonic::trace::v1::Span;
use parking_lot::Mutex;
use proto::etcdserverpb::{self as pb, request_op::Request as Op, watch_request::RequestUnion};
use tonic::transport::server::TcpIncoming;
use tonic::transport::{Channel, Endpoint};
use tonic::{Request, Response, Status, Streaming};

use harness::server::{Invocation, eventually_async, location_flags};
use harness::{Member, Ports, balsa, free_port, run, servers_3_7};

const SAMPLED: &str = "00-11111111111111111111111111111111-2222222222222222-01";
const NOT_SAMPLED: &str = "00-11111111111111111111111111111111-2222222222222222-00";
const EVERY_CALL: &str = "--distributed-tracing-sampling-rate=1000000";
const EXPORT_AT_ONCE: (&str, &str) = ("OTEL_BSP_SCHEDULE_DELAY", "10");
const EXPORT_AT_THE_STOP: (&str, &str) = ("OTEL_BSP_SCHEDULE_DELAY", "600000");

#[derive(Clone, Default)]
struct Collector(Arc<Mutex<Vec<Request<ExportTraceServiceRequest>>>>);

#[tonic::async_trait]
impl TraceService for Collector {
    async fn export(
        &self,
        request: Request<ExportTraceServiceRequest>,
    ) -> Result<Response<ExportTraceServiceResponse>, Status> {
        self.0.lock().push(request);
        Ok(Response::new(ExportTraceServiceResponse::default()))
    }
}

impl Collector {
    fn start(port: u16) -> Collector {
        let collector = Collector::default();
        let incoming = TcpIncoming::bind(([127, 0, 0, 1], port).into()).expect("a port");
        let service = TraceServiceServer::new(collector.clone());
        tokio::spawn(tonic::transport::Server::builder().serve_with_incoming(service, incoming));
        collector
    }

    /// Returns all spans with their scopes, in the order of their start.
    fn spans(&self) -> Vec<(String, Span)> {
        let mut spans = Vec::new();
        for resource in self.0.lock().iter().flat_map(|request| &request.get_ref().resource_spans) {
            for scoped in &resource.scope_spans {
                let scope = scoped.scope.clone().expect("a scope");
                let scope = format!("{}@{}", scope.name, scope.version);
                spans.extend(scoped.spans.iter().map(|span| (scope.clone(), span.clone())));
            }
        }
        spans.sort_by_key(|(_, span)| span.start_time_unix_nano);
        spans
    }

    /// Returns the spans of the requests in a call, or without a call.
    fn children(&self, parent: &[u8]) -> Vec<String> {
        let spans = self.spans().into_iter();
        let children = spans.filter(|(_, span)| span.kind == INTERNAL && span.parent_span_id == parent);
        let describe = |(scope, span): (String, Span)| {
            assert_eq!(scope, "go.etcd.io/etcd@");
            format!("{} {}{}", span.name, pairs(&span.attributes), events(&span))
        };
        children.map(describe).collect()
    }

    fn calls(&self) -> Vec<Span> {
        let calls = self.spans().into_iter().filter(|(_, span)| span.kind == SERVER);
        let scope = "go.opentelemetry.io/contrib/instrumentation/google.golang.org/grpc/otelgrpc@0.68.0";
        calls.inspect(|(actual, _)| assert_eq!(actual, scope)).map(|(_, span)| span).collect()
    }
}

/// Kinds of spans.
const INTERNAL: i32 = 1;
const SERVER: i32 = 2;

/// Returns attributes in the order of their names. Only strings are in quotes.
fn pairs(attributes: &[KeyValue]) -> String {
    let pair = |pair: &KeyValue| match pair.value.clone().and_then(|value| value.value) {
        Some(Value::StringValue(text)) => format!("{}='{text}'", pair.key),
        Some(Value::IntValue(number)) => format!("{}={number}", pair.key),
        Some(Value::BoolValue(is_true)) => format!("{}={is_true}", pair.key),
        other => panic!("{other:?}"),
    };
    let mut pairs: Vec<String> = attributes.iter().map(pair).collect();
    pairs.sort();
    pairs.join(" ")
}

fn events(span: &Span) -> String {
    let event = |name: &str| match name {
        "Send raft proposal" => " >".to_owned(),
        "Receive raft result" => " <".to_owned(),
        other => format!(" [{other}]"),
    };
    span.events.iter().map(|each| event(&each.name)).collect()
}

/// A member that exports its spans to a port on loopback.
struct Traced {
    member: Member,
    channel: Channel,
    _dir: tempfile::TempDir,
}

impl Traced {
    async fn start(binary: &Path, collector: u16, flags: &[&str], env: &[(&str, &str)]) -> Traced {
        let dir = tempfile::tempdir().expect("a directory");
        let (data_dir, ports) = (dir.path().join("data"), Ports::free());
        let mut command = process::command(binary);
        command
            .args(Invocation::flags(&location_flags(&data_dir, ports)).args)
            .args([
                "--enable-distributed-tracing",
                &format!("--distributed-tracing-address=127.0.0.1:{collector}"),
            ])
            .args(flags)
            .envs(env.iter().copied());
        let mut member = Member::run(&mut command, &data_dir, ports);
        member.wait_healthy();
        let endpoint = Endpoint::from_shared(format!("http://{}", ports.endpoint())).expect("a URL");
        Traced { member, channel: endpoint.connect().await.expect("a connection"), _dir: dir }
    }

    /// Starts a call of a method in the package `etcdserverpb`. The content of its responses is not decoded.
    async fn open<Q: prost::Message + 'static>(
        &self,
        method: &str,
        traceparent: Option<&str>,
        requests: impl Stream<Item = Q> + Send + 'static,
    ) -> Result<Streaming<()>, Status> {
        let mut request = Request::new(requests);
        if let Some(traceparent) = traceparent {
            request.metadata_mut().insert("traceparent", traceparent.parse().expect("ASCII"));
            request.metadata_mut().insert("tracestate", "a=1,b=2".parse().expect("ASCII"));
        }
        let mut client = tonic::client::Grpc::new(self.channel.clone());
        client.ready().await.expect("a connection");
        let path = format!("/etcdserverpb.{method}").parse().expect("a path");
        Ok(client.streaming(request, path, tonic_prost::ProstCodec::default()).await?.into_inner())
    }

    /// Makes a sampled call, and waits for its end, whether it fails or not.
    async fn call(&self, method: &str, request: impl prost::Message + 'static) {
        if let Ok(mut responses) = self.open(method, Some(SAMPLED), stream::iter([request])).await {
            while let Ok(Some(())) = responses.message().await {}
        }
    }

    async fn put(&self, key: &[u8], traceparent: Option<&str>) {
        let put = pb::PutRequest { key: key.to_vec().into(), ..Default::default() };
        let mut responses = self.open("KV/Put", traceparent, stream::iter([put])).await.expect("a put");
        while responses.message().await.expect("a put").is_some() {}
    }

    fn log(&self) -> String {
        std::fs::read_to_string(&self.member.log).expect("a log")
    }
}

/// Sends each kind of request that has a span of its own, and some that fail.
async fn send_requests(to: &Traced) {
    to.call("Lease/LeaseGrant", pb::LeaseGrantRequest { id: 7, ttl: 600 }).await;
    let put = pb::PutRequest { key: "k".into(), value: "secret".into(), lease: 7, ..Default::default() };
    to.call("KV/Put", put.clone()).await;
    to.call("KV/Put", pb::PutRequest { lease: 8, ..put.clone() }).await;
    to.call("KV/Put", pb::PutRequest { value: vec![0; 2000].into(), ..put.clone() }).await;
    to.call("KV/Put", pb::PutRequest::default()).await;
    let range = pb::RangeRequest { key: "a".into(), range_end: "z".into(), ..Default::default() };
    to.call("KV/Range", pb::RangeRequest { revision: 2, limit: 5, keys_only: true, ..range.clone() }).await;
    to.call("KV/RangeStream", range.clone()).await;
    to.call("KV/RangeStream", pb::RangeRequest { min_mod_revision: 1, ..range.clone() }).await;
    let operations = |all: Vec<Op>| all.into_iter().map(|op| pb::RequestOp { request: Some(op) }).collect();
    let compare = vec![pb::Compare { key: "c".into(), ..Default::default() }];
    let success = operations(vec![Op::RequestRange(range.clone()), Op::RequestPut(put)]);
    to.call("KV/Txn", pb::TxnRequest { compare, success, failure: Vec::new() }).await;
    let failure = operations(vec![Op::RequestRange(range)]);
    to.call("KV/Txn", pb::TxnRequest { failure, ..Default::default() }).await;
    let delete = pb::DeleteRangeRequest { key: "x".into(), range_end: "y".into(), prev_kv: false };
    to.call("KV/DeleteRange", delete).await;
    to.call("KV/Compact", pb::CompactionRequest { revision: 2, physical: true }).await;
    to.call("Lease/LeaseKeepAlive", pb::LeaseKeepAliveRequest { id: 7 }).await;
    to.call("Lease/LeaseRevoke", pb::LeaseRevokeRequest { id: 7 }).await;
    to.call("Auth/RoleAdd", pb::AuthRoleAddRequest { name: "r".into() }).await;
    to.call("Cluster/MemberList", pb::MemberListRequest::default()).await;
    to.call("KV/Unknown", ()).await;
}

/// Calls with their status and events, and below each the spans of its requests. `>` is the event "Send raft proposal",
/// and `<` is "Receive raft result".
const SPANS: &str = "\
etcdserverpb.Lease/LeaseGrant OK
  lease_grant id=7 ttl=600 > <
etcdserverpb.KV/Put OK
  put key='k' > <
etcdserverpb.KV/Put NOT_FOUND
  put key='k' > <
etcdserverpb.KV/Put INVALID_ARGUMENT
  put key='k' [exception]
etcdserverpb.KV/Put INVALID_ARGUMENT
etcdserverpb.KV/Range OK
  range count_only=false keys_only=true limit=5 range_begin='a' range_end='z' rev=2
etcdserverpb.KV/RangeStream OK
  range_streaming count_only=false limit=0 range_begin='a' range_end='z' rev=0
etcdserverpb.KV/RangeStream UNIMPLEMENTED error: RangeStream does not support revision filters
etcdserverpb.KV/Txn OK
  txn compare_first_key='c' compare_len=1 failure_len=0 read_only=false success_first_key='a' success_first_lease=7 success_first_type='range' success_len=2 > <
etcdserverpb.KV/Txn OK
  txn compare_first_key='' compare_len=0 failure_len=1 read_only=true success_first_key='' success_first_lease=-1 success_first_type='' success_len=0
etcdserverpb.KV/DeleteRange OK
  delete_range range_begin='x' range_end='y' > <
etcdserverpb.KV/Compact OK
  compact is_physical=true rev=2 > <
etcdserverpb.Lease/LeaseKeepAlive OK
  lease_renew id=7
etcdserverpb.Lease/LeaseRevoke OK
  lease_revoke id=7 > <
etcdserverpb.Auth/RoleAdd OK > <
etcdserverpb.Cluster/MemberList OK
";

#[tokio::test(flavor = "multi_thread")]
async fn calls_continue_the_trace_of_their_client_and_are_exported_at_the_stop() {
    for binary in servers_3_7() {
        let port = free_port();
        let collector = Collector::start(port);
        let flags = ["--distributed-tracing-instance-id=m1", "--max-request-bytes=1000"];
        let env = [
            EXPORT_AT_THE_STOP,
            ("OTEL_RESOURCE_ATTRIBUTES", "zone=a,service.name=other"),
            ("OTEL_EXPORTER_OTLP_HEADERS", "tenant=blue"),
        ];
        let traced = Traced::start(&binary, port, &flags, &env).await;
        for traceparent in [None, Some(NOT_SAMPLED), Some("invalid")] {
            traced.put(b"unsampled", traceparent).await;
        }
        send_requests(&traced).await;
        let (client_port, log) = (traced.member.ports.client, traced.log());
        traced.member.stop();
        assert!(log.contains(r#""msg":"distributed tracing setup enabled""#), "{log}");

        let mut actual = String::new();
        for call in collector.calls() {
            assert_eq!(call.parent_span_id, [0x22; 8]);
            let attributes = pairs(&call.attributes);
            let before = format!("rpc.method='{}' rpc.response.status_code='", call.name);
            let after =
                format!("' rpc.system.name='grpc' server.address='127.0.0.1' server.port={client_port}");
            let code = attributes.strip_prefix(&before).and_then(|rest| rest.strip_suffix(&after));
            let error = call.status.iter().find(|status| status.code != 0);
            let error = error.map(|status| format!(" error: {}", status.message)).unwrap_or_default();
            actual += &format!("{} {}{error}{}\n", call.name, code.unwrap_or(&attributes), events(&call));
            actual.extend(collector.children(&call.span_id).iter().map(|child| format!("  {child}\n")));
        }
        assert_eq!(actual, SPANS, "{binary:?}\n{actual}");
        let spans = collector.spans();
        assert_eq!(spans.len(), SPANS.lines().count());
        assert!(spans.iter().all(|(_, span)| span.trace_id == [0x11; 16] && span.trace_state == "a=1,b=2"));
        let export = collector.0.lock().pop().expect("a request");
        assert_eq!(export.metadata().get("tenant").expect("the header"), "blue");
        let resource = export.get_ref().resource_spans[0].resource.as_ref().expect("a resource");
        assert_eq!(pairs(&resource.attributes), "service.instance.id='m1' service.name='etcd' zone='a'");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn span_of_a_watcher_ends_with_the_watcher_or_its_stream() {
    for binary in servers_3_7() {
        let port = free_port();
        let collector = Collector::start(port);
        let traced = Traced::start(&binary, port, &[], &[EXPORT_AT_ONCE]).await;
        let create = |key: &'static str, range_end: &'static str| {
            let (key, range_end) = (key.into(), range_end.into());
            let create = pb::WatchCreateRequest { key, range_end, prev_kv: true, ..Default::default() };
            RequestUnion::CreateRequest(create)
        };
        let cancel = RequestUnion::CancelRequest(pb::WatchCancelRequest { watch_id: 1 });
        // The first watcher is refused.
        let requests = [create("z", "a"), create("a", "\0"), create("b", "c"), cancel];
        let requests =
            stream::iter(requests.map(|request| pb::WatchRequest { request_union: Some(request) }));
        let responses = traced.open("Watch/Watch", Some(SAMPLED), requests).await.expect("a stream");
        eventually_async("the first span", async || collector.spans().len() == 1).await;
        let call = collector.spans()[0].1.parent_span_id.clone();
        let span = |key, end| {
            format!(
                "watch fragment=false key='{key}' prev_kv=true progress_notify=false range_end='{end}' start_rev=0"
            )
        };
        assert_eq!(collector.children(&call), [span("b", "c")], "{binary:?}");
        drop(responses);
        eventually_async("the other spans", async || collector.spans().len() == 3).await;
        assert_eq!(collector.children(&call), [span("a", ""), span("b", "c")], "{binary:?}");
        let attributes = pairs(&collector.calls()[0].attributes);
        assert!(attributes.contains("Watch/Watch' rpc.response.status_code='CANCELLED'"), "{attributes}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn sampling_rate_applies_to_calls_without_a_trace_context() {
    for binary in servers_3_7() {
        let port = free_port();
        let collector = Collector::start(port);
        let traced = Traced::start(&binary, port, &[EVERY_CALL], &[EXPORT_AT_THE_STOP]).await;
        // Equal headers share their cached head, but must not share a trace.
        for traceparent in [None, None, None, Some(NOT_SAMPLED), Some("invalid")] {
            traced.put(b"k", traceparent).await;
        }
        traced.member.stop();
        let calls = collector.calls();
        assert!(calls.iter().all(|call| call.parent_span_id.is_empty()));
        let traces: std::collections::BTreeSet<_> = calls.iter().map(|call| &call.trace_id).collect();
        assert_eq!((calls.len(), traces.len()), (4, 4), "{binary:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "external: curl"]
async fn gateway_passes_the_trace_context_only_as_metadata() {
    for binary in servers_3_7() {
        let port = free_port();
        let collector = Collector::start(port);
        let traced = Traced::start(&binary, port, &[], &[EXPORT_AT_THE_STOP]).await;
        let url = format!("http://{}/v3/kv/put", traced.member.ports.endpoint());
        for (name, key) in [("traceparent", "YQ=="), ("Grpc-Metadata-traceparent", "Yg==")] {
            let (header, body) = (format!("{name}: {SAMPLED}"), format!(r#"{{"key":"{key}"}}"#));
            assert_eq!(run(Path::new("curl"), &["-sf", "-H", &header, "-d", &body, &url], "").code, Some(0));
        }
        traced.member.stop();
        let [call] = &collector.calls()[..] else { panic!("{binary:?}: {:?}", collector.spans()) };
        assert_eq!(call.parent_span_id, [0x22; 8]);
        assert_eq!(collector.children(&call.span_id), ["put key='b' > <"]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn collector_may_start_late_and_gets_long_and_binary_keys_as_short_text() {
    let port = free_port();
    let traced = Traced::start(&balsa(), port, &[], &[EXPORT_AT_ONCE]).await;
    traced.put(b"lost", Some(SAMPLED)).await;
    eventually_async("a warning", async || traced.log().contains("failed to export traces")).await;
    let collector = Collector::start(port);
    traced.put(&[&b"\xff"[..], &[b'k'; 100_000]].concat(), Some(SAMPLED)).await;
    let expected = format!("key='\u{fffd}{}'", "k".repeat(1021));
    let is_exported = async || collector.spans().iter().any(|(_, span)| pairs(&span.attributes) == expected);
    eventually_async("the span", is_exported).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn stalled_collector_holds_up_neither_calls_nor_the_stop() {
    let stalled = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let port = stalled.local_addr().expect("an address").port();
    // An export lasts longer than the test may, and the queue overflows.
    let env = [EXPORT_AT_ONCE, ("OTEL_EXPORTER_OTLP_TIMEOUT", "600000"), ("OTEL_BSP_MAX_QUEUE_SIZE", "8")];
    let traced = Traced::start(&balsa(), port, &[EVERY_CALL], &env).await;
    let calls = async {
        traced.put(b"k", None).await;
        let connection = stalled.accept().await.expect("the exporter");
        for _ in 0..20 {
            traced.put(b"k", None).await;
        }
        connection
    };
    let _connection = tokio::time::timeout(cluster::WAIT_MAX, calls).await.expect("responses");
    assert_eq!(traced.member.stop(), None);
}

#[tokio::test(flavor = "multi_thread")]
async fn member_with_an_invalid_address_reports_it_and_serves() {
    let traced = Traced::start(&balsa(), 0, &["--distributed-tracing-address=no address"], &[]).await;
    traced.put(b"k", Some(SAMPLED)).await;
    eventually_async("the error", async || traced.log().contains("distributed tracing is off")).await;
}
