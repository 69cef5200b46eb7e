//! Server of the requests with which members of Balsa compare and copy their data. The client is `survey`.

use bytes::Bytes;
use grpc::page::{not_found, text_response, typed_response};
use grpc::response_body::Body;
use http::{Response, StatusCode};
use raft::Index;

use super::Integrity;
use super::survey::WEIGHS_STATUS;

/// Serves a request of the member `from`. `path` follows the common prefix.
pub async fn serve(integrity: &Integrity, from: u64, path: &str, query: Option<&str>) -> Response<Body> {
    let (action, index) = path.split_once('/').unwrap_or((path, ""));
    let data_status = integrity.engine.database().data_status();
    let weighs_status = query == Some(WEIGHS_STATUS);

    let response = match (action, index.parse().map(Index)) {
        ("status", _) => json(&integrity.status()),
        ("pin", Ok(index)) => json(&integrity.pin_for(from, index, false).await),
        ("pin-copy", Ok(index)) => json(&integrity.pin_for(from, index, true).await),
        ("compare", _) => json(&integrity.request_comparison()),
        ("confirmed", Ok(index)) => {
            integrity.accept_confirmation(index);
            json(&())
        }
        ("digest", _) if !weighs_status && (data_status.is_suspect() || data_status.is_copy) => None,
        ("copy", _) if data_status.is_suspect() => None,
        ("digest", Ok(index)) => {
            integrity.digest_for(from, index).await.and_then(|digest| json(&digest.ok()?))
        }
        ("release", _) => {
            integrity.release(from);
            json(&())
        }
        ("copy", Ok(index)) => copy(integrity, from, index),
        _ => return not_found(),
    };
    response
        .unwrap_or_else(|| text_response(StatusCode::CONFLICT, "the state at this index is not available\n"))
}

fn json(value: &impl serde::Serialize) -> Option<Response<Body>> {
    Some(typed_response(StatusCode::OK, "application/json", serde_json::to_vec(value).ok()?))
}

fn copy(integrity: &Integrity, to: u64, index: Index) -> Option<Response<Body>> {
    let permit = integrity.copies.clone().try_acquire_owned().ok()?;
    let copy = integrity.take(to, index, |_| false)?.copy?;
    let bytes = copy.source().len();
    logging::warning!(
        "sending a copy of the database for a repair",
        "remote-peer-id" = golang::hex(to),
        "index" = index.0,
        "bytes" = bytes
    );

    let (body, sending) = copy.send(Bytes::new(), integrity.engine.stats().clone(), drop);
    tokio::spawn(async move {
        if let Err(error) = sending.await {
            logging::warning!("failed to send a copy of the database", "error" = error.to_string());
        }
        drop(permit);
    });
    Some(Response::new(Body::Boxed(Box::pin(body))))
}
