//! The program `etcd`.

mod budgets;
mod cluster;
mod compat;
mod gateway;
mod harness;
mod member;
mod proxy;
