//! `etcdutl version`

use crate::Command;

/// The version of etcd that this tool corresponds to.
const VERSION: &str = "3.7.5";
const API_VERSION: &str = "3.7";

pub static COMMAND: Command = Command {
    usage: "version",
    about: "Prints the version of etcdutl",
    run: Some(|_, _| {
        println!("etcdutl version: {VERSION}\nAPI version: {API_VERSION}");
        offline::hints::name_product();
        Ok(())
    }),
    ..Command::DEFAULTS
};
