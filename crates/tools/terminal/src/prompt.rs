//! Reads passwords from stdin.
//!
//! Input is read byte by byte, so that the rest remains for the next reader, which may be another process.
use std::io::{self, IsTerminal, Read, Write};
use std::os::fd::AsFd;

use cli::output;
use cli::stdio::Blocking;
use rustix::termios::{LocalModes, OptionalActions, SpecialCodeIndex, tcgetattr, tcsetattr};

/// Ctrl-C.
const INTERRUPT: u8 = 3;
/// Ctrl-\.
const QUIT: u8 = 0x1c;
/// Exit code of etcd's tools if a prompt is interrupted.
const INTERRUPTED: i32 = 255;

/// Writes `question` to `out` and reads a line from stdin, without echo if that is a terminal. White space around
/// the password is removed.
///
/// # Errors
/// stdin cannot be read or is not UTF-8.
pub fn password(question: &str, out: impl AsFd) -> io::Result<String> {
    let mut out = Blocking(out);
    let stdin = io::stdin();
    let saved = if stdin.is_terminal() { tcgetattr(&stdin).ok() } else { None };
    if let Some(mut no_echo) = saved.clone() {
        // Ctrl-C ends the line instead of the process, which would leave the terminal without echo.
        no_echo.local_modes -= LocalModes::ECHO | LocalModes::ISIG;
        no_echo.special_codes[SpecialCodeIndex::VEOL] = INTERRUPT;
        no_echo.special_codes[SpecialCodeIndex::VEOL2] = QUIT;
        // If the echo cannot be disabled, read the password nevertheless. Input that was typed ahead is kept.
        let _ = tcsetattr(&stdin, OptionalActions::Now, &no_echo);
    }

    // As with all output of the tools, the command continues if the question cannot be written.
    output::record(write!(out, "{question}"));
    let line = line(saved.is_some());
    if let Some(saved) = saved {
        let _ = tcsetattr(&stdin, OptionalActions::Now, &saved);
    }
    // The newline was not echoed.
    output::record(writeln!(out));

    match line? {
        Some(line) => Ok(line.trim().to_owned()),
        None => std::process::exit(INTERRUPTED),
    }
}

/// Reads a line from stdin without its newline, or up to the end of input. Returns `None` if the user of a terminal
/// presses Ctrl-C or Ctrl-\.
fn line(is_terminal: bool) -> io::Result<Option<String>> {
    let mut line = String::new();
    loop {
        match read_char()? {
            None | Some('\n') => return Ok(Some(line)),
            Some(c) if is_terminal && [INTERRUPT, QUIT].map(char::from).contains(&c) => return Ok(None),
            Some(c) => line.push(c),
        }
    }
}

/// Reads the first word of the next line of stdin, like Go's `Scanf("%s")`. Returns it with the white space character
/// that ends it, if there is one.
///
/// # Errors
/// stdin cannot be read or is not UTF-8.
pub fn word() -> io::Result<(String, Option<char>)> {
    let mut word = String::new();
    loop {
        match read_char()? {
            Some(c) if !c.is_whitespace() => word.push(c),
            Some(c) if word.is_empty() && c != '\n' => {}
            end => return Ok((word, end)),
        }
    }
}

/// Returns the next character of stdin, or `None` at the end of input.
fn read_char() -> io::Result<Option<char>> {
    let mut bytes = [0; 4];
    for len in 1..=bytes.len() {
        let read = Blocking(io::stdin()).read(&mut bytes[len - 1..len])?;
        match std::str::from_utf8(&bytes[..len - 1 + read]) {
            Ok(text) => return Ok(text.chars().next()),
            Err(incomplete) if read > 0 && incomplete.error_len().is_none() => {}
            Err(_) => break,
        }
    }
    Err(io::Error::new(io::ErrorKind::InvalidData, "the password is not UTF-8"))
}
