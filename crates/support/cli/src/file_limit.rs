//! The limit of open files. As in Go, a program raises it for itself, but not for its children.

use std::io;
use std::sync::OnceLock;

use rustix::io::Errno;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// On macOS the hard limit is usually infinite, which is refused as a soft limit. This number is accepted.
const MACOS_OPEN_MAX: u64 = 10_240;

static INHERITED: OnceLock<Rlimit> = OnceLock::new();

/// Raises the soft limit to the hard limit. If that fails, the program works with the lower one.
pub fn raise() {
    let limit @ Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    INHERITED.get_or_init(|| limit);
    let wanted =
        if cfg!(target_os = "macos") { maximum.or(current.max(Some(MACOS_OPEN_MAX))) } else { maximum };
    let _ = setrlimit(Resource::Nofile, Rlimit { current: wanted, maximum });
}

/// Calls `spawn` under the inherited limit, because a child that uses `select` cannot handle high descriptors. If this
/// process has no descriptor left under that limit, the child gets the raised one.
///
/// # Errors
/// `spawn` fails.
pub fn with_inherited<T>(mut spawn: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    let Some(inherited) = INHERITED.get() else { return spawn() };
    let _ = setrlimit(Resource::Nofile, *inherited);
    let child = spawn();
    raise();
    match child {
        Err(error) if Errno::from_io_error(&error) == Some(Errno::MFILE) => spawn(),
        child => child,
    }
}
