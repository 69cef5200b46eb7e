//! Comparisons with Go etcd: requests, commands, files and responses.

mod client;
mod data_dir;
mod etcdctl;
mod foreign_entries;
mod foreign_requests;
mod http;
mod kubernetes;
mod metrics;
mod permissions;
mod random;
mod start_combinations;
mod wire;
