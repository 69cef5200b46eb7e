//! The store by scripts, against a model, and as replicas.

mod replicas;
mod script;
mod start;
mod support;
mod txn_model;
