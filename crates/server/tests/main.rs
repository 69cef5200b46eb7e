//! The program `etcd`, and the exports of the public crates.

mod budgets;
mod cluster;
mod compat;
mod frozen;
mod gateway;
mod harness;
mod member;
mod proxy;
