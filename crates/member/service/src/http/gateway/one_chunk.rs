//! Streams a response as one HTTP chunk, which is how Go sends it. Perl's Net::Etcd takes the first piece that its HTTP library
//! returns for the whole response. That is a complete chunk, but only one read of a body with a `Content-Length`.

use std::future::poll_fn;
use std::io;
use std::sync::Arc;

use grpc::http1::{Http1Connection, ReadAhead};
use grpc::response_body::{Body, Chunk};
use http::{HeaderMap, Response, StatusCode, header};
use tokio::io::AsyncWriteExt as _;

const HEAD: &str = "HTTP/1.1 200 OK\r\nContent-Type: application/json\r\nGrpc-Metadata-Content-Type: application/grpc\r\n\
                    Connection: close\r\nTransfer-Encoding: chunked\r\n\r\n";

/// Returns whether a request is from the HTTP library of Net::Etcd.
pub fn is_needed(headers: &HeaderMap) -> bool {
    let agent = headers.get(header::USER_AGENT).and_then(|agent| agent.to_str().ok());
    agent.is_some_and(|agent| agent.contains("AnyEvent-HTTP"))
}

/// Returns the length of the response to a successful unary call.
pub fn length(response: &Response<Body>) -> Option<usize> {
    match response.body() {
        _ if response.status() != StatusCode::OK => None,
        Body::Plain(all) => all.as_ref().map(|all| all.len()),
        _ => response.headers().get(header::CONTENT_LENGTH)?.to_str().ok()?.parse().ok(),
    }
}

/// Sends `body` past hyper, which begins a chunk for each write, and closes the connection.
pub async fn send(connection: Arc<Http1Connection>, length: usize, body: Body) -> Response<Body> {
    let task_connection = connection.clone();
    let respond = async move |mut socket: ReadAhead| {
        if write(&task_connection, &mut socket, length, body).await.is_ok() {
            task_connection.close(socket).await;
        }
    };
    connection.take_over(|socket| Box::pin(respond(socket))).await
}

async fn write(
    connection: &Arc<Http1Connection>,
    socket: &mut ReadAhead,
    mut left_bytes: usize,
    mut body: Body,
) -> io::Result<()> {
    let mut memory = connection.memory();
    socket.write_all(format!("{HEAD}{left_bytes:x}\r\n").as_bytes()).await?;

    while let Chunk::Data(bytes) = poll_fn(|cx| body.poll_chunk(cx)).await {
        left_bytes = left_bytes.checked_sub(bytes.len()).ok_or(io::ErrorKind::InvalidData)?;
        memory.set(if let Body::Stream(rest) = &body { rest.buffered_bytes() } else { bytes.len() });
        socket.write_all(&bytes).await?;
    }

    // A response that has failed on its way stays incomplete.
    if left_bytes == 0 {
        socket.write_all(b"\r\n0\r\n\r\n").await?;
    }
    socket.flush().await
}
