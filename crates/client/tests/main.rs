//! The client against scripted servers and with TLS, and the examples in the manual.

mod manual;
mod retries;
mod tls;
