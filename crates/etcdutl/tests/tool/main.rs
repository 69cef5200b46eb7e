//! Tests of the program `etcdutl` with files of real members, compared with those of Go etcd.
//!
//! With `ETCD_GO=/path/of/3.7/etcd` they compare with etcd 3.7, otherwise with 3.5.1.
#![allow(clippy::unwrap_used, reason = "a failed step fails the test")]
mod additions;
mod backup;
mod backup_defaults;
mod backup_faults;
mod backup_fixture;
mod backup_s3;
mod compare;
mod data_dir;
mod exchange;
mod faults;
mod fixture;
mod guide;
mod lived;
mod rescue;
mod revert;
mod salvage;
mod streams;
