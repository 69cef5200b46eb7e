//! Who causes load, and the use of prefix quotas.
use std::time::{Duration, Instant};

use diagnosis::sample::Sampler;
use diagnosis::top::{Denied, Top};
use http::StatusCode;
use serde_json::{Value, json};
use tokio::sync::Mutex;

use crate::key::Key;
use crate::problem::{Problem, Result};
use crate::source::Cluster;

/// Time for which members of Go etcd are observed, and for which all pages share a sample.
const INTERVAL: Duration = Duration::from_secs(1);

#[derive(Default)]
pub struct Load(Mutex<State>);

#[derive(Default)]
struct State {
    sampler: Option<Sampler>,
    last: Option<(Instant, Value)>,
}

impl State {
    fn sampler(&mut self, cluster: &Cluster) -> &mut Sampler {
        self.sampler.get_or_insert_with(|| {
            let client = cluster.client.clone().with_timeout(Some(cluster.sample_timeout));
            Sampler::new(client, cluster.metrics_urls.clone(), false)
        })
    }
}

impl Load {
    pub async fn show(&self, cluster: &Cluster) -> Result<Value> {
        let mut state = self.0.lock().await;
        if let Some((_, top)) = state.last.as_ref().filter(|(time, _)| time.elapsed() < INTERVAL) {
            return Ok(top.clone());
        }
        let top = state.sampler(cluster).top(INTERVAL).await.map_err(|Denied(_)| {
            let advice = "Restart the console with a `--user` or `--cert` that has this role.";
            Problem::new(StatusCode::FORBIDDEN, "Only the role root may see the load.", advice)
        })?;
        Ok(state.last.insert((Instant::now(), json!(printable(top)))).1.clone())
    }

    pub async fn quotas(&self, cluster: &Cluster) -> Value {
        let quotas = self.0.lock().await.sampler(cluster).quotas().await;
        json!(printable(Top { quotas, ..Top::default() }).quotas)
    }
}

/// Writes names like keys, so that they cannot hide or reorder the text around them.
fn printable(mut top: Top) -> Top {
    let escape = |text: &mut String| *text = Key::copy(text.as_bytes()).to_string();
    top.tables_mut().flatten().map(|row| &mut row.name.name).for_each(escape);
    top.quotas.iter_mut().flat_map(|quota| [&mut quota.prefix, &mut quota.pattern]).for_each(escape);
    // Word by word, because a key has its spaces escaped in some places.
    for note in &mut top.notes {
        *note = Vec::from_iter(note.split(' ').map(|word| Key::copy(word.as_bytes()).to_string())).join(" ");
    }
    top
}
