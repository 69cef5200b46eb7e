//! `etcdctl get`
use std::io::IsTerminal as _;

use bulk::{fits_shell, shell_word};
use bytes::Bytes;
use cli::Format;
use console::Key;
use proto::etcdserverpb::RangeRequest;
use proto::etcdserverpb::range_request::{SortOrder, SortTarget};

use super::{CONSISTENCY, DECODE, is_linearizable};
use crate::call::Call;
use crate::command::{Command, DEFAULTS};
use crate::failure::{Failure, code};
use crate::flag::{Flag, Flags, Kind, flag, values};
use crate::help;
use crate::print::Output;

pub static COMMAND: Command = Command {
    usage: "get [options] <key> [range_end]",
    group: help::KEY_VALUE,
    about: "Read a key or a range of keys",
    flags: FLAGS,
    run: Some(|call| Box::pin(get(call))),
    ..DEFAULTS
};

pub static FLAGS: &[Flag] = &[
    CONSISTENCY,
    flag("count-only", Kind::Bool, "false", "only the number of keys"),
    DECODE,
    flag("from-key", Kind::Bool, "false", "all keys at or after <key>"),
    flag("keys-only", Kind::Bool, "false", "no values"),
    flag("limit", Kind::Int, "0", "at most this many results (0: no limit)"),
    flag("max-create-rev", Kind::Int, "0", "only keys created at or before this revision"),
    flag("max-mod-rev", Kind::Int, "0", "only keys changed at or before this revision"),
    flag("min-create-rev", Kind::Int, "0", "only keys created at or after this revision"),
    flag("min-mod-rev", Kind::Int, "0", "only keys changed at or after this revision"),
    values(&["ASCEND", "DESCEND"], flag("order", Kind::Text, "", "ASCEND or DESCEND")),
    flag("prefix", Kind::Bool, "false", "all keys that begin with <key>"),
    flag("print-value-only", Kind::Bool, "false", "only values; for the simple format"),
    flag("rev", Kind::Int, "0", "read as of this revision"),
    values(
        &["CREATE", "KEY", "MODIFY", "VALUE", "VERSION"],
        flag("sort-by", Kind::Text, "", "CREATE, KEY, MODIFY, VALUE or VERSION"),
    ),
    flag("stream", Kind::Bool, "false", "receive the results as a stream"),
];

async fn get(mut call: Call) -> Result<(), Failure> {
    let request = request(&call.flags, &call.args)?;
    let is_single_key = request.range_end.is_empty();
    let mut session = call.session().await?;
    session.style = session.style.with_decode(&call.flags)?;
    let response = if call.flags.is_on("stream") {
        session.client.range_stream(request).await?
    } else {
        session.client.range(request).await?
    };

    if call.flags.is_on("count-only") && session.style.format != Format::Fields {
        return Err(Failure::args("--count-only is only for `--write-out=fields`"));
    }
    if call.flags.is_on("print-value-only") {
        if session.style.format != Format::Simple {
            return Err(Failure::args("print-value-only is only for `--write-out=simple`"));
        }
        session.style.value_only = true;
    }
    session.show(&Output::Get(&response))?;

    if response.count == 0
        && std::io::stderr().is_terminal()
        && let Some(hint) = hint_for_no_match(&call.args[0], is_single_key)
    {
        eprintln!("Hint: {}", cli::printable(&hint));
    }
    Ok(())
}

/// Returns advice if `key` seems to be meant as something other than its literal bytes.
fn hint_for_no_match(key: &[u8], is_single_key: bool) -> Option<String> {
    let text = std::str::from_utf8(key).ok()?;
    let Key(unescaped) = Key::from(text.to_owned());
    let by_prefix = |prefix: &str| {
        let separator = if prefix.starts_with('-') { "-- " } else { "" };
        format!(
            "For all keys with a prefix, run: etcdctl get --prefix {separator}{}",
            shell_word(prefix.as_bytes())
        )
    };

    if !fits_shell(&unescaped) && unescaped != key {
        Some(r"no key matches. get does not decode \xNN. Use --prefix with the part before it".to_owned())
    } else if unescaped != key {
        Some(format!(r"no key matches. get does not decode \xNN. Write it as {}", shell_word(&unescaped)))
    } else if let Some((prefix, _)) = text.split_once('*') {
        Some(format!("no key matches, and * is not a wildcard. {}", by_prefix(prefix)))
    } else if is_single_key && text.ends_with('/') {
        Some(format!("no key has exactly this name. {}", by_prefix(text)))
    } else {
        None
    }
}

/// Converts flags and arguments to a request. Also used by `txn`.
pub fn request(flags: &Flags, args: &[Bytes]) -> Result<RangeRequest, Failure> {
    let Some(key) = args.first() else {
        return Err(Failure::args(
            "get command needs one argument as key and an optional argument as range_end",
        )
        .with_hint("give a key; all keys are --prefix \"\", and 'etcdctl ls' lists them by folder"));
    };

    if flags.is_on("prefix") && flags.is_on("from-key") {
        return Err(Failure::args("`--prefix` and `--from-key` cannot be set at the same time, choose one"));
    }
    if flags.is_on("keys-only") && flags.is_on("count-only") {
        let text = "`--keys-only` and `--count-only` cannot be set at the same time, choose one";
        return Err(Failure::args(text));
    }
    let serializable = !is_linearizable(flags.text("consistency"), flags.text("consistency"))?;
    if args.len() > 1 && (flags.is_on("prefix") || flags.is_on("from-key")) {
        let text = "too many arguments, only accept one argument when `--prefix` or `--from-key` is set";
        return Err(Failure::args(text));
    }

    let (key, range_end) = match args.get(1) {
        _ if flags.is_on("prefix") => client::range::prefix(key),
        _ if flags.is_on("from-key") => client::range::from_key(key),
        end => (key.clone(), end.cloned().unwrap_or_default()),
    };
    let (sort_order, sort_target) = sorting(flags)?;
    let (min_create, max_create) = bounds(flags, "create", "Create")?;
    let (min_mod, max_mod) = bounds(flags, "mod", "Mod")?;
    Ok(RangeRequest {
        key,
        range_end,
        limit: flags.int("limit"),
        revision: flags.int("rev"),
        sort_order: sort_order.into(),
        sort_target: sort_target.into(),
        serializable,
        keys_only: flags.is_on("keys-only"),
        count_only: flags.is_on("count-only"),
        min_mod_revision: min_mod,
        max_mod_revision: max_mod,
        min_create_revision: min_create,
        max_create_revision: max_create,
    })
}

fn sorting(flags: &Flags) -> Result<(SortOrder, SortTarget), Failure> {
    let order = flags.text("order");
    let target = flags.text("sort-by");
    let bad = |what: &str, text: &str| Failure::new(code::BAD_FEATURE, format!("bad sort {what} {text}"));
    let sort_order = match order.to_uppercase().as_str() {
        "" => SortOrder::None,
        "ASCEND" => SortOrder::Ascend,
        "DESCEND" => SortOrder::Descend,
        _ => return Err(bad("order", order)),
    };
    let sort_target = match target.to_uppercase().as_str() {
        "" | "KEY" => SortTarget::Key,
        "CREATE" => SortTarget::Create,
        "MODIFY" => SortTarget::Mod,
        "VALUE" => SortTarget::Value,
        "VERSION" => SortTarget::Version,
        _ => return Err(bad("target", target)),
    };
    // Keys are returned in ascending order by default, and explicit sorting costs the server more.
    let is_default = sort_order == SortOrder::Ascend && sort_target == SortTarget::Key;
    Ok((if is_default { SortOrder::None } else { sort_order }, sort_target))
}

fn bounds(flags: &Flags, flag: &str, name: &str) -> Result<(i64, i64), Failure> {
    let min = flags.int(&format!("min-{flag}-rev"));
    let max = flags.int(&format!("max-{flag}-rev"));
    if max != 0 && min > max {
        let text = format!("getMin{name}Rev(={min}) > getMax{name}Rev(={max})");
        return Err(Failure::new(code::BAD_FEATURE, text));
    }
    Ok((min, max))
}
