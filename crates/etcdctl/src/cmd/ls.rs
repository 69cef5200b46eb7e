//! `etcdctl ls`: lists one level of the tree that the console shows, or all its keys.
use std::io::IsTerminal;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use bulk::{Error, Scan, State};
use bytes::Bytes;
use cli::Format;
use client::range;
use console::{Child, Key, Level};
use serde_json::json;

use super::{CONSISTENCY, is_linearizable};
use crate::call::{Call, Session};
use crate::command::{Command, DEFAULTS};
use crate::failure::{Failure, code};
use crate::flag::{Flags, Kind, flag, short};
use crate::help;
use crate::print::Style;

pub static COMMAND: Command = Command {
    usage: "ls [options] [prefix]",
    group: help::KEY_VALUE,
    about: "List one level of keys and folders",
    details: "List one level of keys and folders, at one revision. This also works with Go etcd.\n\n  \
              etcdctl ls\n  \
              etcdctl ls /registry/pods\n  \
              etcdctl ls -r app\n\n\
              Keys are split at \"/\", and folders end with it. If the prefix is not a folder, the keys and folders\n\
              that begin with it are listed. Unprintable bytes appear as \\xNN, which the prefix may contain too.\n\
              -w json has the keys in base64 and as text. -r lists the keys of all levels, without folders.",
    flags: &[
        CONSISTENCY,
        short('r', flag("recursive", Kind::Bool, "false", "list the keys of all levels")),
        flag("rev", Kind::Int, "0", "list as of this revision"),
    ],
    run: Some(|call| Box::pin(run(call))),
    ..DEFAULTS
};

async fn run(mut call: Call) -> Result<(), Failure> {
    let prefix = prefix_argument(&call.args, "ls")?;
    let needs_quorum = needs_quorum(&call.flags)?;
    let Session { client, style, .. } = call.bulk_session().await?;
    let latest = if needs_quorum { State::of_cluster(&client) } else { State::of_member(&client) };

    let revision = match call.flags.int("rev") {
        revision @ 1.. => revision,
        _ => latest.latest_revision(&as_folder(&prefix)).await.map_err(explain)?,
    };
    let state = latest.at(revision);
    let (mut listing, first_page) =
        open(&state, &prefix, call.flags.is_on("recursive")).await.map_err(explain)?;

    let mut printer = Printer::start(style, revision);
    let mut is_empty = first_page.is_empty();
    printer.page(&first_page)?;
    while let Some(page) = listing.next(&state).await.map_err(explain)? {
        is_empty &= page.is_empty();
        printer.page(&page)?;
    }
    printer.finish();

    if is_empty && prefix == "/" {
        eprintln!("No key begins with \"/\". For the top level, run `etcdctl ls` without a prefix.");
    } else if is_empty {
        hint_at_wildcard(&prefix, "ls");
    }
    Ok(())
}

/// Returns the only argument of `command`, or the prefix of all keys.
pub fn prefix_argument(args: &[Bytes], command: &str) -> Result<Bytes, Failure> {
    match args {
        [] => Ok(Bytes::new()),
        [arg] => Ok(unescape(arg)),
        _ => Err(Failure::args(format!(
            "{command} command takes at most one prefix; quote it if it has spaces"
        ))),
    }
}

/// Decodes the `\xNN` that this command prints.
pub fn unescape(arg: &Bytes) -> Bytes {
    String::from_utf8(arg.to_vec()).map_or_else(|_| arg.clone(), |text| Key::from(text).0)
}

pub fn needs_quorum(flags: &Flags) -> Result<bool, Failure> {
    let consistency = flags.text("consistency");
    is_linearizable(consistency, consistency)
}

/// Explains on a terminal why no key has matched, if the prefix looks like a pattern.
pub fn hint_at_wildcard(prefix: &[u8], command: &str) {
    let Some(at) = prefix.iter().position(|byte| b"*?".contains(byte)) else { return };
    if std::io::stderr().is_terminal() {
        let wildcard = char::from(prefix[at]);
        let start = bulk::shell_word(Key::copy(&prefix[..at]).to_string().as_bytes());
        eprintln!(
            "Hint: the argument is a prefix, and {wildcard} is no wildcard. Try `etcdctl {command} {start}`."
        );
    }
}

enum Listing {
    OneLevel(Level),
    AllLevels(Scan),
}

impl Listing {
    fn new(prefix: &[u8], is_recursive: bool) -> Listing {
        if is_recursive {
            Listing::AllLevels(Scan::keys(range::prefix(prefix)))
        } else {
            Listing::OneLevel(Level::new(prefix))
        }
    }

    /// Returns the next page, or `None` at the end. The first page is only empty if all are.
    async fn next(&mut self, state: &State) -> Result<Option<Vec<Child>>, Error> {
        match self {
            Listing::OneLevel(level) => level.next_names(state).await,
            Listing::AllLevels(scan) => {
                let child = |key: Bytes| Child { key: Key(key), is_folder: false, count: Some(1) };
                Ok(scan.next(state).await?.map(|page| page.into_iter().map(|kv| child(kv.key)).collect()))
            }
        }
    }
}

fn as_folder(prefix: &[u8]) -> Vec<u8> {
    match prefix {
        [] | [.., b'/'] => prefix.to_vec(),
        _ => [prefix, b"/"].concat(),
    }
}

/// Returns the listing that the user means, and the children that have been read to find out.
async fn open(state: &State, prefix: &[u8], is_recursive: bool) -> Result<(Listing, Vec<Child>), Error> {
    let folder = as_folder(prefix);
    let mut listing = Listing::new(&folder, is_recursive);
    let mut page = listing.next(state).await?.unwrap_or_default();
    if folder == prefix {
        return Ok((listing, page));
    }

    let key = Key::copy(prefix);
    match state.count((key.0.clone(), Bytes::new())).await {
        // A permission for `app/` includes neither the key `app` nor the other keys that begin with it.
        Err(error) if error.is_denied() => {}
        Err(error) => return Err(error),
        // There is no such folder, so the argument is a plain prefix.
        Ok(_) if page.is_empty() => listing = Listing::new(prefix, is_recursive),
        Ok(0) => {}
        // A key has the name of the folder.
        Ok(_) => page.insert(0, Child { key, is_folder: false, count: Some(1) }),
    }
    Ok((listing, page))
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

pub fn explain(error: Error) -> Failure {
    let advice = if error.is_denied() {
        "give a prefix that the user may read; `etcdctl user get NAME --detail` lists them"
    } else if error.is_compacted() {
        "run the command again, with a later --rev if you gave one. If compactions keep interrupting it, choose a longer \
         prefix, or keep more history"
    } else if error.is_future_revision() {
        "give an earlier --rev"
    } else {
        return super::revert::explain(error);
    };
    Failure::new(code::GENERAL, format!("{error}; {advice}"))
}
