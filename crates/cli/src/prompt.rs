//! Password prompts.
use std::io::{self, IsTerminal, Read, Write};

use rustix::termios::{LocalModes, OptionalActions, SpecialCodeIndex, tcgetattr, tcsetattr};

/// Ctrl-C.
const INTERRUPT: u8 = 3;
/// Ctrl-\.
const QUIT: u8 = 0x1c;
/// Exit code of etcd's tools if a prompt is interrupted.
const INTERRUPTED: i32 = 255;

/// Writes `question` to `out` and reads a line from stdin, without echo if that is a terminal.
///
/// # Errors
/// stdin cannot be read or is not UTF-8.
pub fn password(question: &str, mut out: impl Write) -> io::Result<String> {
    // As with all output of the tools, the command continues if the question cannot be written.
    let _ = write!(out, "{question}").and_then(|()| out.flush());
    let stdin = io::stdin();
    let saved = if stdin.is_terminal() { tcgetattr(&stdin).ok() } else { None };
    if let Some(mut no_echo) = saved.clone() {
        // Ctrl-C ends the line instead of the process, which would leave the terminal without echo.
        no_echo.local_modes -= LocalModes::ECHO | LocalModes::ISIG;
        no_echo.special_codes[SpecialCodeIndex::VEOL] = INTERRUPT;
        no_echo.special_codes[SpecialCodeIndex::VEOL2] = QUIT;
        // If the echo cannot be disabled, read the password nevertheless.
        let _ = tcsetattr(&stdin, OptionalActions::Flush, &no_echo);
    }
    let line = line(saved.is_some());
    if let Some(saved) = saved {
        let _ = tcsetattr(&stdin, OptionalActions::Flush, &saved);
    }
    // The newline was not echoed.
    let _ = writeln!(out);
    match line? {
        Some(line) => match String::from_utf8(line) {
            Ok(line) => Ok(line.trim_end_matches('\r').to_owned()),
            Err(_) => Err(io::Error::new(io::ErrorKind::InvalidData, "the password is not UTF-8")),
        },
        None => std::process::exit(INTERRUPTED),
    }
}

/// Reads a line from stdin without its newline, or up to the end of input. Returns `None` if the user of a terminal
/// presses Ctrl-C or Ctrl-\.
fn line(is_terminal: bool) -> io::Result<Option<Vec<u8>>> {
    let mut line = Vec::new();
    for byte in io::stdin().lock().bytes() {
        match byte? {
            b'\n' => break,
            INTERRUPT | QUIT if is_terminal => return Ok(None),
            byte => line.push(byte),
        }
    }
    Ok(Some(line))
}
