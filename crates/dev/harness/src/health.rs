//! Reads `/health?detailed=true`.

use cluster::http::Request;
use serde_json::Value;

use super::cluster::Cluster;

/// Returns the head and the body of a response.
pub fn get(port: u16, path: &str) -> (String, String) {
    let response = Request::new("GET", path).send(port, b"").expect("a response");
    (response.head.clone(), response.text())
}

/// Returns the detailed page, and checks that its status code and text agree with its field `health`.
pub fn details_at(port: u16, parameters: &str) -> Value {
    let (head, body) = get(port, &format!("/health?detailed=true{parameters}"));
    let page: Value = serde_json::from_str(&body).expect("JSON");
    let is_healthy = page["health"] == "true";
    assert!(head.starts_with(if is_healthy { "HTTP/1.1 200 " } else { "HTTP/1.1 503 " }), "{head}\n{body}");
    assert!(head.to_ascii_lowercase().contains("content-type: application/json"), "{head}");
    assert!(body.contains(&format!(r#""health":"{is_healthy}""#)), "{body}");
    page
}

/// Returns the page of a member, without a check that needs other members.
pub fn details(cluster: &Cluster, at: usize) -> Value {
    details_at(cluster.members[at].ports.client, "&serializable=true")
}

pub fn number(value: &Value) -> f64 {
    value.as_f64().unwrap_or_else(|| panic!("not a number: {value}"))
}

/// Returns the entry of a member in `peers`.
pub fn peer(page: &Value, id: &str) -> Value {
    let mut peers = page["peers"].as_array().expect("a list").iter();
    peers.find(|peer| peer["member_id"] == id).unwrap_or_else(|| panic!("no peer {id}: {page}")).clone()
}
