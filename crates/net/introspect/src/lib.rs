//! What members and the gRPC proxy report about their process. This crate is internal to Balsa.

pub mod profile;
pub mod usage;
