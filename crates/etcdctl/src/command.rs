//! Runs a command line.
use std::future::Future;
use std::pin::Pin;

use bytes::Bytes;
use cli::Parsed;

use crate::call::Call;
use crate::failure::{Failure, code};
use crate::{cmd, connections, help, hints};

/// Function that executes a command.
pub type Run = fn(Call) -> Pin<Box<dyn Future<Output = Result<(), Failure>>>>;

/// A command of etcdctl.
pub type Command = cli::Command<Run>;

/// Default values for struct updates.
pub const DEFAULTS: Command = Command::DEFAULTS;

/// Runs the command line `args` (without the program's name).
pub async fn run(args: Vec<Bytes>) -> Result<(), Failure> {
    match cli::parse(&cmd::ROOT, &args) {
        Ok(Parsed::Run(run, flags, rest)) => {
            let path = cli::command::find(&cmd::ROOT, &args).map(|(path, _)| path).unwrap_or_default();
            let name = path.get(1).map_or("", |command| command.name());
            run(Call { flags, args: rest, line: args }).await.map_err(|failure| explain(failure, name))
        }
        Ok(Parsed::Words(list)) => {
            print!("{list}");
            Ok(())
        }
        Ok(Parsed::Help(path)) => {
            print!("{}", help::page(&path));
            Ok(())
        }
        Err(error) => {
            eprintln!("Error: {}\n{}", error.invalid, error.hint);
            if let Some(hint) = hints::of_usage(&error.invalid) {
                eprintln!("{}", offline::hints::line(hint));
            }
            Err(Failure::silent(code::GENERAL))
        }
    }
}

/// Adds the cause and the next step to the failure of a command.
fn explain(failure: Failure, command: &str) -> Failure {
    let error = failure.text.as_deref().unwrap_or_default();
    let mut lines = connections::explain(&failure);
    lines.extend(hints::find(&failure, command).map(offline::hints::line));
    let files = failure.cause().and_then(tls::Error::files);
    lines.extend(files.map(|files| offline::hints::line(&cli::printable(&format!("check {files}")))));
    lines.extend(hints::of_variables().filter(|_| !error.is_empty()));
    offline::hints::add(failure, &lines)
}
