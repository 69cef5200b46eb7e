//! Registers the address in its argument below `services/web/`, and prints all addresses whenever they change.
#![expect(clippy::print_stdout, clippy::print_stderr, reason = "an example shows its result")]
use std::collections::BTreeMap;
use std::time::Duration;

use client::{Client, Error, Options, Session, Update};
use futures_util::TryStreamExt;

const PREFIX: &str = "services/web/";

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let address = std::env::args().nth(1).ok_or("usage: registry ADDRESS")?;
    // Without a timeout, the program waits for a cluster that is down when it starts.
    let client = Client::connect(Options::from_env()?).await?.with_timeout(None);

    let registrations = async {
        loop {
            if let Err(error) = register(&client, &address).await {
                eprintln!("registering again: {error}");
            }
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    };
    tokio::select! {
        result = discover(&client) => Ok(result?),
        never = registrations => never,
    }
}

/// Keeps the address registered until its lease is lost.
async fn register(client: &Client, address: &str) -> Result<(), Error> {
    let ttl_seconds = 10;
    let session = Session::open(client, ttl_seconds).await?;
    let put = client.kv().put_with_lease(format!("{PREFIX}{address}"), address, session.lease()).await;
    if put.is_ok() {
        session.expired().await;
    }
    // A session is renewed until it is closed, even if the put has failed.
    put.and(session.close().await)
}

async fn discover(client: &Client) -> Result<(), Error> {
    let mut updates = client.kv().follow_prefix(PREFIX).await?;
    let mut instances = BTreeMap::new();
    let mut is_complete = false;
    while let Some(update) = updates.try_next().await? {
        match update {
            Update::Reset => {
                instances.clear();
                is_complete = false;
            }
            Update::Put(kv) => drop(instances.insert(kv.key, kv.value)),
            Update::Delete(kv) => drop(instances.remove(&kv.key)),
            Update::Synced => is_complete = true,
            _ => {}
        }

        if is_complete {
            let addresses =
                Vec::from_iter(instances.values().map(|address| String::from_utf8_lossy(address)));
            println!("instances: {}", addresses.join(" "));
        }
    }
    Ok(())
}
