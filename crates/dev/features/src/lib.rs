//! Lets `cargo run`, `cargo test` and `cargo test --workspace` share their compiled dependencies.
//! This crate is internal.
//!
//! Cargo compiles a dependency with the features that any selected package asks for. This package is a default member
//! of the workspace, so `cargo run` selects it, and its manifest asks for what the tests would add. Nothing depends on
//! it: `cargo install`, the release files and users of the libraries get none of these features.
//!
//! `cargo xtask tidy` names the features that are missing.
