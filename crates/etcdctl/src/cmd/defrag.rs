//! `etcdctl defrag`
use std::time::Instant;

use proto::etcdserverpb::DefragmentRequest;

use super::endpoint::endpoints;
use super::forward;
use crate::call::Call;
use crate::command::{Command, DEFAULTS};
use crate::connections::CLUSTER;
use crate::failure::{Failure, code};
use crate::flag::{Kind, flag};
use crate::help;

pub static COMMAND: Command = Command {
    usage: "defrag",
    group: help::MAINTENANCE,
    about: "Release unused space in the members' database files",
    flags: &[
        flag("cluster", Kind::Bool, "false", "all members of the cluster instead of --endpoints"),
        flag(
            "data-dir",
            Kind::Text,
            "",
            "deprecated, use `etcdutl defrag`: data directory of a stopped member",
        ),
        offline::TIMEOUT,
    ],
    run: Some(|call| Box::pin(defrag(call))),
    ..DEFAULTS
};

async fn defrag(mut call: Call) -> Result<(), Failure> {
    if call.flags.changed("data-dir") {
        return forward(call, &offline::cmd::defrag::COMMAND, "defrag");
    }

    let session = call.session().await?;
    let mut failed = false;
    let mut is_denied = false;
    for endpoint in endpoints(&call, &session).await? {
        let start = Instant::now();
        let done = session.client.for_endpoint(&endpoint).defragment(DefragmentRequest {}).await;
        let took = golang::duration(start.elapsed());
        match done {
            Ok(_) => println!("Finished defragmenting etcd member[{endpoint}]. took {took}"),
            Err(error) => {
                failed = true;
                is_denied |= error.kind() == client::ErrorKind::PermissionDenied;
                CLUSTER.explain_endpoint(&endpoint, &error);
                eprintln!("Failed to defragment etcd member[{endpoint}]. took {took}. ({error})");
            }
        }
    }

    let hint = is_denied.then_some(crate::hints::ROOT_ONLY);
    if failed { Err(Failure { hint, ..Failure::silent(code::GENERAL) }) } else { Ok(()) }
}
