//! Tests with clusters of several members: replication, repairs, membership changes, and clusters with members of Go etcd.

mod advice;
mod connections;
mod contested;
mod contradictions;
mod corruption;
mod discovery;
mod disk;
mod downgrade;
mod guide;
mod health;
mod hosts;
mod learners;
mod leases;
mod members;
mod members_file;
mod mixed;
mod outcomes;
mod peer_http;
mod peers;
mod quotas;
mod repair;
mod replication;
mod revocation;
mod space;
mod statefulset;
mod tls;
