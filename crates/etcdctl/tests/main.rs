//! The program `etcdctl` against real members.

mod clusters;
mod compare;
mod console;
mod decode;
mod diagnosis;
mod discovery;
mod environment;
mod follow;
mod guides;
mod input;
mod lock;
mod ls_import;
mod mistakes;
mod recovery;
mod tls;
