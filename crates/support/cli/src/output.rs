//! Standard output and standard error. If text cannot be written, for example because a disk is full, the command
//! completes its work and then fails, see [`check`]. The macros of std would panic.
//!
//! A tool replaces them by those of this module: `#[macro_use] extern crate cli;`.

use std::fmt::Arguments;
use std::io::{self, ErrorKind, Write};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use crate::failure::{Failure, code};
use crate::seccomp;
use crate::stdio::Blocking;

/// Exit code if stdout is a closed pipe, as in `etcdctl get | head`. Shells report the same code for a process that is
/// killed by SIGPIPE. That signal stays ignored, because a write to a closed connection would raise it too.
const BROKEN_PIPE_CODE: i32 = 141;

/// Whether a write to either stream has failed.
static HAS_FAILED: AtomicBool = AtomicBool::new(false);

/// Standard output. Leaves write errors to [`check`]. Exits the process on a broken pipe.
pub struct Stdout;

impl Write for Stdout {
    fn write(&mut self, part: &[u8]) -> io::Result<usize> {
        let _lock = io::stdout().lock();
        record(StdoutData.write_all(part));
        Ok(part.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Standard output for data that a user saves in a file. Returns write errors, because the file would be
/// incomplete. Exits the process on a broken pipe.
pub struct StdoutData;

impl Write for StdoutData {
    fn write(&mut self, part: &[u8]) -> io::Result<usize> {
        Blocking(io::stdout()).write(part).inspect_err(exit_on_broken_pipe)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn exit_on_broken_pipe(error: &io::Error) {
    if error.kind() == ErrorKind::BrokenPipe {
        std::process::exit(BROKEN_PIPE_CODE);
    }
}

/// Records the result of a write, and reports the first failure.
pub fn record(written: io::Result<()>) {
    if let Err(error) = written
        && !HAS_FAILED.swap(true, Relaxed)
    {
        let reason = golang::io_error(&error);
        err(format_args!("Error: the output is incomplete: {reason}; check where it is redirected to\n"));
    }
}

/// Checks that no output was lost. Programs call this before they exit, and commands that print without end after each
/// item.
///
/// # Errors
/// A write has failed, and was reported at that time.
pub fn check() -> Result<(), Failure> {
    if HAS_FAILED.load(Relaxed) { Err(Failure::silent(code::GENERAL)) } else { Ok(()) }
}

/// Returns the exit status of a program whose work has ended with `status`. It is not 0 if output was lost.
pub fn exit_status(status: u8) -> u8 {
    status.max(check().is_err().into())
}

/// Writes to stdout.
pub fn out(text: Arguments<'_>) {
    record(Stdout.write_all(text.to_string().as_bytes()));
}

/// Writes to stderr. A broken pipe does not end the process.
pub fn err(text: Arguments<'_>) {
    // One write, so that lines of several processes do not mix.
    let text = text.to_string();
    record(Blocking(io::stderr().lock()).write_all(text.as_bytes()));
    explain_refusal(&text);
}

/// Prints a hint after the first error that seccomp may have caused.
pub(crate) fn explain_refusal(error: &str) {
    static IS_EXPLAINED: AtomicBool = AtomicBool::new(false);
    if seccomp::may_have_caused(error) && !IS_EXPLAINED.swap(true, Relaxed) {
        err(format_args!("Hint: {}\n", seccomp::HINT));
    }
}

/// Like the macro of std, but never panics.
#[macro_export]
macro_rules! print {
    ($($text:tt)*) => { $crate::output::out(::std::format_args!($($text)*)) };
}

/// Like the macro of std, but never panics.
#[macro_export]
macro_rules! println {
    () => { $crate::print!("\n") };
    ($($text:tt)*) => { $crate::print!("{}\n", ::std::format_args!($($text)*)) };
}

/// Like the macro of std, but never panics.
#[macro_export]
macro_rules! eprint {
    ($($text:tt)*) => { $crate::output::err(::std::format_args!($($text)*)) };
}

/// Like the macro of std, but never panics.
#[macro_export]
macro_rules! eprintln {
    ($($text:tt)*) => { $crate::eprint!("{}\n", ::std::format_args!($($text)*)) };
}
