//! Limits on the resources of clients. Each test checks that other clients are still served.

mod connections;
mod healthy;
mod reads;
