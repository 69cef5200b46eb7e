//! OpenTelemetry traces (`--enable-distributed-tracing`), with the spans of etcd (docs/monitoring.md).
//!
//! [`Tracer::method`] reads the trace context from the metadata of a call, and [`TracedMethod::begin`] creates the span
//! of the call. Handlers add spans for their requests with [`Span::child`]. Sampling is decided before anything is
//! allocated: the [`Span`] of a call that is not sampled is a null pointer, as it is while tracing is off.
mod channel;
mod export;
mod requests;
mod security;
mod watches;

use std::sync::Arc;

use engine::grpc_status::{Code, Status};
use http::HeaderMap;
use logging as log;
use opentelemetry::propagation::{Extractor, TextMapPropagator};
use opentelemetry::trace::{self as otel, Span as _, SpanKind, TraceContextExt, Tracer as _, TracerProvider};
use opentelemetry::{Context, InstrumentationScope, KeyValue};
use opentelemetry_sdk::propagation::TraceContextPropagator;
use opentelemetry_sdk::trace::{self as sdk, SdkTracer};
use parking_lot::Mutex;
use settings::Tracing;
use tokio::sync::Semaphore;

pub use requests::{StreamedRange, Traced};
pub use watches::WatchSpans;

/// Names of the instrumentation scopes in etcd, by which queries and dashboards select its spans.
const CALL_SCOPE: &str = "go.opentelemetry.io/contrib/instrumentation/google.golang.org/grpc/otelgrpc";
const CALL_SCOPE_VERSION: &str = "0.68.0";
const REQUEST_SCOPE: &str = "go.etcd.io/etcd";

/// Keys and error texts in spans are cut to this length. A longer `tracestate` is ignored.
const TEXT_BYTES_MAX: usize = 1024;
/// Maximum number of watchers with an open span.
const WATCH_SPANS_MAX: usize = 16_384;
/// The unit of the sampling rate.
const MILLION: u32 = 1_000_000;

/// Creates and exports the spans of a member.
pub struct Tracer {
    calls: SdkTracer,
    requests: SdkTracer,
    /// Sampled traces per million of those that begin at this member.
    sampling_rate: u32,
    watch_spans: Arc<Semaphore>,
    provider: sdk::SdkTracerProvider,
}

impl Tracer {
    /// Starts the exporter, without waiting for the collector. Returns `None` if tracing is off. As in etcd, settings
    /// with which no span can be exported do not prevent the start of the member.
    pub fn start(config: &Tracing) -> Option<Arc<Tracer>> {
        if !config.enabled {
            return None;
        }
        let provider = export::start(config)
            .inspect_err(|error| {
                log::error!(
                    "distributed tracing is off; check --distributed-tracing-address and the OTEL_ variables",
                    "address" = &config.address,
                    "error" = error.to_string()
                );
            })
            .ok()?;

        log::debug!(
            "distributed tracing enabled",
            "address" = &config.address,
            "service-name" = &config.service_name,
            "service-instance-id" = &config.instance_id,
            "sampling-rate" = config.sampling_rate
        );
        log::info!("distributed tracing setup enabled");

        let calls = InstrumentationScope::builder(CALL_SCOPE).with_version(CALL_SCOPE_VERSION).build();
        Some(Arc::new(Tracer {
            calls: provider.tracer_with_scope(calls),
            requests: provider.tracer(REQUEST_SCOPE),
            sampling_rate: config.sampling_rate.clamp(0, MILLION.into()) as u32,
            watch_spans: Arc::new(Semaphore::new(WATCH_SPANS_MAX)),
            provider,
        }))
    }

    /// Returns how calls of `path` with this metadata are traced, or `None` if they are never sampled.
    pub fn method(self: &Arc<Tracer>, path: &'static str, fields: &HeaderMap) -> Option<Box<TracedMethod>> {
        let parent = fields.contains_key("traceparent").then(|| {
            let context =
                TraceContextPropagator::new().extract_with_context(&Context::new(), &Metadata(fields));
            context.span().span_context().clone()
        });
        let parent = parent.filter(otel::SpanContext::is_valid);
        let may_be_sampled = parent.as_ref().map_or(self.sampling_rate > 0, otel::SpanContext::is_sampled);
        let name = path.trim_start_matches('/');
        may_be_sampled.then(|| Box::new(TracedMethod { tracer: self.clone(), name, parent }))
    }

    /// Begins the span of a request that the member makes itself.
    pub fn root(self: &Arc<Tracer>, request: &dyn Traced) -> Span {
        match self.samples_new_trace() {
            true => self.request_span(request.name(), request.attributes(), &Context::new()),
            false => Span::NONE,
        }
    }

    /// Exports the spans that have ended, within a short time. Later spans are dropped.
    pub fn close(&self) {
        export::close(&self.provider);
    }

    fn samples_new_trace(&self) -> bool {
        rand::random_ratio(self.sampling_rate, MILLION)
    }

    fn request_span(self: &Arc<Tracer>, name: &'static str, with: Vec<KeyValue>, parent: &Context) -> Span {
        let span = self.requests.span_builder(name).with_attributes(with);
        Span::sampled(self, span.start_with_context(&self.requests, parent), Scope::Request)
    }
}

/// The metadata of a call, as the source of its trace context.
struct Metadata<'a>(&'a HeaderMap);

impl Extractor for Metadata<'_> {
    fn get(&self, key: &str) -> Option<&str> {
        self.0.get(key).filter(|value| value.len() <= TEXT_BYTES_MAX)?.to_str().ok()
    }

    fn keys(&self) -> Vec<&str> {
        self.0.keys().map(|key| key.as_str()).collect()
    }
}

/// A method with the trace context of its calls.
pub struct TracedMethod {
    tracer: Arc<Tracer>,
    /// Such as `etcdserverpb.KV/Put`.
    name: &'static str,
    /// The sampled span of the client.
    parent: Option<otel::SpanContext>,
}

impl TracedMethod {
    /// Begins the span of a call that has arrived at the address `local`, if the call is sampled.
    pub fn begin(&self, local: &str) -> Option<Span> {
        let parent = match &self.parent {
            Some(parent) => Context::new().with_remote_span_context(parent.clone()),
            None => self.tracer.samples_new_trace().then(Context::new)?,
        };

        let address = local.parse::<std::net::SocketAddr>().ok();
        let host =
            address.map_or_else(|| local.to_owned(), |address| address.ip().to_canonical().to_string());
        let mut attributes = vec![
            KeyValue::new("rpc.method", self.name),
            KeyValue::new("rpc.system.name", "grpc"),
            KeyValue::new("server.address", host),
        ];
        attributes.extend(address.map(|address| KeyValue::new("server.port", i64::from(address.port()))));

        let calls = &self.tracer.calls;
        let span = calls.span_builder(self.name).with_kind(SpanKind::Server).with_attributes(attributes);
        Some(Span::sampled(&self.tracer, span.start_with_context(calls, &parent), Scope::Call))
    }
}

/// The span of a call or of a request, if it is sampled. It ends when its last clone is dropped.
#[derive(Clone)]
pub struct Span(Option<Arc<SampledSpan>>);

struct SampledSpan {
    tracer: Arc<Tracer>,
    span: Mutex<sdk::Span>,
    scope: Scope,
}

/// What a span covers.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Scope {
    Call,
    Request,
}

impl Span {
    /// The span of everything that is not sampled.
    pub const NONE: Span = Span(None);

    fn sampled(tracer: &Arc<Tracer>, span: sdk::Span, scope: Scope) -> Span {
        Span(Some(Arc::new(SampledSpan { tracer: tracer.clone(), span: Mutex::new(span), scope })))
    }

    /// Begins the span of a request within this span.
    #[inline]
    pub fn child(&self, request: &dyn Traced) -> Span {
        self.0.as_ref().map_or(Span::NONE, |parent| parent.child(request.name(), request.attributes()))
    }

    /// Ends the span of a call with its result. Does nothing if the span has already ended.
    pub fn end_call(&self, error: Option<&Status>) {
        if let Some(sampled) = &self.0 {
            sampled.end_call(error);
        }
    }
}

impl engine::Span for Span {
    #[inline]
    fn add_event(&self, name: &'static str) {
        if let Some(sampled) = &self.0 {
            sampled.span.lock().add_event(name, Vec::new());
        }
    }

    fn add_exception(&self, status: &Status) {
        if let Some(sampled) = &self.0 {
            let attributes = vec![
                KeyValue::new("exception.type", status.code.name()),
                KeyValue::new("exception.message", text(status.message.as_bytes())),
            ];
            sampled.span.lock().add_event("exception", attributes);
        }
    }
}

impl SampledSpan {
    fn child(&self, name: &'static str, attributes: Vec<KeyValue>) -> Span {
        let parent = self.span.lock().span_context().clone();
        self.tracer.request_span(name, attributes, &Context::new().with_remote_span_context(parent))
    }

    fn end_call(&self, error: Option<&Status>) {
        use Code::{DataLoss, DeadlineExceeded, Internal, Unavailable, Unimplemented, Unknown};
        let mut span = self.span.lock();
        // The other codes are errors of the client.
        if let Some(Status {
            code: Unknown | DeadlineExceeded | Unimplemented | Internal | Unavailable | DataLoss,
            message,
            ..
        }) = error
        {
            span.set_status(otel::Status::error(text(message.as_bytes())));
        }
        let code = error.map_or(Code::Ok, |status| status.code);
        span.set_attribute(KeyValue::new("rpc.response.status_code", code.canonical_name()));
        span.end();
    }
}

impl Drop for SampledSpan {
    fn drop(&mut self) {
        // A call that is dropped before its end was canceled by the client.
        if self.scope == Scope::Call {
            self.end_call(Some(&engine::grpc_status::CANCELED));
        }
    }
}

/// Returns the beginning of a key or an error as valid UTF-8, which OTLP requires.
fn text(bytes: &[u8]) -> String {
    let mut text = String::from_utf8_lossy(&bytes[..bytes.len().min(TEXT_BYTES_MAX)]).into_owned();
    while text.len() > TEXT_BYTES_MAX {
        text.pop();
    }
    text
}
