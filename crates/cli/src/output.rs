//! Standard output and standard error. As with etcd's tools, text that cannot be written is lost, for example because a
//! disk is full, and the command continues. The macros of std would panic.
//!
//! A tool replaces them by those of this module: `#[macro_use] extern crate cli;`.

use std::fmt::Arguments;
use std::io::{self, ErrorKind, Write};

/// Exit code if stdout is a closed pipe, as in `etcdctl get | head`. Shells report the same code for a process that is
/// killed by SIGPIPE. That signal stays ignored, because a write to a closed connection would raise it too.
const BROKEN_PIPE_CODE: i32 = 141;

/// Standard output. Writing never fails, but exits the process on a broken pipe.
pub struct Stdout;

impl Write for Stdout {
    fn write(&mut self, part: &[u8]) -> io::Result<usize> {
        let _ = StdoutData.write_all(part);
        Ok(part.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        let _ = StdoutData.flush();
        Ok(())
    }
}

/// Standard output for data that a user saves in a file. Returns write errors, because the file would be
/// incomplete. Exits the process on a broken pipe.
pub struct StdoutData;

impl Write for StdoutData {
    fn write(&mut self, part: &[u8]) -> io::Result<usize> {
        io::stdout().write(part).inspect_err(exit_on_broken_pipe)
    }

    fn flush(&mut self) -> io::Result<()> {
        io::stdout().flush().inspect_err(exit_on_broken_pipe)
    }
}

fn exit_on_broken_pipe(error: &io::Error) {
    if error.kind() == ErrorKind::BrokenPipe {
        std::process::exit(BROKEN_PIPE_CODE);
    }
}

/// Writes to stdout.
pub fn out(text: Arguments<'_>) {
    let _ = Stdout.write_fmt(text);
}

/// Writes to stderr. Ignores all errors, including a broken pipe.
pub fn err(text: Arguments<'_>) {
    // One write, so that lines of several processes do not mix.
    let _ = io::stderr().write_all(text.to_string().as_bytes());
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
