//! `benchmark mvcc put`: measures the storage of a server without the server.
use std::time::{Duration, Instant};

use bytes::Bytes;
use cli::flag::{default, flag};
use cli::{Flags, Kind};
use fastrand::Rng;
use prost::Message;
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::{InternalRaftRequest, PutRequest, RequestHeader, RequestOp, TxnRequest};

use super::recorder::{OperationCounter, Recorder, Section};
use super::{Command, KEY_SIZE, Run, TOTAL, TXN_OPS};
use crate::{Result, storage};

pub static COMMAND: Command = Command {
    usage: "mvcc",
    about: "Measures the storage without a server",
    shared: &[
        flag("batch-interval", Kind::Int, "100", "maximum time between commits in milliseconds"),
        flag("batch-limit", Kind::Int, "10000", "maximum number of puts or transactions per commit"),
    ],
    subcommands: &[&PUT],
    ..Command::DEFAULTS
};

static PUT: Command = Command {
    usage: "put",
    about: "Measures puts",
    flags: &[
        default("64", KEY_SIZE),
        default("100", TOTAL),
        flag("txn", Kind::Bool, "false", "put in transactions"),
        TXN_OPS,
        flag("value-size", Kind::Int, "64", "length of a value in bytes"),
    ],
    run: Some(Run::Other(run)),
    ..Command::DEFAULTS
};

fn run(flags: &Flags, _: &[Bytes]) -> Result<()> {
    super::reject(flags, &["compare", "report"], "on mvcc put")?;
    let count = |name| flags.int(name).max(0) as u64;
    let puts = if flags.is_on("txn") { count("txn-ops").max(1) } else { 1 };

    let interval = Duration::from_millis(count("batch-interval"));
    let limit = count("batch-limit");
    let mut random = Rng::with_seed(puts);
    let dir = tempfile::tempdir()?;
    let mut bytes = |flag| (0..count(flag)).map(|_| random.u8(..)).collect::<Bytes>();
    let value = bytes("value-size");
    let mut store = storage::open_store(dir.path())?;

    let mut counter = OperationCounter::new("put", count("total"));
    let mut recorder = Recorder::new("put");
    let mut committed = Instant::now();
    let mut uncommitted = 0;
    while let Some(number) = counter.take() {
        let put = |_| PutRequest { key: bytes("key-size"), value: value.clone(), ..PutRequest::default() };
        let entry = entry(number + 1, (0..puts).map(put).collect(), flags.is_on("txn"));
        let start = Instant::now();
        storage::apply_entry(&mut store, number + 1, &entry)?;
        uncommitted += 1;
        if uncommitted >= limit || committed.elapsed() >= interval {
            store.commit()?;
            committed = Instant::now();
            uncommitted = 0;
        }
        let share = start.elapsed() / puts as u32;
        for _ in 0..puts {
            recorder.record_latency(start, share);
        }
    }
    super::print(flags, &[Section::new("", recorder.finish())])
}

/// Encodes puts as an entry of the log.
fn entry(id: u64, mut puts: Vec<PutRequest>, is_txn: bool) -> Bytes {
    let header = Some(RequestHeader { id, ..RequestHeader::default() });
    let request = if is_txn {
        let operation = |put| RequestOp { request: Some(Request::RequestPut(put)) };
        let success = puts.into_iter().map(operation).collect();
        let txn = Some(TxnRequest { success, ..TxnRequest::default() });
        InternalRaftRequest { header, txn, ..InternalRaftRequest::default() }
    } else {
        InternalRaftRequest { header, put: puts.pop(), ..InternalRaftRequest::default() }
    };
    request.encode_to_vec().into()
}
