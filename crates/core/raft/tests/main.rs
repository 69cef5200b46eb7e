//! Raft by its rules, by scripts, in random clusters and beside raft-rs.

mod cluster;
mod differential;
mod restart;
mod rules;
mod scripts;
