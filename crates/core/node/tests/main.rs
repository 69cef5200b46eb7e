//! Nodes alone and in clusters, without I/O.

mod acks;
mod hostile;
mod limits;
mod single_voter;
mod three_members;
