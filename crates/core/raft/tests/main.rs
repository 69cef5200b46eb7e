//! Raft by its rules, by scripts and in random clusters.

mod cluster;
mod restart;
mod rules;
mod scripts;
