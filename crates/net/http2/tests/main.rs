//! Connections and header compression.

mod connection;
mod hpack;
