//! Loads arbitrary bytes as the configuration file. That must not panic, and a refusal must give a reason.
#![no_main]
// The server is a program, of which this target compiles a part.
#![allow(dead_code, unused_imports)]

#[path = "../../crates/server/src/config/mod.rs"]
mod config;
#[path = "../../crates/server/src/hints.rs"]
mod hints;
#[path = "../../crates/server/src/log/mod.rs"]
mod log;

use std::sync::LazyLock;

use libfuzzer_sys::fuzz_target;
use tempfile::NamedTempFile;

static FILE: LazyLock<NamedTempFile> = LazyLock::new(|| NamedTempFile::new().expect("a temporary file"));

fuzz_target!(|input: &[u8]| {
    std::fs::write(FILE.path(), input).expect("the file is writable");
    let args = ["--config-file".into(), FILE.path().into()];
    if let Err(exit) = config::load(args.into_iter(), std::iter::empty()) {
        assert!(exit.status != 0 && !(exit.lines.is_empty() && exit.stderr.is_empty()));
    }
});
