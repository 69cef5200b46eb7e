//! Limits on the resources of clients. Each test checks that other clients are still served.

#[path = "../harness/mod.rs"]
mod harness;

mod connections;
mod fairness;
mod reads;
