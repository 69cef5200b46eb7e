//! The programs `benchmark` and `balsa-bench` against real members.

mod benchmark;
mod scenarios;
