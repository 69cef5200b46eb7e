//! `etcdctl watch`: prints events, and optionally runs a command for each. With `-i`, watches are read from stdin.
use std::ffi::OsStr;
use std::io::BufRead;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::process::ExitStatusExt;
use std::process::{ExitStatus, Stdio, exit};

use bytes::Bytes;
use client::{Client, Error, Watcher};
use golang::quote;
use proto::etcdserverpb::{ResponseHeader, WatchCreateRequest, WatchResponse};
use proto::mvccpb::Event;
use proto::mvccpb::event::EventType;
use tokio::process::Command as Process;

use super::DECODE;
use crate::call::{Call, Session};
use crate::command::{Command, DEFAULTS};
use crate::failure::{Failure, code};
use crate::flag::{Flag, Flags, Kind, flag, short};
use crate::help;
use crate::print::{Output, Style};
use crate::words::words;

const ARGUMENTS: &str = "give one key, or --prefix \"\" for all keys; a command follows after --";

// These signals have the same numbers on all Unix systems.
const SIGINT: i32 = 2;
const SIGKILL: i32 = 9;
const SIGTERM: i32 = 15;

pub static COMMAND: Command = Command {
    usage: "watch [options] [key or prefix] [range_end] [--] [exec-command arg1 arg2 ...]",
    group: help::KEY_VALUE,
    about: "Print changes of keys as they happen",
    details: "Print changes of keys as they happen, and optionally run a command for each event.\n\n\
              The command gets ETCD_WATCH_REVISION, ETCD_WATCH_EVENT_TYPE, ETCD_WATCH_KEY and ETCD_WATCH_VALUE in its\n\
              environment. Without arguments the key is taken from ETCDCTL_WATCH_KEY and ETCDCTL_WATCH_RANGE_END.",
    flags: FLAGS,
    run: Some(|call| Box::pin(watch(call))),
    ..DEFAULTS
};

static FLAGS: &[Flag] = &[
    DECODE,
    short(
        'i',
        flag("interactive", Kind::Bool, "false", "read 'watch ...' and 'progress' lines from standard input"),
    ),
    flag("prefix", Kind::Bool, "false", "all keys that begin with the key"),
    flag("prev-kv", Kind::Bool, "false", "also print the previous value of each key"),
    flag("progress-notify", Kind::Bool, "false", "request regular progress notifications"),
    flag("rev", Kind::Int, "0", "start at this revision"),
];

/// Range to watch, and the command to run for each event, if any.
#[derive(Debug, PartialEq)]
struct Plan {
    key: Bytes,
    range_end: Option<Bytes>,
    command: Vec<Bytes>,
}

/// Values of `ETCDCTL_WATCH_KEY` and `ETCDCTL_WATCH_RANGE_END`, or empty.
#[derive(Default)]
struct Environment {
    key: Bytes,
    range_end: Bytes,
}

async fn watch(mut call: Call) -> Result<(), Failure> {
    let environment = environment()?;
    if call.flags.is_on("interactive") {
        let mut session = call.watch_session().await?;
        session.style = session.style.with_decode(&call.flags)?;
        return interactive(&session, &environment).await;
    }

    let plan = plan(&call.args, &call.line, &environment)?;
    let request = request(&call.flags, &plan)?;
    let session = call.watch_session().await?;
    let style = session.style.with_decode(&call.flags)?;
    follow(session.client.watch(request), style, &plan.command).await?;
    Err(Failure::new(code::INTERRUPTED, "watch is canceled by the server"))
}

fn environment() -> Result<Environment, Failure> {
    let read = |name| Bytes::from(std::env::var_os(name).unwrap_or_default().into_encoded_bytes());
    let found = Environment { key: read("ETCDCTL_WATCH_KEY"), range_end: read("ETCDCTL_WATCH_RANGE_END") };
    if found.key.is_empty() && !found.range_end.is_empty() {
        let text =
            format!("ETCDCTL_WATCH_KEY is empty but got ETCDCTL_WATCH_RANGE_END={}", quote(&found.range_end));
        return Err(Failure::args(text));
    }
    Ok(found)
}

/// Determines what to watch. `args` are the arguments without flags; `line` is the whole command line, which shows the
/// position of `--`.
fn plan(args: &[Bytes], line: &[Bytes], environment: &Environment) -> Result<Plan, Failure> {
    let separator = line.iter().position(|word| word == "--");
    let command_words = separator.map_or(0, |at| line.len() - at - 1);
    if separator.is_some() && command_words == 0 {
        return Err(Failure::args("bad number of arguments (found separator --, but no commands)")
            .with_hint(ARGUMENTS));
    }

    let (keys, command) = args.split_at(args.len().saturating_sub(command_words));
    let command = command.to_vec();
    match keys {
        [] if environment.key.is_empty() => {
            Err(Failure::args("bad number of arguments").with_hint(ARGUMENTS))
        }
        [] => {
            let range_end = Some(environment.range_end.clone()).filter(|end| !end.is_empty());
            Ok(Plan { key: environment.key.clone(), range_end, command })
        }
        _ if !environment.key.is_empty() => {
            Err(Failure::args("bad number of arguments (found conflicting environment key)")
                .with_hint(ARGUMENTS))
        }
        [key, range_end] => Ok(Plan { key: key.clone(), range_end: Some(range_end.clone()), command }),
        [key, ..] => Ok(Plan { key: key.clone(), range_end: None, command }),
    }
}

fn request(flags: &Flags, plan: &Plan) -> Result<WatchCreateRequest, Failure> {
    let (key, range_end) = match &plan.range_end {
        Some(_) if flags.is_on("prefix") => {
            return Err(Failure::args("`range_end` and `--prefix` are mutually exclusive"));
        }
        None if flags.is_on("prefix") => client::range::prefix(&plan.key),
        range_end => (plan.key.clone(), range_end.clone().unwrap_or_default()),
    };
    Ok(WatchCreateRequest {
        key,
        range_end,
        start_revision: flags.int("rev"),
        progress_notify: flags.is_on("progress-notify"),
        prev_kv: flags.is_on("prev-kv"),
        ..WatchCreateRequest::default()
    })
}

/// Prints events and runs the command for each, until the watch ends.
async fn follow(mut watcher: Watcher, style: Style, command: &[Bytes]) -> Result<(), Failure> {
    loop {
        let (response, reason) = match watcher.next().await {
            Ok(None) => return Ok(()),
            Ok(Some(response)) => {
                let reason = close_reason(&response);
                (response, reason)
            }
            Err(Error::WatchRefused(reason)) => {
                (WatchResponse { canceled: true, ..WatchResponse::default() }, Some(reason))
            }
            Err(error) => return Err(error.into()),
        };

        if let Some(reason) = &reason {
            eprintln!("watch was canceled ({reason})");
        }
        if response.compact_revision > 0 {
            let oldest = response.compact_revision;
            eprintln!(
                "Hint: older changes are deleted; watch with --rev={oldest}, or get the keys and watch from there"
            );
        }

        let header = response.header.unwrap_or_default();
        if !response.canceled && response.events.is_empty() {
            println!("progress notify: {}", header.revision);
        }
        style.show(&Output::Watch(&response))?;
        if !command.is_empty() {
            for event in &response.events {
                execute(command, &header, event).await?;
            }
        }
        cli::output::check()?;
        if reason.is_some() {
            return Ok(());
        }
    }
}

fn close_reason(response: &WatchResponse) -> Option<String> {
    if response.compact_revision != 0 {
        Some("etcdserver: mvcc: required revision has been compacted".to_owned())
    } else if !response.canceled {
        None
    } else if response.cancel_reason.is_empty() {
        Some("etcdserver: mvcc: required revision is a future revision".to_owned())
    } else {
        Some(response.cancel_reason.clone())
    }
}

async fn execute(command: &[Bytes], header: &ResponseHeader, event: &Event) -> Result<(), Failure> {
    let kind = EventType::try_from(event.r#type).unwrap_or(EventType::Put).as_str_name();
    let kv = event.kv.clone().unwrap_or_default();
    let mut process = child(command);
    process
        .env("ETCD_WATCH_REVISION", header.revision.to_string())
        .env("ETCD_WATCH_EVENT_TYPE", quote(kind.as_bytes()))
        .env("ETCD_WATCH_KEY", quote(&kv.key))
        .env("ETCD_WATCH_VALUE", quote(&kv.value));

    let message = match run_child(process).await {
        Ok(status) if status.success() => return Ok(()),
        Ok(status) => exit_text(status),
        Err(error) => spawn_text(&command[0], &error),
    };
    let words: Vec<String> = command.iter().map(quote).collect();
    eprintln!("command [{}] error ({message})", words.join(" "));
    Err(Failure::silent(code::GENERAL))
}

/// Prepares a child process. It does not inherit stdin, which may contain the next commands of a script.
pub fn child(command: &[Bytes]) -> Process {
    let os = |word: &Bytes| OsStr::from_bytes(word).to_owned();
    let mut process = Process::new(os(&command[0]));
    process.args(command[1..].iter().map(os)).stdin(Stdio::null());
    process
}

/// Starts a child process and waits for its end.
pub async fn run_child(mut process: Process) -> std::io::Result<ExitStatus> {
    cli::file_limit::with_inherited(|| process.spawn())?.wait().await
}

/// Formats an exit status like Go.
pub fn exit_text(status: ExitStatus) -> String {
    match (status.code(), status.signal()) {
        (Some(code), _) => format!("exit status {code}"),
        (None, Some(SIGKILL)) => "signal: killed".to_owned(),
        (None, Some(SIGTERM)) => "signal: terminated".to_owned(),
        (None, Some(SIGINT)) => "signal: interrupt".to_owned(),
        (None, signal) => format!("signal: {}", signal.unwrap_or(0)),
    }
}

/// Formats a spawn error like Go.
pub fn spawn_text(program: &[u8], error: &std::io::Error) -> String {
    let name = String::from_utf8_lossy(program);
    match error.kind() {
        std::io::ErrorKind::NotFound if !name.contains('/') => {
            format!("exec: {}: executable file not found in $PATH", quote(program))
        }
        std::io::ErrorKind::NotFound => format!("fork/exec {name}: no such file or directory"),
        std::io::ErrorKind::PermissionDenied => format!("fork/exec {name}: permission denied"),
        _ => error.to_string(),
    }
}

/// Executes commands from stdin. Watches run concurrently.
async fn interactive(session: &Session, environment: &Environment) -> Result<(), Failure> {
    let mut running: Vec<client::Progress> = Vec::new();
    loop {
        let line = next_line().await?;
        let args = words(&line)?.into_iter().map(Bytes::from).collect::<Vec<_>>();
        let line = String::from_utf8_lossy(&line);
        match args.first().map(|word| &word[..]) {
            Some(b"progress") => {
                for progress in &running {
                    progress.request().await;
                }
            }
            None => eprintln!("Invalid command: {line} (watch and progress supported)"),
            Some(b"watch") if args.len() == 1 && environment.key.is_empty() => {
                eprintln!("Invalid command {line} (command type or key is not provided)");
            }
            Some(b"watch") => {
                let (request, plan, style) = match parse_input_line(&args[1..], environment, session.style)? {
                    Ok(parsed) => parsed,
                    Err(failure) => {
                        eprintln!("Invalid command {line} ({})", failure.text.unwrap_or_default());
                        continue;
                    }
                };
                running.push(start(&session.client, request, style, plan.command));
            }
            Some(_) => eprintln!("Invalid command {line} (only support watch)"),
        }
    }
}

/// Result of parsing an input line. The outer error ends the program, the inner one only rejects the line.
type ParsedLine = Result<Result<(WatchCreateRequest, Plan, Style), Failure>, Failure>;

fn parse_input_line(args: &[Bytes], environment: &Environment, style: Style) -> ParsedLine {
    let mut flags = Flags::new(FLAGS.iter().collect());
    let rest = flags.parse(args).map_err(Failure::args)?;
    let plan = match plan(&rest, args, environment) {
        // A command without a key only makes its own line invalid.
        Err(failure) if args.first().is_some_and(|word| word == "--") && args.len() > 1 => {
            return Ok(Err(failure));
        }
        plan => plan?,
    };
    Ok(request(&flags, &plan).and_then(|request| Ok((request, plan, style.with_decode(&flags)?))))
}

fn start(
    client: &Client,
    request: WatchCreateRequest,
    style: Style,
    command: Vec<Bytes>,
) -> client::Progress {
    let watcher = client.watch(request);
    let progress = watcher.progress();
    tokio::spawn(async move {
        if let Err(failure) = follow(watcher, style, &command).await {
            if let Some(text) = failure.text {
                eprintln!("Error: {text}");
            }
            // A failed command ends the program, as it does without -i.
            exit(failure.code);
        }
    });
    progress
}

async fn next_line() -> Result<Vec<u8>, Failure> {
    let read = tokio::task::spawn_blocking(|| {
        let mut line = Vec::new();
        cli::stdio::input().read_until(b'\n', &mut line).map(|_| line)
    });
    let bad =
        |error: &str| Failure::new(code::BAD_INPUT, format!("error reading watch request line: {error}"));
    let line =
        read.await.map_err(|error| bad(&error.to_string()))?.map_err(|error| bad(&error.to_string()))?;
    match line.strip_suffix(b"\n") {
        Some(line) => Ok(line.to_vec()),
        None => Err(bad("EOF")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse_plan(line: &str, key: &'static str, range_end: &'static str) -> Result<Plan, String> {
        let line: Vec<Bytes> = line.split_whitespace().map(|word| word.to_owned().into()).collect();
        let args = Flags::new(FLAGS.iter().collect()).parse(&line).unwrap();
        let environment = Environment { key: key.into(), range_end: range_end.into() };
        plan(&args, &line, &environment).map_err(|failure| failure.text.unwrap())
    }

    fn plan_of(
        key: &'static str,
        range_end: Option<&'static str>,
        command: &[&'static str],
    ) -> Result<Plan, String> {
        let command = command.iter().map(|word| Bytes::from(*word)).collect();
        Ok(Plan { key: key.into(), range_end: range_end.map(Bytes::from), command })
    }

    #[test]
    fn arguments_are_key_range_end_and_command() {
        assert_eq!(parse_plan("a", "", ""), plan_of("a", None, &[]));
        assert_eq!(parse_plan("--rev 3 a b", "", ""), plan_of("a", Some("b"), &[]));
        assert_eq!(parse_plan("a b -- echo -n x", "", ""), plan_of("a", Some("b"), &["echo", "-n", "x"]));
        assert_eq!(parse_plan("a b c", "", ""), plan_of("a", None, &[]));
        assert_eq!(parse_plan("", "k", "l"), plan_of("k", Some("l"), &[]));
        assert_eq!(parse_plan("-- echo", "k", ""), plan_of("k", None, &["echo"]));
    }

    #[test]
    fn missing_and_conflicting_keys_are_rejected() {
        for (line, key, text) in [
            ("", "", "bad number of arguments"),
            ("-- echo a", "", "bad number of arguments"),
            ("a --", "", "bad number of arguments (found separator --, but no commands)"),
            ("a", "k", "bad number of arguments (found conflicting environment key)"),
        ] {
            assert_eq!(parse_plan(line, key, "").unwrap_err(), text);
        }
    }
}
