//! Increments a counter on 127.0.0.1:2379, without losing the increments of other processes.
#![expect(clippy::print_stdout, reason = "an example shows its result")]
use client::{Client, Op, Options, Txn, When};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let kv = Client::connect(Options::new(["127.0.0.1:2379"])).await?.kv();
    loop {
        let (unchanged, count) = match kv.get("counter").await? {
            Some(old) => (
                When::modified_at("counter", old.mod_revision),
                str::from_utf8(&old.value)?.parse::<u64>()? + 1,
            ),
            None => (When::absent("counter"), 1),
        };
        if kv.txn(Txn::new().when(unchanged).then(Op::put("counter", count.to_string()))).await?.succeeded {
            println!("{count}");
            return Ok(());
        }
    }
}
