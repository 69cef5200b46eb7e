//! The handlers of etcd's services.

pub mod auth;
pub mod auth_log;
pub mod claim;
pub mod cluster;
pub mod election;
pub mod health;
pub mod keep_alive;
pub mod kv;
pub mod lease;
pub mod lock;
pub mod maintenance;
pub mod recipe;
pub mod records;
pub mod reports;
pub mod watch;
