//! A node, a system component and an application that have nothing to do with an incident. They repeat no request.
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use cluster::http::Request;

use crate::Result;
use crate::record::now_ms;

/// The port of `kubectl proxy`.
const PROXY_PORT: u16 = 8001;

/// Creates or updates a Lease with a text in it.
pub fn renew(namespace: &str, text: &str) -> Result {
    let path = format!("/apis/coordination.k8s.io/v1/namespaces/{namespace}/leases/drill?fieldManager=drill");
    let lease = serde_json::json!({"apiVersion": "coordination.k8s.io/v1", "kind": "Lease", "metadata": {"name": "drill", "annotations": {"text": text}}});
    send(
        Request::new("PATCH", &path).headers(&[("Content-Type", "application/apply-patch+yaml")]),
        &lease.to_string(),
    )
}

fn send(request: Request, body: &str) -> Result {
    let response = request.send(PROXY_PORT, body.as_bytes())?;
    if response.status < 300 { Ok(()) } else { Err(response.text().into()) }
}

pub fn work() -> Result {
    for namespace in ["kube-node-lease", "kube-system", "bystander"] {
        renew(namespace, &now_ms().to_string())
            .map_err(|error| format!("a write in {namespace} has failed: {error}"))?;
    }
    send(Request::new("GET", "/api/v1/secrets"), "")
}

pub fn work_until(is_done: &AtomicBool) -> Result {
    while !is_done.load(Relaxed) {
        work()?;
        std::thread::sleep(Duration::from_millis(500));
    }
    Ok(())
}
