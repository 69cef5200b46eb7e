//! Campaigns in the election `elections/scheduler` under the name in its argument, and prints each leader.
#![expect(clippy::print_stdout, clippy::print_stderr, reason = "an example shows its result")]
use std::time::Duration;

use client::{Client, Election, Error, Options};
use futures_util::TryStreamExt;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let name = std::env::args().nth(1).ok_or("usage: election NAME")?;
    let client = Client::connect(Options::from_env()?).await?;
    let election = client.election("elections/scheduler");

    let campaigns = async {
        loop {
            if let Err(error) = lead(&election, &name).await {
                eprintln!("trying again: {error}");
            }
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    };
    tokio::select! {
        result = observe(&election) => Ok(result?),
        never = campaigns => never,
    }
}

async fn lead(election: &Election, name: &str) -> Result<(), Error> {
    let leadership = election.campaign(name, Duration::from_secs(10)).await?;
    println!("started to lead");
    // Do the leader's work in a `select!` with this call, and fence its writes with `leadership.is_held()`.
    leadership.lost().await;
    println!("stopped leading");
    Ok(())
}

async fn observe(election: &Election) -> Result<(), Error> {
    let mut leaders = election.observe();
    while let Some(leader) = leaders.try_next().await? {
        if let Some(leader) = leader {
            println!("the leader is {}", String::from_utf8_lossy(&leader.value));
        }
    }
    Ok(())
}
