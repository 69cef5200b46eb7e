//! Loads arbitrary bytes as the configuration file. That must not panic, and a refusal must give a reason.
#![no_main]

use std::sync::LazyLock;

use libfuzzer_sys::fuzz_target;
use tempfile::NamedTempFile;

static FILE: LazyLock<NamedTempFile> = LazyLock::new(|| NamedTempFile::new().expect("a temporary file"));

fuzz_target!(|input: &[u8]| {
    std::fs::write(FILE.path(), input).expect("the file is writable");
    let args = ["--config-file".into(), FILE.path().into()];
    if let Err(exit) = server::config::load_settings(args.into_iter(), std::iter::empty()) {
        assert!(exit.status != 0 && !(exit.lines.is_empty() && exit.stderr.is_empty()));
    }
});
