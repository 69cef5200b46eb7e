//! Who causes load, and the use of prefix quotas.
use std::rc::Rc;
use std::time::{Duration, Instant};

use diagnosis::sample::Sampler;
use diagnosis::top::{Denied, Top};
use http::StatusCode;
use serde_json::{Value, json};
use tokio::sync::{MappedMutexGuard, Mutex, MutexGuard};

use crate::key::Key;
use crate::problem::{Problem, Result};
use crate::source::Cluster;

/// Time for which members of Go etcd are observed.
const WINDOW: Duration = Duration::from_secs(1);
/// Time for which all pages share a sample.
const SAMPLE_REUSE: Duration = Duration::from_secs(2);

/// The last sample. All sessions share it, because sampling is load too.
#[derive(Clone, Default)]
pub struct LoadSample(Rc<Mutex<Option<(Instant, Value)>>>);

pub struct Load {
    /// Each session has its own, so that the credentials of a user end with the session.
    sampler: Mutex<Option<Sampler>>,
    last: LoadSample,
}

impl Load {
    pub fn new(last: LoadSample) -> Load {
        Load { sampler: Mutex::default(), last }
    }

    pub async fn show(&self, cluster: &Cluster) -> Result<Value> {
        let mut last = self.last.0.lock().await;
        if let Some((_, top)) = last.as_ref().filter(|(time, _)| time.elapsed() < SAMPLE_REUSE) {
            return Ok(top.clone());
        }
        let top = self.sampler(cluster).await.top(WINDOW).await.map_err(|Denied(_)| {
            let advice = "Restart the console with a `--user` or `--cert` that has this role.";
            Problem::new(StatusCode::FORBIDDEN, "Only the role root may see the load.", advice)
        })?;
        let (_, top) = last.insert((Instant::now(), json!(printable(top))));
        Ok(top.clone())
    }

    pub async fn quotas(&self, cluster: &Cluster) -> Value {
        let quotas = self.sampler(cluster).await.quotas().await;
        json!(printable(Top { quotas, ..Top::default() }).quotas)
    }

    async fn sampler(&self, cluster: &Cluster) -> MappedMutexGuard<'_, Sampler> {
        MutexGuard::map(self.sampler.lock().await, |sampler| {
            sampler.get_or_insert_with(|| {
                let client = cluster.client.clone().with_timeout(Some(cluster.sample_timeout));
                Sampler::new(client, cluster.metrics_urls.clone(), false)
            })
        })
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
