//! Finds the keys that contain a text, or whose values do. The case of letters is ignored.
use std::time::{Duration, Instant};

use bulk::State;
use kubernetes::{Decoded, secrets};
use memchr::memmem::Finder;
use proto::mvccpb::KeyValue;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::stream::Output;
use super::value::{json_form, yaml_form};
use crate::key::Key;
use crate::past::Moment;
use crate::problem::Result;
use crate::source::{Cluster, Readable, Source, blocking};

const MATCHES_MAX: usize = 500;
/// Longer values are only searched as they are stored.
const DECODED_BYTES_MAX: usize = 256 << 10;
const PROGRESS_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Request {
    text: Key,
    #[serde(default)]
    in_values: bool,
    #[serde(flatten)]
    pub moment: Moment,
}

#[derive(Default, Serialize)]
#[serde(rename_all = "camelCase")]
struct Progress {
    /// The matches since the previous message.
    keys: Vec<Key>,
    read: usize,
    total: i64,
    is_restricted: bool,
    /// `None` while the search runs.
    end: Option<End>,
}

/// Why a search has ended.
#[derive(Serialize)]
#[serde(rename_all = "lowercase")]
enum End {
    /// All keys were read.
    Complete,
    /// There are more than [`MATCHES_MAX`] matches.
    More,
}

pub async fn find(
    source: &Source,
    (state, Request { text, in_values, .. }): (State, Request),
    output: &Output,
) -> Result<()> {
    let finder = finder_of(&text.0);
    // A backup has no permissions, so the cluster decides even for a user whose name is unknown.
    if let Source::Cluster(cluster @ Cluster { user: None, .. }) = source {
        cluster.check_readable(client::range::prefix(b"")).await?;
    }

    let mut keys = Readable::open(source, &state, b"", in_values).await?;
    let mut progress =
        Progress { total: keys.total, is_restricted: keys.is_restricted, ..Progress::default() };
    let mut found = 0;
    let mut reported = Instant::now();
    while found <= MATCHES_MAX
        && let Some(mut page) = keys.next(&state).await?
    {
        progress.read += page.len();
        let finder = finder.clone();
        let page = blocking(move || {
            page.retain(|kv| contains(&kv.key, &finder) || (in_values && value_contains(kv, &finder)));
            Ok(page)
        })
        .await?;
        progress.keys.extend(page.iter().take(MATCHES_MAX - found).map(|kv| Key::copy(&kv.key)));
        found += page.len();
        if reported.elapsed() > PROGRESS_INTERVAL {
            output.send(json!(progress)).await;
            progress.keys.clear();
            reported = Instant::now();
        }
    }

    progress.end = Some(if found > MATCHES_MAX { End::More } else { End::Complete });
    output.send(json!(progress)).await;
    Ok(())
}

fn finder_of(pattern: &[u8]) -> Finder<'static> {
    Finder::new(&lowercase(pattern, pattern)).into_owned()
}

fn contains(bytes: &[u8], finder: &Finder<'_>) -> bool {
    finder.find(&lowercase(bytes, finder.needle())).is_some()
}

/// Bytes that are not UTF-8 stay as they are. A `pattern` with such bytes may mean a part of a character, so then only
/// ASCII letters change.
fn lowercase(bytes: &[u8], pattern: &[u8]) -> Vec<u8> {
    if bytes.is_ascii() || str::from_utf8(pattern).is_err() {
        return bytes.to_ascii_lowercase();
    }
    let mut lower = Vec::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        // The lower case of a sigma depends on its place in the word, which a part of the word does not show.
        lower.extend(chunk.valid().to_lowercase().replace('ς', "σ").as_bytes());
        lower.extend(chunk.invalid());
    }
    lower
}

fn value_contains(kv: &KeyValue, finder: &Finder<'_>) -> bool {
    if secrets::is_below_secrets(&kv.key) || secrets::names_secret_kind(&kv.value) {
        return false;
    }
    let is_in_bytes = contains(&kv.value, finder);
    if !is_in_bytes && kv.value.len() > DECODED_BYTES_MAX {
        return false;
    }
    match kubernetes::decode(&kv.value) {
        Decoded::Object(object) | Decoded::UnknownKind(object) if object.is_secret() => false,
        Decoded::TooComplex if kubernetes::is_protobuf(&kv.value) => is_in_bytes,
        Decoded::Plain(_) => is_in_bytes,
        // A damaged or encrypted value may be a Secret.
        decoded if decoded.content().is_none() => false,
        decoded => {
            let is_in = |form: Option<String>| form.is_some_and(|form| contains(form.as_bytes(), finder));
            is_in_bytes || is_in(yaml_form(&kv.value, &decoded)) || is_in(json_form(&kv.value, &decoded))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_is_found_in_any_case_and_bytes_as_they_are() {
        let finds = |pattern: &[u8], bytes: &[u8]| contains(bytes, &finder_of(pattern));
        assert!(finds("ärGer".as_bytes(), "Ärger".as_bytes()));
        assert!(finds(b"\x00\xd0", b"\x00\xd0\xa0"));
        assert!(!finds(b"\xa4", "Ä".as_bytes()));
    }
}
