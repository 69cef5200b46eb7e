//! `etcdctl compaction`
use proto::etcdserverpb::CompactionRequest;

use crate::call::Call;
use crate::command::{Command, DEFAULTS};
use crate::failure::{Failure, code};
use crate::flag::{Kind, flag};
use crate::help;

pub static COMMAND: Command = Command {
    usage: "compaction [options] <revision>",
    group: help::KEY_VALUE,
    about: "Compact the history of all keys up to a revision",
    flags: &[flag("physical", Kind::Bool, "false", "wait until the old revisions are deleted")],
    run: Some(|call| Box::pin(compaction(call))),
    ..DEFAULTS
};

async fn compaction(mut call: Call) -> Result<(), Failure> {
    if call.args.len() != 1 {
        return Err(Failure::args("compaction command needs 1 argument"));
    }
    let revision =
        golang::parse_int(&call.text(0)?, 10).map_err(|error| Failure::new(code::GENERAL, error))?;

    let session = call.session().await?;
    // Physical compaction can take longer than the command timeout.
    let physical = call.flags.is_on("physical");
    let limit = (!physical).then_some(session.command_timeout);
    session.client.clone().with_timeout(limit).compact(CompactionRequest { revision, physical }).await?;
    println!("compacted revision {revision}");
    Ok(())
}
