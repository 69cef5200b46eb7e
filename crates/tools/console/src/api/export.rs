//! Sends the keys below a prefix in the format of `etcdctl export`. Secrets are withheld until the user asks for them.
use bulk::export::Encoder;
use bulk::{Scan, State};
use client::range;
use proto::mvccpb::KeyValue;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::stream::Output;
use super::value;
use crate::key::Key;
use crate::past::{Moment, Past};
use crate::problem::{Problem, Result};
use crate::source::{Source, blocking};

#[derive(Deserialize)]
pub struct Request {
    prefix: Key,
    #[serde(flatten)]
    moment: Moment,
    #[serde(default)]
    reveal: bool,
}

/// An export whose revision is fixed.
pub struct Export {
    request: Request,
    state: State,
    revision: i64,
}

#[derive(Default, Serialize)]
#[serde(rename_all = "camelCase")]
struct Progress {
    /// The part of the file since the previous message.
    text: String,
    revision: i64,
    total: i64,
    /// Number of keys in the file.
    keys: usize,
    /// Number of keys that are left out because they have a lease.
    leased: usize,
    /// Number of keys that are left out because they may be Secrets.
    secrets: usize,
    is_done: bool,
}

pub async fn open(source: &Source, past: &Past, request: Request) -> Result<Export> {
    let prefix = &request.prefix.0;
    let mut revision = request.moment.revision;
    if revision > 0 {
        // A backup has no permissions, so the cluster decides who may read the whole folder.
        source.state().count(range::prefix(prefix)).await?;
    }

    let state = match source {
        // The reads are linearizable, because the member that serves a later page may lag behind.
        Source::Cluster(cluster) if revision <= 0 => State::of_cluster(&cluster.client),
        _ => past.state(source, request.moment, prefix).await?,
    };

    if revision <= 0 {
        revision = state.latest_revision(prefix).await?;
    }
    Ok(Export { state: state.at(revision), revision, request })
}

pub async fn send(_: &Source, Export { request, state, revision }: Export, output: &Output) -> Result<()> {
    let mut scan = Scan::values(range::prefix(&request.prefix.0));
    let mut encoder = Encoder::default();
    let mut progress = Progress { revision, ..Progress::default() };

    while let Some(mut page) = scan.next(&state).await.map_err(|error| explain(error, request.moment))? {
        progress.total = scan.total.unwrap_or(0);
        progress.leased += page.extract_if(.., |kv| kv.lease != 0).count();
        if !request.reveal {
            let count = page.len();
            page = blocking(move || Ok(without_secrets(page))).await?;
            progress.secrets += count - page.len();
        }
        progress.keys += page.len();

        let mut part = Vec::new();
        for kv in &page {
            encoder.add(&kv.key, &kv.value, &mut part);
        }
        progress.text = to_text(&part);
        output.send(json!(progress)).await;
    }

    let mut end = Vec::new();
    encoder.finish(&mut end);
    output.send(json!(Progress { text: to_text(&end), is_done: true, ..progress })).await;
    Ok(())
}

fn without_secrets(mut page: Vec<KeyValue>) -> Vec<KeyValue> {
    page.retain(|kv| !value::is_secret(kv, &kubernetes::decode(&kv.value)));
    page
}

/// The conversion is lossless, because the encoder writes JSON, and whole keys at a time.
fn to_text(part: &[u8]) -> String {
    String::from_utf8_lossy(part).into_owned()
}

fn explain(error: bulk::Error, moment: Moment) -> Problem {
    let problem = Problem::from(error);
    if problem.is_compacted() && moment.revision <= 0 {
        return Problem { advice: "A compaction has overtaken the download. Try again.", ..problem };
    }
    problem
}
