//! Behaviour of the individual roles.

mod candidate;
mod follower;
mod leader;
mod replication;
