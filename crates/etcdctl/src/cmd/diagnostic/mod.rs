//! `etcdctl diagnostic` reports the problems of a cluster, and saves the responses of its members. `status` is its short form.
mod archive;
mod overview;
mod status;
mod summary;

use diagnosis::collect::{self, HASH_TIMEOUT};
use diagnosis::findings::{self, Severity};

use crate::call::Call;
use crate::command::{Command, DEFAULTS};
use crate::failure::{Failure, code};
use crate::flag::{Kind, flag};
use crate::new_file::NewFile;
use crate::{help, members};
use overview::Overview;
pub use status::COMMAND as STATUS;

pub static COMMAND: Command = Command {
    usage: "diagnostic",
    group: help::MAINTENANCE,
    about: "Find out what is wrong with the cluster",
    details: "Find out what is wrong with the cluster, and what to do about it.\n\n\
              Queries every member of the cluster that --endpoints belong to, and prints a summary. Members that do\n\
              not respond are included. With --output-file, the summary and all responses are saved, without\n\
              passwords, tokens and keys, for example to attach them to a report:\n\n  \
              etcdctl diagnostic --endpoints=10.0.0.1:2379 --output-file=report.tar.gz\n\n\
              Nothing is written to the cluster, unless --probe-writes is set. If authentication is enabled, the user\n\
              needs the role root, otherwise the members' data is not compared, and load and prefix quotas are not\n\
              checked.",
    flags: &[
        flag("fail-on-critical", Kind::Bool, "false", "exit with status 1 if a finding is critical"),
        members::METRICS_URL,
        flag("output-file", Kind::Text, "", "save the summary and all responses to this file (.tar.gz)"),
        flag(
            "probe-writes",
            Kind::Bool,
            "false",
            "also measure writes, with a key that is deleted afterwards",
        ),
        flag(
            "skip-hash",
            Kind::Bool,
            "false",
            "do not compare the members' data, which takes long if it is large",
        ),
    ],
    run: Some(|call| Box::pin(diagnose(call))),
    ..DEFAULTS
};

async fn diagnose(mut call: Call) -> Result<(), Failure> {
    if !call.args.is_empty() {
        return Err(Failure::args("diagnostic command accepts no arguments"));
    }

    let connection = crate::global::repeat(&call.flags);
    let is_json = crate::global::is_json(&call.flags)?;
    let (client, login_error) = members::connect(&mut call).await?;
    let path = call.flags.text("output-file");
    let failed = |text: String| Failure::new(code::GENERAL, text);
    // A wrong path is reported before the members are queried.
    let file = if path.is_empty() { None } else { Some(NewFile::create(path)?) };

    let own_timeout = call.flags.changed("command-timeout").then(|| call.flags.duration("command-timeout"));
    let options = collect::Options {
        metrics_urls: call.flags.list("metrics-url"),
        probes_writes: call.flags.is_on("probe-writes"),
        proves_sync: false,
        hash_timeout: (!call.flags.is_on("skip-hash")).then(|| own_timeout.unwrap_or(HASH_TIMEOUT)),
    };

    let progress = terminal::progress::spinner("querying all members");
    let mut report = collect::collect(&client, &options, login_error).await;
    drop(progress);
    report.connection = connection;

    let found = findings::find(&report);
    let summary =
        if is_json { Overview::new(&report, &found).json()? + "\n" } else { summary::text(&report, &found) };

    // The summary is shown even if the file cannot be written.
    let saved = file.map(|file| {
        report.hide_prefixes();
        archive::write(file, &summary::text(&report, &findings::find(&report)), &report)
    });

    print!("{summary}");
    if let Some(saved) = saved {
        saved.map_err(failed)?;
        if !is_json {
            println!("\nAll responses saved at {path}");
        }
    }

    if call.flags.is_on("fail-on-critical")
        && found.iter().any(|finding| finding.severity == Severity::Critical)
    {
        return Err(failed("the cluster has critical problems; follow the advice in the summary".into()));
    }
    Ok(())
}
