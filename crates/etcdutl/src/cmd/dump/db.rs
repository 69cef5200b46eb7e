//! `etcdutl dump db`

use std::path::PathBuf;

use backend::Bucket;
use bytes::Bytes;
use cli::failure::{Failure, code};
use cli::flag::{flag, values};
use cli::{Flags, Kind};
use mvcc::{RecordKey, Revision};
use prost::Message;
use proto::authpb::{Role, User};
use proto::etcdserverpb::AlarmMember;
use proto::leasepb::Lease;
use proto::mvccpb::KeyValue;
use serde_json::Value;

use super::request::permission;
use super::{DECODE, Printer, Record, ValueForm, check_value};
use crate::{Command, file};

pub static COMMAND: Command = Command {
    usage: "db <filename or data directory>",
    about: "Prints the records of a database or snapshot",
    flags: &[
        values(
            &[
                "alarm",
                "auth",
                "authRoles",
                "authUsers",
                "cluster",
                "key",
                "lease",
                "members",
                "members_removed",
                "meta",
            ],
            flag("bucket", Kind::Text, "", "only this bucket"),
        ),
        flag("prefix", Kind::Text, "", "only keys with this prefix, in the bucket key"),
        flag("from-revision", Kind::Int, "0", "only revisions from this one on, in the bucket key"),
        flag("to-revision", Kind::Int, "0", "only revisions up to this one, in the bucket key"),
        DECODE,
    ],
    run: Some(run),
    ..Command::DEFAULTS
};

fn run(flags: &Flags, args: &[Bytes]) -> Result<(), Failure> {
    let [arg] = args else { return Err(Failure::args("dump db requires exactly one argument")) };
    let mut path: PathBuf = file::path(arg);
    if path.is_dir() {
        path = file::db(&path)?;
    }
    file::exists(&path)?;

    let mut printer = Printer::new(flags)?;
    let only_keys = ["prefix", "from-revision", "to-revision"].iter().any(|name| flags.changed(name));
    let buckets: Vec<Bucket> = match flags.text("bucket") {
        "" if only_keys => vec![Bucket::Key],
        "" => Bucket::BY_NAME.to_vec(),
        name => {
            check_value(flags, "bucket", name)?;
            Bucket::BY_NAME.into_iter().filter(|bucket| bucket.name() == name).collect()
        }
    };

    let reader = file::read(&path, flags).map_err(|error| file::backend_failure(&path, error))?;
    let tx = reader.read();
    let mut releaser = file::PageReleaser::new(&tx);
    let filter = Filter::new(flags);
    let form = ValueForm::new(flags);

    for bucket in buckets {
        tx.for_each(bucket, &[], None, |key, value| {
            releaser.add(key.len() + value.len());
            let record = match bucket {
                Bucket::Key => filter.record(key, value, form)?,
                _ => Some(describe(bucket, key, value)?),
            };
            if let Some(record) = record {
                printer.print(record)?;
            }
            Ok::<(), Problem>(())
        })
        .map_err(|Problem(text)| {
            let text = format!("{}: bucket {}: {text}", path.display(), bucket.name());
            Failure::new(code::GENERAL, text)
        })?;
    }
    Ok(printer.finish()?)
}

/// Why a record is invalid.
pub struct Problem(pub String);

impl<E: std::error::Error> From<E> for Problem {
    fn from(error: E) -> Problem {
        Problem(error.to_string())
    }
}

/// Selects records of the bucket `key`.
struct Filter<'a> {
    prefix: &'a str,
    from: i64,
    to: i64,
}

impl<'a> Filter<'a> {
    fn new(flags: &'a Flags) -> Filter<'a> {
        let to = if flags.changed("to-revision") { flags.int("to-revision") } else { i64::MAX };
        Filter { prefix: flags.text("prefix"), from: flags.int("from-revision"), to }
    }

    fn record(&self, key: &[u8], value: &[u8], form: ValueForm) -> Result<Option<Record>, Problem> {
        let malformed = || Problem(format!("malformed revision {}", golang::quote(key)));
        let RecordKey { revision, tombstone } = RecordKey::from_bytes(key).ok_or_else(malformed)?;
        if !(self.from..=self.to).contains(&revision.main) {
            return Ok(None);
        }

        let kv = KeyValue::decode(value)?;
        if !kv.key.starts_with(self.prefix.as_bytes()) {
            return Ok(None);
        }

        let record =
            bucket_record(Bucket::Key).with("revision", revision.to_string()).with_bytes("key", &kv.key);
        if tombstone {
            return Ok(Some(record.with("deleted", true)));
        }

        let record = record
            .with_value(&kv.value, form)
            .with("create_revision", kv.create_revision)
            .with("mod_revision", kv.mod_revision)
            .with("version", kv.version);
        Ok(Some(match kv.lease {
            0 => record,
            lease => record.with_lease("lease", lease),
        }))
    }
}

fn bucket_record(bucket: Bucket) -> Record {
    Record::default().with("bucket", bucket.name())
}

/// Describes a record of any bucket except `key`.
pub fn describe(bucket: Bucket, key: &[u8], value: &[u8]) -> Result<Record, Problem> {
    let record = bucket_record(bucket);
    Ok(match bucket {
        Bucket::Lease => {
            let lease = Lease::decode(value)?;
            record
                .with_lease("id", lease.id)
                .with("ttl", lease.ttl)
                .with("remaining_ttl", lease.remaining_ttl)
        }
        Bucket::Alarm => {
            let alarm = AlarmMember::decode(key)?;
            record.with("member", format!("{:x}", alarm.member_id)).with("alarm", alarm.alarm().as_str_name())
        }
        Bucket::AuthUsers => record.with_bytes("user", key).with("roles", User::decode(value)?.roles),
        Bucket::AuthRoles => {
            let permissions: Vec<Value> =
                Role::decode(value)?.key_permission.iter().map(|one| permission(one).into()).collect();
            record.with_bytes("role", key).with("permissions", permissions)
        }
        // This text can have eight bytes too.
        Bucket::Meta if key == backend::schema::meta::EMULATION => {
            record.with_bytes("key", key).with_bytes("value", value)
        }
        _ => simple_value(record.with_bytes("key", key), value),
    })
}

/// Adds a number, a revision, JSON or text.
fn simple_value(record: Record, value: &[u8]) -> Record {
    if let Ok(bytes) = <[u8; 8]>::try_from(value) {
        return record.with("value", u64::from_be_bytes(bytes));
    }
    if let Some(revision) = Revision::from_bytes(value) {
        return record.with("value", revision.to_string());
    }
    match serde_json::from_slice::<Value>(value) {
        Ok(json @ Value::Object(_)) => record.with("value", json),
        _ => record.with_bytes("value", value),
    }
}
