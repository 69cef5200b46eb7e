//! What a member serves: the handlers of gRPC and HTTP, with auth tokens, the audit log and traces.
//!
//! Start reading at `rpc/routes.rs`, which has the handler of each method, and `http/mod.rs`.
#![allow(missing_docs, rustdoc::private_intra_doc_links, reason = "internal crate")]

mod audit;
mod future_watches;
mod health_details;
mod http;
pub mod json;
mod leases;
mod member;
mod quotas;
mod repetitions;
mod rpc;
mod tokens;
mod trace;
mod traffic;
mod write;

pub use self::audit::{AuditLog, OpenLog};
pub use self::http::services;
pub use member::Member;
pub use rpc::PATHS;
pub use tokens::Tokens;
pub use trace::Tracer;
