//! The store by scripts, against a model, and as replicas.

mod divergence;
mod emulation;
mod replicas;
mod script;
mod start;
mod support;
mod txn_model;
