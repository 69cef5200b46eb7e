//! `etcdctl ls`: lists one level of the tree that the console shows.
use base64::prelude::{BASE64_STANDARD, Engine as _};
use bytes::Bytes;
use cli::Format;
use console::{Child, Key, Level};
use revert::{Error, State};
use serde_json::json;

use super::{CONSISTENCY, is_linearizable};
use crate::call::{Call, Session};
use crate::command::{Command, DEFAULTS};
use crate::failure::{Failure, code};
use crate::flag::{Kind, flag};
use crate::help;
use crate::print::Style;

pub static COMMAND: Command = Command {
    usage: "ls [options] [prefix]",
    group: help::KEY_VALUE,
    about: "List one level of keys and folders",
    details: "List one level of keys and folders, at one revision. This also works with Go etcd.\n\n  \
              etcdctl ls\n  \
              etcdctl ls /registry/pods\n\n\
              Keys are split at \"/\", and folders end with it. If the prefix is not a folder, the keys and folders\n\
              that begin with it are listed. Unprintable bytes appear as \\xNN, which the prefix may contain too.\n\
              -w json has the keys in base64 and as text. For all levels, use `etcdctl get --prefix --keys-only`.",
    flags: &[CONSISTENCY, flag("rev", Kind::Int, "0", "list as of this revision")],
    run: Some(|call| Box::pin(run(call))),
    ..DEFAULTS
};

async fn run(mut call: Call) -> Result<(), Failure> {
    let prefix = match &call.args[..] {
        [] => Bytes::new(),
        [arg] => String::from_utf8(arg.to_vec()).map_or_else(|_| arg.clone(), |text| Key::from(text).0),
        _ => return Err(Failure::args("ls command takes at most one prefix; quote it if it has spaces")),
    };
    let consistency = call.flags.text("consistency");
    let needs_quorum = is_linearizable(consistency, consistency)?;
    let Session { client, style, .. } = call.bulk_session().await?;
    let latest = if needs_quorum { State::of_cluster(&client) } else { State::of_member(&client) };

    let revision = match call.flags.int("rev") {
        revision @ 1.. => revision,
        _ => latest.latest_revision(&as_folder(&prefix)).await.map_err(explain)?,
    };
    let state = latest.at(revision);
    let (mut level, first_page) = open(&state, &prefix).await.map_err(explain)?;

    let mut printer = Printer::start(style, revision);
    printer.page(&first_page)?;
    while let Some(page) = level.next_names(&state).await.map_err(explain)? {
        printer.page(&page)?;
    }
    printer.finish();
    if prefix == "/" && first_page.is_empty() {
        eprintln!("No key begins with \"/\". For the top level, run `etcdctl ls` without a prefix.");
    }
    Ok(())
}

fn as_folder(prefix: &[u8]) -> Vec<u8> {
    match prefix {
        [] | [.., b'/'] => prefix.to_vec(),
        _ => [prefix, b"/"].concat(),
    }
}

/// Returns the level that the user means, and the children that have been read to find out.
async fn open(state: &State, prefix: &[u8]) -> Result<(Level, Vec<Child>), Error> {
    let folder = as_folder(prefix);
    let mut level = Level::new(&folder);
    let mut page = level.next_names(state).await?.unwrap_or_default();
    if folder == prefix {
        return Ok((level, page));
    }

    let key = Key::copy(prefix);
    match state.count((key.0.clone(), Bytes::new())).await {
        // A permission for `app/` includes neither the key `app` nor the other keys that begin with it.
        Err(error) if error.is_denied() => {}
        Err(error) => return Err(error),
        Ok(_) if page.is_empty() => level = Level::new(prefix),
        Ok(0) => {}
        Ok(_) => page.insert(0, Child { key, is_folder: false, count: Some(1) }),
    }
    Ok((level, page))
}

/// Prints page by page, so that a large folder need not fit in memory.
struct Printer {
    style: Style,
    separator: &'static str,
}

impl Printer {
    fn start(style: Style, revision: i64) -> Printer {
        if style.format == Format::Json {
            print!("{{\"revision\":{revision},\"entries\":[");
        }
        Printer { style, separator: "" }
    }

    fn page(&mut self, children: &[Child]) -> Result<(), Failure> {
        let mut text = String::new();
        for Child { key, is_folder, .. } in children {
            if self.style.format == Format::Json {
                let entry =
                    json!({"key": BASE64_STANDARD.encode(&key.0), "key_text": key, "folder": is_folder});
                text += &format!("{}{entry}", self.separator);
                self.separator = ",";
            } else if self.style.hex {
                text.extend(key.0.iter().map(|byte| format!("\\x{byte:02x}")));
                text.push('\n');
            } else {
                text += &format!("{key}\n");
            }
        }
        print!("{text}");
        cli::output::check()
    }

    fn finish(self) {
        if self.style.format == Format::Json {
            println!("]}}");
        }
    }
}

fn explain(error: Error) -> Failure {
    let advice = if error.is_denied() {
        "give a prefix that the user may read; `etcdctl user get NAME --detail` lists them"
    } else if error.is_compacted() {
        "run the command again, without --rev or with a later one"
    } else if error.is_future_revision() {
        "give an earlier --rev"
    } else {
        return super::revert::explain(error);
    };
    Failure::new(code::GENERAL, format!("{error}; {advice}"))
}
