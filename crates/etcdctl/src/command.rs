//! Runs a command line.
use std::future::Future;
use std::pin::Pin;

use bytes::Bytes;
use cli::Parsed;

use crate::call::Call;
use crate::failure::{Failure, code};
use crate::{cmd, help};

/// Function that executes a command.
pub type Run = fn(Call) -> Pin<Box<dyn Future<Output = Result<(), Failure>>>>;

/// A command of etcdctl.
pub type Command = cli::Command<Run>;

/// Default values for struct updates.
pub const DEFAULTS: Command = Command::DEFAULTS;

/// Runs the command line `args` (without the program's name).
pub async fn run(args: Vec<Bytes>) -> Result<(), Failure> {
    match cli::parse(&cmd::ROOT, &args) {
        Ok(Parsed::Run(run, flags, rest)) => run(Call { flags, args: rest, line: args }).await,
        Ok(Parsed::Words(list)) => {
            print!("{list}");
            Ok(())
        }
        Ok(Parsed::Help(path)) => {
            print!("{}", help::page(&path));
            Ok(())
        }
        Err(error) => {
            eprintln!("Error: {}\n{}", error.text, error.hint);
            Err(Failure::silent(code::GENERAL))
        }
    }
}
