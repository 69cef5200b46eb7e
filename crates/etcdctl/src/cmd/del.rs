//! `etcdctl del`
use std::time::Duration;

use bytes::Bytes;
use proto::etcdserverpb::DeleteRangeRequest;

use crate::call::Call;
use crate::command::{Command, DEFAULTS};
use crate::failure::Failure;
use crate::flag::{Flag, Flags, Kind, flag};
use crate::help;
use crate::print::Output;

/// Time to cancel the deletion of a range.
const RANGE_DELAY: Duration = Duration::from_secs(2);

pub static COMMAND: Command = Command {
    usage: "del [options] <key> [range_end]",
    group: help::KEY_VALUE,
    about: "Delete a key or a range of keys [key, range_end)",
    flags: FLAGS,
    run: Some(|call| Box::pin(del(call))),
    ..DEFAULTS
};

pub static FLAGS: &[Flag] = &[
    flag("from-key", Kind::Bool, "false", "all keys at or after <key>"),
    flag("prefix", Kind::Bool, "false", "all keys that begin with <key>"),
    flag("prev-kv", Kind::Bool, "false", "also print the deleted keys and values"),
    flag("range", Kind::Bool, "false", "delete a range without the delay of 2 s"),
];

async fn del(mut call: Call) -> Result<(), Failure> {
    let request = request(&call.flags, &call.args)?;
    let session = call.session().await?;
    let response = session.client.delete_range(request).await?;
    session.show(&Output::Delete(&response))
}

/// Converts flags and arguments to a request. Also used by `txn`. Waits before the deletion of a range, so that the user
/// can cancel it.
pub fn request(flags: &Flags, args: &[Bytes]) -> Result<DeleteRangeRequest, Failure> {
    let (key, end) = match args {
        [key] => (key, None),
        [key, end] => (key, Some(end)),
        _ => {
            let text = "del command needs one argument as key and an optional argument as range_end";
            return Err(Failure::args(text).with_hint("give a key, or with --prefix the beginning of keys"));
        }
    };

    if flags.is_on("prefix") && flags.is_on("from-key") {
        return Err(Failure::args("`--prefix` and `--from-key` cannot be set at the same time, choose one"));
    }
    if end.is_some() && (flags.is_on("prefix") || flags.is_on("from-key")) {
        let text = "too many arguments, only accept one argument when `--prefix` or `--from-key` is set";
        return Err(Failure::args(text));
    }

    if let Some(end) = end.filter(|_| !flags.is_on("range")) {
        eprintln!(
            "Warning: Keys between {} and {} will be deleted. Please interrupt the command within next 2 seconds to \
             cancel. You can provide `--range` flag to avoid the delay.",
            golang::quote(key),
            golang::quote(end)
        );
        std::thread::sleep(RANGE_DELAY);
    }

    let (key, range_end) = match end {
        _ if flags.is_on("prefix") => client::range::prefix(key),
        _ if flags.is_on("from-key") => client::range::from_key(key),
        end => (key.clone(), end.cloned().unwrap_or_default()),
    };
    Ok(DeleteRangeRequest { key, range_end, prev_kv: flags.is_on("prev-kv") })
}
