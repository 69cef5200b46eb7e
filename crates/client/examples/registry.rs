//! Registers this process on 127.0.0.1:2379 for as long as it runs, and shows the others as they come and go.
#![expect(clippy::print_stdout, reason = "an example shows its result")]
use client::{Client, Error, Options, Session};
use futures_util::TryStreamExt;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Error> {
    let client = Client::connect(Options::new(["127.0.0.1:2379"])).await?;
    let (kv, session) = (client.kv(), Session::open(&client, 5).await?);
    let mut events = kv.watch_prefix("services/").await?;
    println!("{} others are running", kv.get_prefix("services/").await?.len());
    kv.put_with_lease(format!("services/{}", std::process::id()), "ready", session.lease()).await?;
    while let Some(event) = events.try_next().await? {
        println!("{:?} {:?}", event.r#type(), event.kv.unwrap_or_default().key);
    }
    Ok(())
}
