//! `etcdctl check datascale`: writes many keys and measures how much memory the server needs for them.
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use bytes::Bytes;
use client::Client;
use proto::etcdserverpb::PutRequest;

use super::{Errors, check_unused, clean_up, error_lines, load};
use crate::call::Call;
use crate::command::{Command, DEFAULTS};
use crate::failure::{Failure, code};
use crate::flag::{Kind, flag};

pub static COMMAND: Command = Command {
    usage: "datascale [options]",
    about: "Write many keys and print how much memory the server needs for them",
    details: "Write many keys and print how much memory the server at the first endpoint needs for them.",
    flags: &[
        super::AUTO_COMPACT,
        super::AUTO_DEFRAG,
        super::LOAD,
        flag(
            "prefix",
            Kind::Text,
            "/etcdctl-check-datascale/",
            "prefix for the written keys; must be unused",
        ),
    ],
    run: Some(|call| Box::pin(datascale(call))),
    ..DEFAULTS
};

/// The numbers of keys and of clients for each value of `--load`.
const LOADS: [(u32, u32); 4] = [(10_000, 50), (100_000, 200), (1_000_000, 500), (3_000_000, 1000)];
const KEY_BYTES: usize = 512;
const VALUE_BYTES: usize = 512;
const METRIC: &str = "process_resident_memory_bytes";

async fn datascale(mut call: Call) -> Result<(), Failure> {
    let (keys, clients) = load(call.flags.text("load"), LOADS)?;
    let session = call.waiting_session().await?;
    let prefix = Bytes::from(call.flags.text("prefix").to_owned());
    check_unused(&session, &prefix, "").await?;

    let before = memory(&session.client, "before").await?;
    println!(
        "Start data scale check for work load [{keys} key-value pairs, {} bytes per key-value, {clients} concurrent \
         clients].",
        KEY_BYTES + VALUE_BYTES
    );

    let errors = write(&session.client, &prefix, keys, clients).await;
    let after = memory(&session.client, "after").await;
    // The keys are deleted even if something else has failed.
    clean_up(&call, &session, &prefix).await?;

    let errors = errors?;
    let after = after?;
    if !errors.is_empty() {
        for line in error_lines(&errors) {
            println!("{line}");
        }
        return Err(Failure::silent(code::GENERAL));
    }

    println!("PASS: Approximate system memory used : {:.2} MB.", (after - before) / f64::from(1 << 20));
    Ok(())
}

/// Writes `keys` keys with `clients` concurrent requests. Returns how often each error occurred.
async fn write(client: &Client, prefix: &Bytes, keys: u32, clients: u32) -> Result<Errors, Failure> {
    let progress = Arc::new(terminal::progress::steps("writing", keys.into()));
    let next = Arc::new(AtomicU32::new(0));
    let value = Bytes::from(vec![b'v'; VALUE_BYTES]);

    let mut tasks = tokio::task::JoinSet::new();
    for _ in 0..clients {
        let client = client.clone();
        let prefix = prefix.clone();
        let value = value.clone();
        let next = next.clone();
        let progress = progress.clone();

        tasks.spawn(async move {
            let mut errors = Vec::new();
            loop {
                let number = next.fetch_add(1, Ordering::Relaxed);
                if number >= keys {
                    return errors;
                }
                let key = super::key(&prefix, number, KEY_BYTES);
                let request = PutRequest { key, value: value.clone(), ..PutRequest::default() };
                if let Err(error) = client.put(request).await {
                    errors.push(error.to_string());
                }
                progress.add(1);
            }
        });
    }

    let mut errors = Errors::new();
    while let Some(task) = tasks.join_next().await {
        for error in task? {
            *errors.entry(error).or_default() += 1;
        }
    }
    Ok(errors)
}

/// Returns the resident memory of the server at the first endpoint in bytes.
async fn memory(client: &Client, phase: &str) -> Result<f64, Failure> {
    let metrics = client.http_get("/metrics").await.unwrap_or_default().into_body();
    let value = metrics.lines().find_map(|line| line.strip_prefix(METRIC)?.trim().parse::<f64>().ok());
    value.filter(|bytes| *bytes > 0.0).ok_or_else(|| {
        println!("FAIL: Could not read {METRIC} {phase} the put operations.");
        Failure::silent(code::GENERAL)
    })
}
