//! The calls of the page. `web/src/api.ts` has the types of their requests and responses.
mod access;
mod changes;
mod earlier;
mod export;
mod folder;
mod history;
mod keys;
mod leases;
mod load;
mod overview;
mod restore;
mod search;
mod space;
mod stream;
mod value;
mod write;

use std::rc::Rc;

use http::StatusCode;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tokio::sync::mpsc;

use self::load::Load;
use self::restore::Plans;
use self::stream::{Below, Streams};
use crate::monitor::Monitor;
use crate::past::Past;
use crate::problem::{Problem, Result};
use crate::source::Source;

pub struct Api {
    source: Rc<Source>,
    monitor: Rc<Monitor>,
    streams: Streams,
    load: Load,
    past: Past,
    plans: Plans,
}

pub enum Reply {
    Single(Value),
    Stream(mpsc::Receiver<Value>),
}

impl Api {
    /// Must be called within a `LocalSet`.
    pub fn start(source: Source, past: Past) -> Api {
        let api = Api {
            source: Rc::new(source),
            monitor: Rc::default(),
            streams: Streams::new(),
            load: Load::default(),
            past,
            plans: Plans::default(),
        };
        let (source, monitor) = (Rc::clone(&api.source), Rc::clone(&api.monitor));
        tokio::task::spawn_local(async move {
            if let Source::Cluster(cluster) = &*source {
                monitor.run(cluster).await;
            }
        });
        api
    }

    pub async fn call(&self, name: &str, body: &[u8]) -> Result<Reply> {
        let Api { source, monitor, streams, load, past, plans } = self;
        Ok(Reply::Single(match name {
            "session" => session(source, past),
            "overview" => overview::show(source, monitor).await?,
            "compare" => overview::compare(source.cluster()?).await,
            "load" => load.show(source.cluster()?).await?,
            "quotas" => load.quotas(source.cluster()?).await,
            "keys" => keys::list(source, past, parse(body)?).await?,
            "value" => value::show(source, past, parse(body)?).await?,
            "history" => history::list(source, parse(body)?).await?,
            "moment" => earlier::moment(past, parse(body)?).await?,
            "groups" => earlier::groups(source, past, parse(body)?).await?,
            "versions" => earlier::versions(source, past, parse(body)?).await?,
            "preview" => plans.preview(source, past, parse(body)?).await?,
            "restore" => return streams.start(source, plans.take(parse(body)?)?, restore::apply),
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
            "changes" => return streams.start(source, parse::<Below>(body)?.prefix, changes::events),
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
            json!({"mode": mode, "source": cluster.client.endpoints().join(", "), "user": cluster.user, "hasBackup": past.has_backup()})
        }
        Source::Snapshot(snapshot) => {
            json!({"mode": "snapshot", "source": snapshot.file.path.to_string_lossy(), "user": null, "hasBackup": false})
        }
    }
}
