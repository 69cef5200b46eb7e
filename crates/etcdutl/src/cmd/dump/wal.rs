//! `etcdutl dump wal`

use std::path::PathBuf;

use bytes::Bytes;
use cli::failure::{Failure, code};
use cli::flag::{flag, values};
use cli::{Flags, Kind};
use disk::OsDisk;
use wal::{Content, RecordAt, Wal, codec};

use super::request::{DecodedEntry, Range, describe};
use super::{DECODE, Printer, Record, ValueForm, check_value, conf_state};
use crate::{Command, file};

pub static COMMAND: Command = Command {
    usage: "wal <data directory or WAL directory>",
    about: "Prints the records of a write-ahead log",
    flags: &[
        flag("from-index", Kind::Uint, "0", "only entries from this index on"),
        flag("to-index", Kind::Uint, "0", "only entries up to this index"),
        flag("term", Kind::Uint, "0", "only entries of this term"),
        values(
            &[
                "alarm",
                "auth_disable",
                "auth_enable",
                "auth_role_add",
                "auth_role_delete",
                "auth_role_get",
                "auth_role_grant_permission",
                "auth_role_list",
                "auth_role_revoke_permission",
                "auth_status",
                "auth_user_add",
                "auth_user_change_password",
                "auth_user_delete",
                "auth_user_get",
                "auth_user_grant_role",
                "auth_user_list",
                "auth_user_revoke_role",
                "authenticate",
                "cluster_member_attr_set",
                "cluster_version_set",
                "compaction",
                "conf_change",
                "conf_change_v2",
                "crc",
                "delete_range",
                "downgrade_info_set",
                "empty",
                "lease_checkpoint",
                "lease_grant",
                "lease_revoke",
                "metadata",
                "put",
                "range",
                "snapshot",
                "state",
                "txn",
                "unknown",
                "v2",
            ],
            flag("kind", Kind::List, "", "only records of these kinds, for example put,txn,conf_change"),
        ),
        flag(
            "prefix",
            Kind::Text,
            "",
            "only requests for keys with this prefix, or for ranges that include some",
        ),
        DECODE,
    ],
    run: Some(run),
    ..Command::DEFAULTS
};

fn run(flags: &Flags, args: &[Bytes]) -> Result<(), Failure> {
    let [arg] = args else { return Err(Failure::args("dump wal requires exactly one argument")) };
    let mut dir: PathBuf = file::path(arg);
    file::exists(&dir)?;
    if !Wal::exists(&OsDisk, &dir) {
        dir = file::wal_dir(&dir);
    }

    let mut printer = Printer::new(flags)?;
    let filter = Filter::new(flags);
    filter.kinds.iter().try_for_each(|kind| check_value(flags, "kind", kind))?;
    let form = ValueForm::new(flags);

    let mut failed = None;
    wal::records(&OsDisk, &dir, |record| {
        if failed.is_none() {
            failed = print(&record, &filter, form, &mut printer).err();
        }
    })?;
    match failed {
        Some(failure) => Err(failure),
        None => Ok(printer.finish()?),
    }
}

struct Filter<'a> {
    from: u64,
    to: u64,
    term: Option<u64>,
    kinds: Vec<String>,
    prefix: &'a str,
    /// Whether only entries can match.
    only_entries: bool,
}

impl<'a> Filter<'a> {
    fn new(flags: &'a Flags) -> Filter<'a> {
        let given = |name| flags.changed(name).then(|| flags.uint(name));
        Filter {
            from: flags.uint("from-index"),
            to: given("to-index").unwrap_or(u64::MAX),
            term: given("term"),
            kinds: flags.list("kind"),
            prefix: flags.text("prefix"),
            only_entries: ["from-index", "to-index", "term", "prefix"].iter().any(|name| flags.changed(name)),
        }
    }

    fn matches_kind(&self, kind: &str) -> bool {
        self.kinds.is_empty() || self.kinds.iter().any(|selected| selected == kind)
    }

    fn matches_keys(&self, ranges: &[Range]) -> bool {
        let prefix = self.prefix.as_bytes();
        prefix.is_empty() || ranges.iter().any(|(key, end)| audit::policy::overlaps(prefix, key, end))
    }
}

fn print(
    record: &RecordAt,
    filter: &Filter<'_>,
    form: ValueForm,
    printer: &mut Printer,
) -> Result<(), Failure> {
    let damaged = |what: String| {
        let text = format!("{} is damaged at offset {}: {what}", record.file.display(), record.offset);
        Failure::new(code::GENERAL, text)
    };
    let tagged = |kind: &str| Record::default().with("kind", kind);

    let (kind, line) = match record.content().map_err(damaged)? {
        Content::Entry(entry) => {
            let is_outside = entry.index.0 < filter.from
                || entry.index.0 > filter.to
                || filter.term.is_some_and(|term| term != entry.term.0);
            if is_outside {
                return Ok(());
            }

            let DecodedEntry { kind, record: mut described, ranges } = describe(&entry, form);
            if !filter.matches_keys(&ranges) {
                return Ok(());
            }

            let mut line =
                Record::default().with("index", entry.index.0).with("term", entry.term.0).with("kind", kind);
            line.0.append(&mut described.0);
            (kind, line)
        }
        _ if filter.only_entries => return Ok(()),
        Content::Crc => ("crc", tagged("crc").with("crc", record.crc)),
        Content::Metadata(data) => {
            let (member, cluster) =
                codec::decode_metadata(&data).map_err(|error| damaged(error.to_string()))?;
            let line = tagged("metadata").with("member", format!("{:x}", member.0));
            ("metadata", line.with("cluster", format!("{cluster:x}")))
        }
        Content::State(state) => {
            let line = tagged("state").with("term", state.term.0).with("vote", format!("{:x}", state.vote.0));
            ("state", line.with("commit", state.commit.0))
        }
        Content::Snapshot(snapshot) => {
            let line = tagged("snapshot").with("index", snapshot.index.0).with("term", snapshot.term.0);
            ("snapshot", line.with("conf_state", snapshot.conf_state.as_ref().map(conf_state)))
        }
    };

    if filter.matches_kind(kind) { Ok(printer.print(line)?) } else { Ok(()) }
}
