//! What members and the gRPC proxy report about their process.

pub mod profile;
pub mod usage;
