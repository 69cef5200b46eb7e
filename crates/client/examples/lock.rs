//! Increments the key `counter` under a lock, again and again.
#![expect(clippy::print_stdout, clippy::print_stderr, reason = "an example shows its result")]
use std::error::Error;
use std::time::Duration;

use client::{Client, Op, Options, Txn};
use tokio::time::sleep;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    let client = Client::connect(Options::from_env()?).await?;
    loop {
        if let Err(error) = increment(&client).await {
            eprintln!("trying again: {error}");
            sleep(Duration::from_secs(1)).await;
        }
    }
}

async fn increment(client: &Client) -> Result<(), Box<dyn Error>> {
    // An early return drops the guard, which releases the lock.
    let lock = client.acquire("locks/counter", Duration::from_secs(10)).await?;
    println!("locked with fencing token {}", lock.fencing_token());

    let count = match client.kv().get("counter").await? {
        Some(old) => str::from_utf8(&old.value)?.parse::<u64>()? + 1,
        None => 1,
    };
    // This stands for work, during which the lock may be lost.
    sleep(Duration::from_secs(1)).await;

    let fenced = Txn::new().when(lock.is_held()).then(Op::put("counter", count.to_string()));
    if client.kv().txn(fenced).await?.succeeded {
        println!("wrote {count}");
    } else {
        println!("lost the lock, and wrote nothing");
    }
    Ok(lock.release().await?)
}
