//! Registers this process on 127.0.0.1:2379 for as long as it runs, and shows the others as they come and go.
#![expect(clippy::print_stdout, reason = "an example shows its result")]
use client::{Client, Error, Options, Session, Update};
use futures_util::TryStreamExt;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Error> {
    let client = Client::connect(Options::new(["127.0.0.1:2379"])).await?;
    let kv = client.kv();
    let session = Session::open(&client, 5).await?;
    kv.put_with_lease(format!("services/{}", std::process::id()), "ready", session.lease()).await?;
    let mut updates = kv.follow_prefix("services/").await?;
    while let Some(update) = updates.try_next().await? {
        match update {
            Update::Reset => println!("these services are registered:"),
            Update::Put(service) => println!("+ {:?}", service.key),
            Update::Delete(service) => println!("- {:?}", service.key),
            _ => {}
        }
    }
    Ok(())
}
