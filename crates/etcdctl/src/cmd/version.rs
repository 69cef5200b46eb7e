//! `etcdctl version`
use crate::command::{Command, DEFAULTS};
use crate::help;

/// The etcd version with which this tool is compatible.
pub const VERSION: &str = "3.7.5";
const API_VERSION: &str = "3.7";

pub static COMMAND: Command = Command {
    usage: "version",
    group: help::UTILITY,
    about: "Show the versions of etcdctl and its API",
    run: Some(|_| {
        Box::pin(async {
            println!("etcdctl version: {VERSION}\nAPI version: {API_VERSION}");
            offline::hints::name_product();
            Ok(())
        })
    }),
    ..DEFAULTS
};
