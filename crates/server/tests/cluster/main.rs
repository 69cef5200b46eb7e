//! Tests with clusters of several members: faults, failover, membership changes, and clusters with members of Go etcd.

#[path = "../harness/mod.rs"]
mod harness;

mod connections;
mod contradictions;
mod corruption;
mod discovery;
mod disk;
mod downgrade;
mod failover;
mod faults;
mod guide;
mod health;
mod hosts;
mod learners;
mod leases;
mod links;
mod members;
mod mixed;
mod peer_http;
mod peers;
mod quotas;
mod repair;
mod replication;
mod revocation;
mod space;
mod stalls;
mod statefulset;
mod steering;
mod tls;
