//! The client against scripted servers and with TLS.

mod retries;
mod tls;
