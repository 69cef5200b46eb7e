//! `benchmark txn-put`
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::{PutRequest, RequestOp, TxnRequest};

use super::job::Job;
use super::keys::Keys;
use super::recorder::Section;
use super::{Command, KEY_SIZE, KEY_SPACE_SIZE, RATE, Run, TOTAL, TXN_OPS, VAL_SIZE};
use crate::Result;
use crate::request;

pub static COMMAND: Command = Command {
    usage: "txn-put",
    about: "Measures transactions of puts",
    flags: &[KEY_SIZE, KEY_SPACE_SIZE, RATE, TOTAL, TXN_OPS, VAL_SIZE],
    run: Some(Run::Load(run)),
    ..Command::DEFAULTS
};

fn run(job: &Job<'_>) -> Result<Vec<Section>> {
    let keys = Keys::new(job.flags)?;
    let puts = job.count("txn-ops");
    if puts > keys.space {
        return Err(format!(
            "expected --txn-ops no larger than --key-space-size, got txn-ops({puts}) key-space-size({})",
            keys.space
        )
        .into());
    }
    let value = request::value(job.count("val-size") as usize);
    let measurement = job.measure("txn-put", request::TXN, &mut |number, _, out| {
        let put = |nth| PutRequest { key: keys.key(nth), value: value.clone(), ..PutRequest::default() };
        let numbers = number * puts..(number + 1) * puts;
        let success = numbers.map(|nth| RequestOp { request: Some(Request::RequestPut(put(nth))) }).collect();
        request::push(&TxnRequest { success, ..TxnRequest::default() }, out);
    })?;
    Ok(vec![Section { after: "\n".to_owned(), ..Section::new("", measurement) }])
}
