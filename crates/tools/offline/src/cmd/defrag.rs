//! `etcdutl defrag`

use std::path::Path;
use std::time::Instant;

use cli::failure::{Failure, code};
use cli::flag::{flag, required};
use cli::{Flags, Kind};

use crate::{Command, file, log};

const CALLER: &str = "cmd/defrag.rs";

/// `etcdutl defrag`
pub static COMMAND: Command = Command {
    usage: "defrag",
    about: "Releases the unused space of a database",
    flags: &[required(flag("data-dir", Kind::Text, "", "data directory of a stopped member (required)"))],
    run: Some(|flags, _| {
        let dir = flags.text("data-dir");
        defragment(Path::new(dir), flags).map_err(|failure| {
            let text = failure.text.unwrap_or_default();
            Failure::new(code::GENERAL, format!("Failed to defragment etcd data[{dir}] ({text})"))
        })
    }),
    ..Command::DEFAULTS
};

fn defragment(data_dir: &Path, flags: &Flags) -> Result<(), Failure> {
    let path = file::db(data_dir)?;
    let mut backend = file::open(&path, flags)?;

    let start = Instant::now();
    let size = backend.size();
    let in_use = backend.size_in_use();
    log::info(
        CALLER,
        "defragmenting",
        &[
            ("path", path.display().to_string().into()),
            ("current-db-size-bytes", size.into()),
            ("current-db-size", golang::size(size).into()),
            ("current-db-size-in-use-bytes", in_use.into()),
            ("current-db-size-in-use", golang::size(in_use).into()),
        ],
    );

    let progress = file::scan("defragmenting", in_use);
    backend.defragment().map_err(|error| file::backend_failure(&path, error))?;
    drop(progress);
    if let Some(error) = backend.defragment_error() {
        return Err(Failure::new(code::GENERAL, error.to_string()));
    }

    let new_size = backend.size();
    let new_in_use = backend.size_in_use();
    log::info(
        CALLER,
        "finished defragmenting directory",
        &[
            ("path", path.display().to_string().into()),
            ("current-db-size-bytes-diff", difference(new_size, size).into()),
            ("current-db-size-bytes", new_size.into()),
            ("current-db-size", golang::size(new_size).into()),
            ("current-db-size-in-use-bytes-diff", difference(new_in_use, in_use).into()),
            ("current-db-size-in-use-bytes", new_in_use.into()),
            ("current-db-size-in-use", golang::size(new_in_use).into()),
            ("took", golang::duration(start.elapsed()).into()),
        ],
    );
    Ok(())
}

fn difference(new: u64, old: u64) -> i64 {
    new.wrapping_sub(old).cast_signed()
}
