//! The server side of gRPC and HTTP: listeners, event loops, connections with TLS, HTTP/1.1 and HTTP/2, the framing of
//! messages, and the status of calls. This crate is internal to Balsa. It knows no member and no store.
//!
//! Start reading at [`server`]. A [`server::Service`] gets each request with its head and body. [`methods`] finds the
//! method of a path, [`frame`] reads the messages, and [`response_body`] sends the response.

mod bandwidth_ping;
pub mod connections;
pub mod deadline;
mod dismissals;
pub mod frame;
pub mod gzip;
mod h2;
pub mod handshakes;
mod header_blocks;
pub mod http1;
pub mod interim;
pub mod introspect;
mod keepalive;
mod linger;
pub mod listener;
pub mod memory;
pub mod message;
mod message_ends;
pub mod page;
mod read_ahead;
pub mod refusals;
pub mod request_body;
pub mod response_body;
pub mod security;
pub mod server;
pub mod single_stream;
pub mod status;
mod stream_set;
pub mod trailers;

pub use proto::methods;

/// Counts the messages of calls, for metrics.
pub trait MessageCounter: Send + Sync {
    /// Counts a received message.
    fn count_received(&self, len_bytes: usize);

    /// Counts sent messages with a total length of `len_bytes`.
    fn count_sent(&self, messages: usize, len_bytes: usize);
}

/// Counts nothing.
impl MessageCounter for () {
    fn count_received(&self, _: usize) {}

    fn count_sent(&self, _: usize, _: usize) {}
}

/// Metadata with which a watch stream declines the extra notifications after a progress request. A proxy sends it, because
/// it could not distinguish the extra notifications from the periodic ones, which all its clients get.
pub const NO_EXTRA_PROGRESS: &str = "balsa-no-extra-progress";
