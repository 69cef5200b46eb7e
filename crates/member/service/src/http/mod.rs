//! HTTP endpoints that are not gRPC, and the services of the listeners.

mod access;
mod gateway;
mod health;
mod host;
mod metrics;
mod peer;
mod peer_requests;
mod url;

use std::sync::Arc;
use std::time::Instant;

use grpc::http1::{Http1Connection, InputEnd, ResponseFuture};
use grpc::introspect::profile;
use grpc::listener::Client;
use grpc::page::{method_not_allowed, not_found, text_response, typed_response};
use grpc::request_body::RequestBody;
use grpc::response_body::{Body, StreamResponse, StreamResponseFuture};
use grpc::security::Security;
use grpc::server::{Service, StreamHandler};
use http::{Method, Request, Response, StatusCode, header};

use crate::member::Member;
use crate::rpc;
use crate::traffic::Caller;

/// The pages that `etcdctl top` shows by name.
const PAGES: [&str; 6] = ["/metrics", "/health", "/livez", "/readyz", "/version", "/debug/"];

/// A request that is not gRPC, over either version of HTTP.
struct HttpCall {
    request: Request<RequestBody>,
    client: Client,
    /// Set for HTTP/1.1, whose connection can change to another protocol.
    upgrade: Option<Arc<Http1Connection>>,
    input_end: InputEnd,
}

/// Returns the services of all listeners.
pub fn services(member: &Arc<Member>) -> engine::Services {
    engine::Services {
        peer: peer::service(member.clone()),
        metrics: metrics_service(member.clone()),
        client: client_service(member.clone()),
        grpc: grpc_service(member.clone()),
        http: http_service(member.clone()),
    }
}

/// Returns the service of a client listener: gRPC, and all other endpoints. Over TLS those are also served with HTTP/2,
/// because clients negotiate it for them, too.
fn client_service(member: Arc<Member>) -> Service {
    let service = http_service(member.clone());
    let pages = service.http2.clone();
    let http2: StreamHandler = Arc::new(move |head, body, client| {
        let is_grpc = || {
            let content_type = head.fields.get(header::CONTENT_TYPE);
            content_type.is_some_and(|content_type| grpc::frame::is_grpc(content_type.as_bytes()))
        };
        match &pages {
            Some(pages) if client.is_encrypted && !is_grpc() => pages(head, body, client),
            _ => rpc::serve(&member, head, body, client),
        }
    });
    Service { http2: Some(http2), http2_requires_tls: false, ..service }
}

/// Returns the service of a client listener if there are separate listeners for HTTP: only gRPC.
fn grpc_service(member: Arc<Member>) -> Service {
    Service {
        http1: Arc::new(|request, connection| {
            drop(connection.request(request));
            Box::pin(async { not_found() })
        }),
        http2: Some(Arc::new(move |head, body, client| rpc::serve(&member, head, body, client))),
        http2_requires_tls: false,
        security: Security::Plain,
    }
}

/// Returns the service of a `--listen-client-http-urls` listener: everything except gRPC.
fn http_service(member: Arc<Member>) -> Service {
    service(move |call| Box::pin(handle_client(member.clone(), call)))
}

/// Returns the service of a listener for health checks and metrics.
fn metrics_service(member: Arc<Member>) -> Service {
    service(move |call| {
        let member = member.clone();
        let request = call.request.map(drop);
        Box::pin(async move {
            let page = async { health_or_metrics(&member, &request).await.unwrap_or_else(not_found) };
            counted(&member, &call.client, request.uri().path(), page).await
        })
    })
}

/// Serves HTTP/1.1, and HTTP/2 over TLS, where clients negotiate it.
fn service(handle: impl Fn(HttpCall) -> ResponseFuture + Clone + Send + Sync + 'static) -> Service {
    let handle_http2 = handle.clone();
    let http1 = move |request, connection: &Arc<Http1Connection>| {
        handle(HttpCall {
            request: connection.request(request),
            client: connection.client.clone(),
            upgrade: Some(connection.clone()),
            input_end: connection.input_end(),
        })
    };
    let http2 = move |head: Arc<http2::Head>, body, client: &Client| -> StreamResponseFuture {
        let call = HttpCall {
            request: request_of(&head, body),
            client: client.clone(),
            upgrade: None,
            input_end: InputEnd::NEVER,
        };
        let response = handle_http2(call);
        let wants_body = head.method != Method::HEAD;
        Box::pin(async move {
            StreamResponse::Http(Box::new(
                response.await.map(|body| if wants_body { body } else { Body::Empty }),
            ))
        })
    };
    Service {
        http1: Arc::new(http1),
        http2: Some(Arc::new(http2)),
        http2_requires_tls: true,
        security: Security::Plain,
    }
}

/// Converts an HTTP/2 stream to a request.
fn request_of(head: &http2::Head, body: RequestBody) -> Request<RequestBody> {
    let mut request = Request::new(body);
    *request.method_mut() = head.method.clone();
    *request.version_mut() = http::Version::HTTP_2;
    // An invalid URI becomes `/`, for which no endpoint exists.
    *request.uri_mut() = http::Uri::try_from(head.path.as_ref()).unwrap_or_default();
    *request.headers_mut() = head.fields.clone();
    request
}

/// Handles a request of a client: checks who may send it, and adds CORS headers to its response.
async fn handle_client(member: Arc<Member>, call: HttpCall) -> Response<Body> {
    let headers = call.request.headers();
    let path = url::path(call.request.uri());
    if let Some(refusal) = access::refusal(&member, headers, &path, &call.client) {
        return refusal;
    }

    let origin = access::allowed_origin(&member, headers);
    let mut response = match *call.request.method() {
        Method::OPTIONS => Response::new(Body::Empty),
        _ => route(&member, &path, call).await,
    };
    if let Some(origin) = origin {
        access::add_cors_headers(response.headers_mut(), origin);
    }
    response
}

async fn route(member: &Arc<Member>, path: &str, call: HttpCall) -> Response<Body> {
    let HttpCall { request, client, upgrade, input_end } = call;
    let has_gateway = member.config().enable_grpc_gateway;
    let lacks_slash = (has_gateway && path == "/v3") || (has_pprof(member) && path == "/debug/pprof");
    if let Some(redirect) = url::redirect(request.uri(), lacks_slash) {
        return redirect;
    }

    if has_gateway && path.starts_with(gateway::PREFIX) {
        return gateway::serve(member, path, request, &client, upgrade, input_end).await;
    }
    counted(member, &client, path, page(member, path, request.map(drop), input_end)).await
}

fn has_pprof(member: &Member) -> bool {
    member.config().enable_pprof || member.config().log.level == logging::Level::Debug
}

/// Counts a request for a page as load of its client.
async fn counted(
    member: &Member,
    client: &Client,
    path: &str,
    page: impl Future<Output = Response<Body>>,
) -> Response<Body> {
    let start = Instant::now();
    let response = page.await;

    let name = PAGES.into_iter().find(|page| path.starts_with(page)).unwrap_or("other pages");
    let bytes = hyper::body::Body::size_hint(response.body()).lower();
    Caller::new(&member.traffic, client, name).count_page(
        bytes,
        !response.status().is_success(),
        start.elapsed(),
    );
    response
}

async fn page(member: &Arc<Member>, path: &str, request: Request<()>, input_end: InputEnd) -> Response<Body> {
    if has_pprof(member)
        && let Some(name) = path.strip_prefix(profile::PREFIX)
    {
        let query = request.uri().query().unwrap_or("");
        return tokio::select! {
            biased;
            page = profile::page(name, query, &member.host().command_line, input_end) => page,
            () = member.wait_stopping() => profile::failure("the member is stopping"),
        };
    }
    match request.uri().path() {
        "/version" => version(member, request.method()),
        "/debug/vars" if request.method() != Method::GET => method_not_allowed("GET"),
        "/debug/vars" => metrics::vars(member),
        _ => health_or_metrics(member, &request).await.unwrap_or_else(not_found),
    }
}

async fn health_or_metrics(member: &Arc<Member>, request: &Request<()>) -> Option<Response<Body>> {
    let path = request.uri().path();
    if path == "/metrics" {
        return Some(metrics::page(member, request.headers()).await);
    }
    health::handle(member, request.method(), path, request.uri().query().unwrap_or("")).await
}

/// Handles `/version`, on client and peer listeners.
pub fn version(member: &Member, method: &Method) -> Response<Body> {
    if method != Method::GET {
        return method_not_allowed("GET");
    }

    let cluster = member.store().members().cluster_version;
    let storage = member.store().storage_version();
    let body = format!(
        "{{\"etcdserver\":\"{}\",\"etcdcluster\":\"{}\",\"storage\":\"{}\"}}",
        member.version(),
        cluster.map_or_else(|| "not_decided".to_owned(), |v| v.to_string()),
        storage.map_or_else(|| "unknown".to_owned(), |v| v.to_string()),
    );
    let mut response = typed_response(StatusCode::OK, "application/json", body);

    let emulation = member.store().emulation();
    let release = emulation.latest().map(|release| release.to_string()).unwrap_or_default();
    for (name, text) in
        [(golang::Release::HEADER, release), (store::Emulation::HEADER, emulation.to_string())]
    {
        if !text.is_empty()
            && let Ok(value) = text.try_into()
        {
            response.headers_mut().insert(name, value);
        }
    }
    response
}
