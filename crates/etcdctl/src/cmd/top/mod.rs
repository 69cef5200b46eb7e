//! `etcdctl top`: the heaviest clients, prefixes and methods of the whole cluster.
mod screen;
mod view;

use std::io::IsTerminal;

use cli::printable;
use diagnosis::sample::Sampler;
use diagnosis::top::{Denied, Source};

use crate::call::Call;
use crate::command::{Command, DEFAULTS};
use crate::failure::{Failure, code};
use crate::flag::{Kind, flag, values};
use crate::{global, help, members};
use view::{ORDERS, Order};

pub static COMMAND: Command = Command {
    usage: "top",
    group: help::MAINTENANCE,
    about: "Show which clients and prefixes cause the load",
    details: "Show the heaviest clients, prefixes and methods of the whole cluster in the last 5 seconds.\n\n\
              In a terminal, the screen is updated until you press q. The keys w, r, b, k and e sort by weight,\n\
              requests, bytes, keys and events, and p pauses. In a pipe or with -w json, the load is printed once:\n\n  \
              etcdctl top --endpoints=10.0.0.1:2379\n  \
              etcdctl top --sort-by=bytes -w json\n\n\
              REQ, ERR   requests and messages of streams; those that failed\n\
              WAIT       requests that were delayed because of overload\n\
              IN, OUT    bytes that the members received and sent\n\
              KEYS       keys that were visited, written or deleted\n\
              EVT        events that were sent to watchers\n\
              MEAN, MAX  latency\n\n\
              Each member reports up to 256 clients and 256 prefixes; beyond that, the least active count too low.\n\
              A range counts for its first key, and a txn for that of its first operation.\n\n\
              The weight combines requests, bytes, keys and events. If authentication is enabled, the user needs the\n\
              role root. Members of Go etcd do not count their load. With them, a watch on all keys shows the\n\
              writes by prefix, and their metrics show the requests by method.",
    flags: &[
        flag(
            "interval",
            Kind::Duration,
            "1s",
            "time between updates, and for which members of Go etcd are observed",
        ),
        flag("limit", Kind::Int, "10", "maximum number of rows in each table; 0 for all"),
        members::METRICS_URL,
        flag("once", Kind::Bool, "false", "print the load once as plain text, also in a terminal"),
        values(
            &["weight", "requests", "bytes", "keys", "events"],
            flag(
                "sort-by",
                Kind::Text,
                "weight",
                "order of the rows: weight, requests, bytes, keys or events",
            ),
        ),
    ],
    run: Some(|call| Box::pin(top(call))),
    ..DEFAULTS
};

async fn top(mut call: Call) -> Result<(), Failure> {
    if !call.args.is_empty() {
        return Err(Failure::args("top command accepts no arguments"));
    }

    let interval = members::interval(&call.flags)?;
    let order: Order = ORDERS
        .into_iter()
        .find(|order| order.name.eq_ignore_ascii_case(call.flags.text("sort-by")))
        .ok_or_else(|| Failure::args("--sort-by must be weight, requests, bytes, keys or events"))?;
    let limit = match call.flags.int("limit") {
        0 => usize::MAX,
        limit => usize::try_from(limit).map_err(|_| Failure::args("--limit must not be negative"))?,
    };

    let is_json = global::is_json(&call.flags)?;
    let (client, login_error) = members::connect(&mut call).await?;
    let client = client.with_timeout(Some(members::sample_timeout(&call.flags)));
    let mut sampler = Sampler::new(client, call.flags.list("metrics-url"), false);

    let failed = |text: String| Failure::new(code::GENERAL, printable(&text));
    let denied = |Denied(error)| match &login_error {
        Some(error) => {
            failed(format!("the cluster cannot check the password ({error}); run 'etcdctl diagnostic'"))
        }
        None => {
            let failure = failed(format!("top needs a --user or --cert with the role root ({error})"));
            crate::hints::quoting(failure, &error)
        }
    };

    if !is_json && !call.flags.is_on("once") && std::io::stdout().is_terminal() {
        return screen::run(sampler, interval, order, limit).await?.map_err(denied);
    }

    let top = sampler.top(interval).await.map_err(denied)?;
    if top.members.iter().all(|member| member.source == Source::Missing) {
        return Err(failed(format!("no member responds; check --endpoints. {}", top.notes.join(" "))));
    }
    let top = order.first_rows(top, limit);
    if is_json {
        println!("{}", printable(&serde_json::to_string(&top).map_err(|error| failed(error.to_string()))?));
    } else {
        println!("{}", view::head(&top, order).join("\n"));
        for lines in view::tables(&top, usize::MAX) {
            println!("\n{}", lines.join("\n"));
        }
    }
    Ok(())
}
