//! # proto: etcd's protobuf messages
//!
//! The `.proto` files (names, numbers and types are etcd's), the code that `cargo generate` generates from them,
//! and [`lenient`], which decodes what Go's protobuf library accepts. The crate depends on no other crate of the
//! workspace.
//!
//! Tests compare the `.proto` files with tables of etcd's public API, and check that the generated code is up to date.
#![allow(missing_docs, clippy::all)]

#[doc(hidden)]
pub mod lenient;
#[doc(hidden)]
pub mod methods;
#[doc(hidden)]
pub mod refusal;
mod secrets;

pub mod authpb {
    include!("gen/authpb.rs");
}
pub mod etcdserverpb {
    include!("gen/etcdserverpb.rs");
}
#[doc(hidden)]
pub mod leasepb {
    include!("gen/leasepb.rs");
}
#[doc(hidden)]
pub mod membershippb {
    include!("gen/membershippb.rs");
}
pub mod mvccpb {
    include!("gen/mvccpb.rs");
}
#[doc(hidden)]
pub mod raftpb {
    include!("gen/raftpb.rs");
}
#[doc(hidden)]
pub mod snappb {
    include!("gen/snappb.rs");
}
pub mod v3electionpb {
    include!("gen/v3electionpb.rs");
}
pub mod v3lockpb {
    include!("gen/v3lockpb.rs");
}
#[doc(hidden)]
pub mod walpb {
    include!("gen/walpb.rs");
}
pub mod grpc {
    pub mod health {
        pub mod v1 {
            include!("gen/grpc.health.v1.rs");
        }
    }
}
