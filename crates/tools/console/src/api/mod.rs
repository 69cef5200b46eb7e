//! The calls of the page. `web/src/api.ts` has the types of their requests and responses.
mod access;
mod admin;
mod changes;
mod earlier;
mod export;
mod folder;
mod history;
mod keys;
mod leases;
mod load;
mod overview;
mod plans;
mod restore;
mod search;
mod space;
mod stream;
mod transfer;
mod value;
mod write;

use std::rc::Rc;

use http::StatusCode;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tokio::task::JoinSet;

use self::load::Load;
pub use self::load::LoadSample;
use self::plans::Plans;
pub use self::stream::Messages;
use self::stream::{Below, Streams};
use crate::key::Key;
use crate::monitor::Monitor;
use crate::past::Past;
use crate::problem::{Problem, Result};
use crate::source::Source;

/// All that the console keeps for one session.
pub struct Api {
    source: Rc<Source>,
    monitor: Rc<Monitor>,
    streams: Streams,
    load: Load,
    past: Rc<Past>,
    plans: Plans,
    /// Ends the monitor when it is dropped.
    tasks: JoinSet<()>,
}

pub enum Reply {
    Single(Value),
    Stream(Messages),
}

impl Api {
    /// Must be called within a `LocalSet`. `sibling` belongs to another session of the same user.
    pub fn start(source: Source, past: Rc<Past>, load: LoadSample, sibling: Option<&Api>) -> Api {
        let mut api = Api {
            source: Rc::new(source),
            monitor: Rc::default(),
            streams: Streams::new(),
            load: Load::new(load),
            past,
            plans: Plans::new(sibling.map(|other| &other.plans)),
            tasks: JoinSet::new(),
        };
        let source = Rc::clone(&api.source);
        let monitor = Rc::clone(&api.monitor);
        api.tasks.spawn_local(async move {
            if let Source::Cluster(cluster) = &*source {
                monitor.run(cluster).await;
            }
        });
        api
    }

    /// Executes a call. `is_trusted` is whether the user may see what the console reads by itself, such as the backup
    /// and metrics.
    pub async fn call(&self, name: &str, body: &[u8], is_trusted: bool) -> Result<Reply> {
        let Api { source, monitor, streams, load, past, plans, .. } = self;
        let past = if past.has_backup() && !is_trusted { &past.without_backup() } else { &**past };
        let trusted = || if is_trusted { source.cluster() } else { Err(Problem::needs_root()) };
        Ok(Reply::Single(match name {
            "session" => session(source, past),
            "overview" => overview::show(source, monitor).await?,
            "compare" => overview::compare(trusted()?).await,
            "load" => load.show(trusted()?).await?,
            "quotas" => load.quotas(trusted()?).await,
            "keys" => keys::list(source, past, parse(body)?).await?,
            "value" => value::show(source, past, parse(body)?).await?,
            "revision" => value::revision(source, parse(body)?).await?,
            "history" => history::list(source, parse(body)?).await?,
            "moment" => earlier::moment(past, parse(body)?).await?,
            "groups" => earlier::groups(source, past, parse(body)?).await?,
            "versions" => earlier::versions(source, past, parse(body)?).await?,
            "preview" => restore::preview(source, past, plans, parse(body)?).await?,
            "upload" => transfer::upload(source, past, plans, parse(body)?).await?,
            "transfer" => transfer::copy_or_rename(source, past, plans, parse(body)?).await?,
            "apply" => return streams.start(source, plans.take(parse(body)?)?, plans::apply),
            "write" => write::write(source, parse(body)?).await?,
            "countFolder" => folder::count(source, past, parse(body)?).await?,
            "deleteFolder" => folder::delete(source, parse(body)?).await?,
            "export" => {
                let export = export::open(source, past, parse(body)?).await?;
                return streams.start(source, export, export::send);
            }
            "leases" => leases::list(source, parse(body)?).await?,
            "lease" => leases::show(source, parse(body)?).await?,
            "access" => access::show(source).await?,
            "rights" => access::rights(source).await?,
            "describeStep" => admin::describe(source, parse(body)?).await?,
            "executeStep" => admin::execute(source, parse(body)?).await?,
            "changes" => return streams.start(source, parse(body)?, changes::events),
            "activity" => return streams.start(source, parse::<Below>(body)?.prefix, changes::activity),
            "search" => {
                let request: search::Request = parse(body)?;
                let state = past.state(source, request.moment, b"").await?;
                return streams.start(source, (state, request), search::find);
            }
            "space" => return streams.start(source, parse::<Below>(body)?.prefix, space::measure),
            _ => {
                return Err(Problem::new(
                    StatusCode::NOT_FOUND,
                    "There is no such call.",
                    "Reload the page.",
                ));
            }
        }))
    }
}

fn parse<T: DeserializeOwned>(body: &[u8]) -> Result<T> {
    serde_json::from_slice(body).map_err(Problem::bad_request)
}

fn session(source: &Source, past: &Past) -> Value {
    match source {
        Source::Cluster(cluster) => {
            let mode = if cluster.allows_writes { "writable" } else { "read-only" };
            json!({
                "mode": mode,
                "source": cluster.client.endpoints().join(", "),
                "user": cluster.user.as_ref().map(|name| Key::copy(name.as_bytes())),
                "hasBackup": past.has_backup(),
                "allowsAdmin": cluster.allows_admin,
                "isShared": cluster.is_visitor,
            })
        }
        Source::Snapshot(snapshot) => {
            json!({
                "mode": "snapshot",
                "source": snapshot.file.path.to_string_lossy(),
                "user": null,
                "hasBackup": false,
            })
        }
    }
}
