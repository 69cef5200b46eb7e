//! Prints the configuration below `config/` whenever it changes.
#![expect(clippy::print_stdout, reason = "an example shows its result")]
use std::collections::BTreeMap;

use client::{Client, Options, Update};
use futures_util::TryStreamExt;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    // Without a timeout, the program waits for a cluster that is down when it starts.
    let client = Client::connect(Options::from_env()?).await?.with_timeout(None);
    let mut updates = client.kv().follow_prefix("config/").await?;

    let mut config = BTreeMap::new();
    let mut is_complete = false;
    while let Some(update) = updates.try_next().await? {
        match update {
            // The stream begins with a reset, and has another one after a compaction or a restore.
            Update::Reset => {
                config.clear();
                is_complete = false;
            }
            Update::Put(kv) => drop(config.insert(kv.key, kv.value)),
            Update::Delete(kv) => drop(config.remove(&kv.key)),
            Update::Synced => is_complete = true,
            _ => {}
        }

        if is_complete {
            print!("configuration:");
            for (key, value) in &config {
                print!(" {}={}", String::from_utf8_lossy(key), String::from_utf8_lossy(value));
            }
            println!();
        }
    }
    Ok(())
}
