//! Behaviour of the individual roles.

mod candidate;
mod follower;
mod leader;
mod replication;

pub(crate) use candidate::ElectionCause;
pub(crate) use replication::IfEmpty;
