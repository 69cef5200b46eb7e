//! `etcdctl put`
use std::io::{IsTerminal as _, Read};

use bytes::Bytes;
use proto::etcdserverpb::PutRequest;

use super::lease_id;
use crate::call::Call;
use crate::command::{Command, DEFAULTS};
use crate::failure::Failure;
use crate::flag::{Flag, Flags, Kind, flag};
use crate::help;
use crate::print::Output;

pub static COMMAND: Command = Command {
    usage: "put [options] <key> <value> (<value> can also be given from stdin)",
    group: help::KEY_VALUE,
    about: "Set the value of a key",
    details: "Set the value of a key.\n\n\
              Without <value> it is read from standard input: cat file | etcdctl put <key>\n\
              A <value> that begins with '-' looks like a flag: put '--' before it.",
    flags: FLAGS,
    run: Some(|call| Box::pin(put(call))),
    ..DEFAULTS
};

pub static FLAGS: &[Flag] = &[
    flag("ignore-lease", Kind::Bool, "false", "keep the key's lease"),
    flag("ignore-value", Kind::Bool, "false", "keep the key's value"),
    flag("lease", Kind::Text, "0", "lease to attach the key to, in hex"),
    flag("prev-kv", Kind::Bool, "false", "also print the previous value"),
];

async fn put(mut call: Call) -> Result<(), Failure> {
    let request = request(&call.flags, &call.args)?;
    let session = call.session().await?;
    let response = session.client.put(request).await?;
    session.show(&Output::Put(&response))
}

/// Converts flags and arguments to a request. Also used by `txn`.
pub fn request(flags: &Flags, args: &[Bytes]) -> Result<PutRequest, Failure> {
    let key = args.first().ok_or_else(too_few_args_error)?.clone();
    if flags.is_on("ignore-value") && args.len() > 1 {
        return Err(Failure::args("put command needs only 1 argument when 'ignore-value' is set"));
    }
    // A script may pass an empty variable in place of a flag. Ignoring it drops nothing.
    if args.iter().skip(2).any(|arg| !arg.is_empty()) {
        return Err(Failure::args(format!(
            "put command takes a key and one value, but got {} arguments; if the value has spaces, put it in quotes",
            args.len()
        )));
    }

    let value = match args.get(1) {
        _ if flags.is_on("ignore-value") => Bytes::new(),
        Some(value) => value.clone(),
        None => value_from_stdin()?,
    };
    Ok(PutRequest {
        key,
        value,
        lease: lease_id(flags.text("lease"), "lease ID")?,
        prev_kv: flags.is_on("prev-kv"),
        ignore_value: flags.is_on("ignore-value"),
        ignore_lease: flags.is_on("ignore-lease"),
    })
}

fn too_few_args_error() -> Failure {
    Failure::args("put command needs 1 argument and input from stdin or 2 arguments")
}

fn value_from_stdin() -> Result<Bytes, Failure> {
    if std::io::stdin().is_terminal() {
        eprintln!("Reading the value from standard input; end it with Ctrl-D, or give it after the key.");
    }
    let mut value = Vec::new();
    cli::stdio::input().read_to_end(&mut value)?;
    if value.is_empty() { Err(too_few_args_error()) } else { Ok(value.into()) }
}
