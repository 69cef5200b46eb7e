//! Estimates which key prefixes have the most changes.
use std::collections::BTreeMap;

use client::{Client, range};
use proto::etcdserverpb::WatchCreateRequest;
use tokio::sync::mpsc;

use crate::members::reason;

/// Maximum number of changes counted between two samples. Counting more would hardly improve the estimate.
const CHANGES_MAX: usize = 1000;
const PREFIXES_MAX: usize = 8;

/// Prefixes with their shares of all changes, largest first, or why they are not known.
pub type PrefixShares = Result<Vec<(String, f64)>, String>;

/// A watch on all keys, which is only open until enough changes are counted.
pub struct Changes(mpsc::Receiver<Result<String, String>>);

impl Changes {
    pub fn watch(client: Client) -> Changes {
        let (sender, receiver) = mpsc::channel(CHANGES_MAX);
        tokio::spawn(async move {
            if let Err(error) = send_prefixes(&client, &sender).await {
                // Repeats the error for every sample, until the receiver is dropped.
                let error = reason(&error);
                while sender.send(Err(error.clone())).await.is_ok() {}
            }
        });
        Changes(receiver)
    }

    /// Returns the shares of the changes since the last call.
    pub fn take(&mut self) -> PrefixShares {
        let mut counts: BTreeMap<String, u32> = BTreeMap::new();
        while let Ok(prefix) = self.0.try_recv() {
            *counts.entry(prefix?).or_default() += 1;
        }

        let all: u32 = counts.values().sum();
        let mut shares: Vec<(String, f64)> =
            counts.into_iter().map(|(prefix, count)| (prefix, f64::from(count) / f64::from(all))).collect();
        shares.sort_by(|left, right| right.1.total_cmp(&left.1));
        shares.truncate(PREFIXES_MAX);
        Ok(shares)
    }
}

/// Sends the prefix of each changed key. While the channel is full, no watch is open.
async fn send_prefixes(
    client: &Client,
    sender: &mpsc::Sender<Result<String, String>>,
) -> Result<(), client::Error> {
    // Each sample empties the whole channel, so this waits for the next sample.
    while sender.reserve_many(CHANGES_MAX).await.is_ok() {
        let (key, range_end) = range::prefix(b"");
        let mut watcher =
            client.watch(WatchCreateRequest { key, range_end, ..WatchCreateRequest::default() });
        while sender.capacity() > 0 {
            let response = tokio::select! {
                response = watcher.next() => response?,
                () = sender.closed() => return Ok(()),
            };
            let Some(response) = response else { break };
            for key in response.events.iter().filter_map(|event| Some(&event.kv.as_ref()?.key)) {
                // Changes beyond the limit are not counted.
                let _ = sender.try_send(Ok(prefix_of(key)));
            }
        }
    }
    Ok(())
}

/// Returns a key up to its last slash.
fn prefix_of(key: &[u8]) -> String {
    let end = key.iter().rposition(|byte| *byte == b'/').map_or(0, |at| at + 1);
    match &key[..end] {
        b"" => "(without /)".to_owned(),
        prefix => String::from_utf8_lossy(prefix).into_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shares_are_those_since_the_last_call() {
        let (sender, receiver) = mpsc::channel(9);
        let mut changes = Changes(receiver);
        for key in ["/a/1", "/b/x/2", "/a/3", "/a/3", "c"] {
            sender.try_send(Ok(prefix_of(key.as_bytes()))).unwrap();
        }
        let share = |prefix: &str, share| (prefix.to_owned(), share);
        assert_eq!(
            changes.take(),
            Ok(vec![share("/a/", 0.6), share("(without /)", 0.2), share("/b/x/", 0.2)])
        );
        assert_eq!(changes.take(), Ok(vec![]));
        sender.try_send(Err("permission denied".to_owned())).unwrap();
        assert_eq!(changes.take(), Err("permission denied".to_owned()));
    }
}
