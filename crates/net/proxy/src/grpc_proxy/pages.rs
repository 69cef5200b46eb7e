//! The HTTP pages for health checks, metrics and profiles, over HTTP/1.1 and HTTP/2.

use std::sync::Arc;
use std::time::Duration;

use grpc::http1::InputEnd;
use grpc::introspect::profile;
use grpc::page::typed_response;
use grpc::response_body::Body;
use grpc::status::{self, Code, Status};
use http::header::{ALLOW, LOCATION};
use http::{HeaderValue, Response, StatusCode};
use proto::etcdserverpb::RangeResponse;
use proto::methods::Method;
use tokio::time::timeout;

use super::upstream::{HEALTH_KEY, health_request};
use super::{Proxy, forward, metrics, watch};

const HEALTH_TIMEOUT: Duration = Duration::from_secs(1);
const METRICS_TIMEOUT: Duration = Duration::from_secs(5);

const TEXT: &str = "text/plain; charset=utf-8";
const METRICS: &str = "text/plain; version=0.0.4; charset=utf-8";

enum Page {
    Health,
    ProxyHealth,
    Metrics,
    ProxyMetrics,
    Profile { name: String, query: String },
    ProfileRedirect,
}

/// Responds to a request for `target`, a path with an optional query.
pub fn serve(
    proxy: Arc<Proxy>,
    method: &http::Method,
    target: &str,
    has_profiles: bool,
    input_end: InputEnd,
) -> impl Future<Output = Response<Body>> + use<> {
    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    let page = match path {
        "/health" => Some(Page::Health),
        "/proxy/health" => Some(Page::ProxyHealth),
        "/metrics" => Some(Page::Metrics),
        "/proxy/metrics" => Some(Page::ProxyMetrics),
        _ if !has_profiles => None,
        "/debug/pprof" => Some(Page::ProfileRedirect),
        _ => path
            .strip_prefix(profile::PREFIX)
            .map(|name| Page::Profile { name: name.into(), query: query.into() }),
    };

    let is_get = method == http::Method::GET;
    async move {
        match page {
            None => typed_response(StatusCode::NOT_FOUND, TEXT, "404 page not found\n"),
            Some(_) if !is_get => {
                let mut response =
                    typed_response(StatusCode::METHOD_NOT_ALLOWED, TEXT, "Method Not Allowed\n");
                response.headers_mut().insert(ALLOW, HeaderValue::from_static("GET"));
                response
            }
            Some(Page::Health) => health(check_read(&proxy).await),
            Some(Page::ProxyHealth) => health(check_read_and_watch(&proxy).await),
            Some(Page::Metrics) => member_metrics(&proxy).await,
            Some(Page::ProxyMetrics) => typed_response(StatusCode::OK, METRICS, metrics::page(&proxy)),
            Some(Page::Profile { name, query }) => {
                // No flag of the proxy has a secret value.
                let args: Vec<_> =
                    std::env::args_os().map(|arg| arg.to_string_lossy().into_owned()).collect();
                profile::page(&name, &query, &args, input_end).await
            }
            Some(Page::ProfileRedirect) => {
                let mut response = typed_response(StatusCode::TEMPORARY_REDIRECT, TEXT, "");
                response.headers_mut().insert(LOCATION, HeaderValue::from_static(profile::PREFIX));
                response
            }
        }
    }
}

/// Returns whether the current member answers a linearizable read in time.
pub async fn member_answers(proxy: &Proxy) -> bool {
    read(proxy).await.is_ok()
}

async fn check_read(proxy: &Proxy) -> Result<(), String> {
    let checked = async {
        let _charge = forward::charge(proxy, 0)?;
        read(proxy).await
    };
    checked.await.map_err(|status| format!("GET ERROR:{status}"))
}

async fn read(proxy: &Proxy) -> Result<(), Status> {
    let request = health_request();
    match proxy.upstream.own_call::<RangeResponse>(Method::KvRange, &request, HEALTH_TIMEOUT).await {
        Err(status) if !is_refusal(&status) => Err(status),
        _ => Ok(()),
    }
}

/// The proxy has no user. Members check permissions after they have confirmed the leader, so a refusal shows health.
fn is_refusal(status: &Status) -> bool {
    status.code == Code::PermissionDenied || status.message == "etcdserver: user name is empty"
}

async fn check_read_and_watch(proxy: &Arc<Proxy>) -> Result<(), String> {
    check_read(proxy).await?;
    let watched = timeout(HEALTH_TIMEOUT, watch::check(proxy, HEALTH_KEY)).await;
    watched.unwrap_or(Err(status::DEADLINE)).map_err(|status| format!("WATCH ERROR:{status}"))
}

fn health(result: Result<(), String>) -> Response<Body> {
    let status = if result.is_ok() { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    let body = serde_json::json!({ "health": result.is_ok().to_string(), "reason": result.err().unwrap_or_default() });
    typed_response(status, "application/json", body.to_string())
}

async fn member_metrics(proxy: &Proxy) -> Response<Body> {
    let fetch = async {
        let _charge = forward::charge(proxy, 0).ok()?;
        let _permit = proxy.scrapes.acquire().await;
        let fetched = proxy.upstream.relay.http_get("/metrics").await;
        fetched
            .inspect_err(|error| logging::debug!("failed to get metrics", "error" = error.to_string()))
            .ok()
    };
    match timeout(METRICS_TIMEOUT, fetch).await {
        Ok(Some(page)) => typed_response(page.status(), METRICS, page.into_body()),
        _ => typed_response(StatusCode::INTERNAL_SERVER_ERROR, TEXT, "Internal server error\n"),
    }
}
