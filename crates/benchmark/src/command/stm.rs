//! `benchmark stm`: software transactional memory, as in etcd's Go client. A transaction reads its keys one by one and
//! commits its writes if the keys have not changed; otherwise it starts over.
mod locked;
mod transaction;

use std::collections::BTreeSet;
use std::time::Instant;

use bytes::Bytes;
use cli::flag::{flag, values};
use cli::{Kind, help};
use fastrand::Rng;
use prost::Message;
use proto::etcdserverpb::TxnResponse;

use super::job::{Job, Responses};
use super::keys::Keys;
use super::recorder::{OperationCounter, Recorder, Section};
use super::{Command, RATE, ROOT, Run, TOTAL, VAL_SIZE};
use crate::Result;
use crate::load::Operations;
use crate::request;
use locked::Lock;
use transaction::Transaction;

const KEY_BYTES: i64 = 16;

pub static COMMAND: Command = Command {
    usage: "stm",
    about: "Measures software transactional memory",
    flags: &[
        values(
            &["c", "r", "s", "ss"],
            flag(
                "isolation",
                Kind::Text,
                "r",
                "read committed (c), repeatable reads (r), serializable (s) or serializable snapshot (ss)",
            ),
        ),
        flag("keys", Kind::Int, "1", "number of different keys"),
        flag("keys-per-txn", Kind::Int, "1", "number of keys that a transaction reads"),
        RATE,
        values(
            &["stm", "lock-client", "lock-rpc"],
            flag(
                "stm-locker",
                Kind::Text,
                "stm",
                "no lock (stm), or one lock for all transactions, taken by the client (lock-client) or server (lock-rpc)",
            ),
        ),
        TOTAL,
        flag("txn-wr-percent", Kind::Int, "50", "percentage of its keys that a transaction writes"),
        VAL_SIZE,
    ],
    run: Some(Run::Load(run)),
    ..Command::DEFAULTS
};

fn run(job: &Job<'_>) -> Result<Vec<Section>> {
    let settings = Settings::new(job)?;
    let recorder = match job.flags.text("stm-locker") {
        "stm" => run_without_lock(job, settings)?,
        "lock-client" => locked::run(job, settings, Lock::Client)?,
        "lock-rpc" => locked::run(job, settings, Lock::Rpc)?,
        other => return Err(format!("unexpected stm locker {}", golang::quote(other)).into()),
    };
    Ok(vec![Section::new("", recorder.finish())])
}

fn run_without_lock(job: &Job<'_>, settings: Settings) -> Result<Recorder> {
    let mut load = Stm {
        settings,
        random: Rng::with_seed(job.count("total")),
        transactions: (0..job.clients()).map(|_| Transaction::default()).collect(),
        counter: OperationCounter::new("stm", job.count("total")),
        recorder: Recorder::new("stm"),
    };
    job.drive(&mut load, job.clients(), job.count("rate"), Responses::Keep)?;
    Ok(load.recorder)
}

struct Settings {
    keys: Keys,
    keys_per_txn: usize,
    /// Number of keys that a transaction writes.
    writes: usize,
    value: Bytes,
    /// Whether a transaction only commits if the keys that it has read are unchanged.
    checks_reads: bool,
    /// Whether a transaction only commits if the keys that it writes are unchanged.
    checks_writes: bool,
    /// Whether all reads of a transaction show the same revision.
    is_serializable: bool,
}

impl Settings {
    fn new(job: &Job<'_>) -> Result<Settings> {
        let keys = job.flags.int("keys");
        let per_txn = job.flags.int("keys-per-txn");
        let percent = job.flags.int("txn-wr-percent");
        if keys <= 0 {
            return Err(format!("expected positive --keys, got ({keys})").into());
        }
        if !(0..=100).contains(&percent) {
            return Err(format!("expected [0, 100] --txn-wr-percent, got ({percent})").into());
        }
        if !(0..=keys).contains(&per_txn) {
            return Err(format!("expected --keys-per-txn between 0 and {keys}, got ({per_txn})").into());
        }

        let (checks_reads, checks_writes, is_serializable) = match job.flags.text("isolation") {
            "c" => (false, false, false),
            "r" => (true, false, false),
            "s" => (true, false, true),
            "ss" => (true, true, true),
            _ => return Err(help::usage(&[&ROOT, &COMMAND]).into()),
        };
        Ok(Settings {
            keys: Keys::with_size(KEY_BYTES, keys as u64)?,
            keys_per_txn: per_txn as usize,
            writes: (per_txn * percent / 100) as usize,
            value: request::value(job.count("val-size") as usize),
            checks_reads,
            checks_writes,
            is_serializable,
        })
    }

    /// Returns a new transaction with random keys.
    fn transaction(&self, random: &mut Rng) -> Transaction {
        let mut chosen = BTreeSet::new();
        while chosen.len() < self.keys_per_txn {
            chosen.insert(random.u64(..self.keys.space));
        }
        Transaction::new(chosen.into_iter().map(|number| self.keys.key(number)).collect())
    }
}

struct Stm {
    settings: Settings,
    random: Rng,
    /// One per client.
    transactions: Vec<Transaction>,
    counter: OperationCounter,
    recorder: Recorder,
}

impl Operations for Stm {
    fn start(&mut self, client: u32, request: &mut Vec<u8>) -> Option<&'static str> {
        self.counter.take()?;
        let transaction = &mut self.transactions[client as usize];
        *transaction = self.settings.transaction(&mut self.random);
        request::push(&transaction.next(&self.settings), request);
        Some(request::TXN)
    }

    fn proceed(
        &mut self,
        client: u32,
        response: &[u8],
        request: &mut Vec<u8>,
    ) -> std::result::Result<Option<&'static str>, String> {
        let transaction = &mut self.transactions[client as usize];
        let response = TxnResponse::decode(response).map_err(|error| error.to_string())?;
        if transaction.handle(&response, &self.settings) {
            return Ok(None);
        }
        request::push(&transaction.next(&self.settings), request);
        Ok(Some(request::TXN))
    }

    fn complete(&mut self, _: u32, started: Instant, result: std::result::Result<(), String>) {
        self.recorder.record(started, result);
    }
}
