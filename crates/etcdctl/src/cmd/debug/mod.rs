//! `etcdctl debug`: a live view of the load, latency and replication of all members.
mod screen;
mod view;

use std::io::IsTerminal;
use std::time::Duration;

use cli::Format;
use diagnosis::sample::Sampler;

use crate::call::Call;
use crate::command::{Command, DEFAULTS};
use crate::failure::Failure;
use crate::flag::{Kind, flag};
use crate::{global, help, members};
use view::View;

pub static COMMAND: Command = Command {
    usage: "debug",
    group: help::MAINTENANCE,
    about: "Watch load, latency and replication of all members",
    details: "Watch load, latency and replication of all members of the cluster that --endpoints belong to.\n\n\
              In a terminal, the screen is updated until you press q. Arrow keys select the member whose requests\n\
              are shown, c shows the key prefixes with the most changes, and p pauses. Without a terminal, plain\n\
              text is printed after each interval:\n\n  \
              etcdctl debug --endpoints=10.0.0.1:2379\n  \
              etcdctl debug --once --interval=5s\n\n\
              LAG     committed entries that the member has not applied yet\n\
              IN USE  used share of the database file; `etcdctl defrag` releases the rest\n\
              QUOTA   size of the file as a share of the quota\n\
              WATCH   number of watchers; +N of them are slow (still catching up)\n\
              SLOW    requests slower than 256 ms since the member started; +N of them in the last interval\n\n\
              Rates and latencies come from the members' metrics. They include the requests of this command.\n\
              Balsa members also report the last requests that took longer than --warning-unary-request-duration.",
    flags: &[
        flag(
            "changes",
            Kind::Bool,
            "false",
            "also show the key prefixes with the most changes; reads up to 1000 changes with their values per interval",
        ),
        flag("interval", Kind::Duration, "1s", "time between updates, over which rates are measured"),
        members::METRICS_URL,
        flag("once", Kind::Bool, "false", "print the state after one interval as plain text"),
    ],
    run: Some(|call| Box::pin(debug(call))),
    ..DEFAULTS
};

async fn debug(mut call: Call) -> Result<(), Failure> {
    if !call.args.is_empty() {
        return Err(Failure::args("debug command accepts no arguments"));
    }

    global::format(&call.flags)?.require(&[Format::Simple])?;
    let interval = members::interval(&call.flags)?;
    let (client, _) = members::connect(&mut call).await?;
    let client = client.with_timeout(Some(members::sample_timeout(&call.flags)));
    let sampler = Sampler::new(client, call.flags.list("metrics-url"), call.flags.is_on("changes"));

    let once = call.flags.is_on("once");
    if !once && std::io::stdout().is_terminal() {
        return screen::run(sampler, interval).await;
    }
    print(sampler, interval, once).await
}

/// Prints the state of the cluster after each interval, or once.
async fn print(mut sampler: Sampler, interval: Duration, once: bool) -> Result<(), Failure> {
    let mut previous = sampler.sample().await;
    loop {
        tokio::time::sleep(interval).await;
        let current = sampler.sample().await;
        println!("{}", View::new(Some(&previous), &current).text());
        cli::output::check()?;
        if once {
            return Ok(());
        }
        previous = current;
    }
}
