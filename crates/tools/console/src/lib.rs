//! The web server of `etcdctl console`, with the page from `web/` embedded.
//!
//! This crate is internal to Balsa. Its API may change in any release, as may the API between the server and its page.
//!
//! A request passes `web` (who may ask), a module of `api` (one for each question of the page), and `source` (a cluster
//! or a snapshot) or `past` (its earlier states). A shared console has one `api` for each visitor, whom `login` keeps.
//! All tasks run on the calling thread.

mod account;
mod api;
mod key;
mod level;
mod login;
mod monitor;
mod objects;
mod past;
mod problem;
mod source;
mod usage;
mod web;

pub use key::Key;
pub use level::{Child, Level};
pub use past::Past;
pub use source::{Cluster, Snapshot, Source};
pub use web::{Server, Sharing};
