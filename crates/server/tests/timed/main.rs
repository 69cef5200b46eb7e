//! Tests of failover and stalls. They run one at a time, with production's timers or their own (`cluster::timers`).
#![allow(clippy::await_holding_lock, reason = "each test keeps the others out, and has its own runtime")]

mod disk;
mod examples;
mod failover;
mod fairness;
mod faults;
mod health;
mod links;
mod stalls;
mod states;
mod steering;
