//! The program `etcd`.

mod budgets;
mod cluster;
mod compat;
mod gateway;
mod member;
mod proxy;
