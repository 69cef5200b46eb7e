//! The command line.
use std::os::unix::ffi::OsStringExt;
use std::path::PathBuf;
use std::time::{SystemTime, UNIX_EPOCH};

use cli::Kind::{Bool, Text, Uint};
use cli::flag::{HELP, flag};
use cli::{Flag, Flags};
use cluster::reference::Reference;

use crate::Result;
use crate::plan::{KINDS, Kind};
use crate::table::{ROWS, Row};

static FLAGS: [Flag; 11] = [
    flag("minutes", Uint, "0", "start new rounds for this long (default: one round)"),
    flag("seed", Uint, "0", "seed of the first round; later rounds count up (default: the time)"),
    flag("members", Uint, "3", "3 or 5 (default: 3)"),
    flag("etcd", Text, "", "path of Balsa or Go etcd, with etcdutl beside it (default: the debug build)"),
    flag("seconds", Uint, "90", "time with faults in each round, up to 300 (default: 90)"),
    flag("faults", Text, "", "kinds of faults, separated by commas (default: all)"),
    flag("tour", Bool, "false", "inject each kind but vanish once, instead of a random plan"),
    flag("table", Bool, "false", "measure what clients notice of one sick member, and print a table"),
    flag("rows", Text, "", "print only these rows of the table, separated by commas"),
    flag("other", Text, "", "path of a second server for the table (default: ETCD_GO)"),
    flag("out", Text, "target/torture", "directory for timelines and logs (default: target/torture)"),
];

/// The values of [`FLAGS`].
#[derive(Clone)]
pub struct Options {
    pub minutes: u64,
    pub seed: u64,
    pub members: usize,
    pub etcd: PathBuf,
    pub seconds: u64,
    pub kinds: Vec<Kind>,
    pub is_tour: bool,
    /// Empty unless the table is asked for.
    pub rows: Vec<&'static Row>,
    pub other: Option<PathBuf>,
    pub out: PathBuf,
}

impl Options {
    /// Returns `None` after printing the help page.
    pub fn parse() -> Result<Option<Options>> {
        let args: Vec<_> = std::env::args_os().skip(1).map(|arg| arg.into_vec().into()).collect();
        let mut flags = Flags::new(FLAGS.iter().chain([&HELP]).collect());
        if !flags.parse(&args).map_err(|error| format!("{error}; see --help"))?.is_empty() {
            return Err("only flags are accepted; see --help".into());
        }
        if flags.is_on("help") {
            print_help();
            return Ok(None);
        }
        if ![3, 5].contains(&flags.uint("members")) {
            return Err("--members must be 3 or 5".into());
        }
        if flags.uint("seconds") > 300 {
            return Err("--seconds must be at most 300; use --minutes for a longer run".into());
        }
        let (names, known) = (flags.list("faults"), KINDS.map(|(_, name, _)| name));
        if let Some(name) = names.iter().find(|name| !known.contains(&name.as_str())) {
            return Err(format!("unknown fault {name:?}; choose from {}", known.join(", ")).into());
        }
        let kinds = KINDS.iter().filter(|(_, name, _)| names.is_empty() || names.iter().any(|n| n == name));
        let etcd = match flags.text("etcd") {
            "" => std::env::current_exe()?.with_file_name("etcd"),
            path => std::path::absolute(path)?,
        };
        if !etcd.is_file() {
            return Err(format!("{} is not a file; name the server with --etcd", etcd.display()).into());
        }
        let rows = select_rows(&flags)?;
        let other = match flags.text("other") {
            "" => Reference::from_env().filter(|_| !rows.is_empty()).map(|go| go.etcd.clone()),
            _ if rows.is_empty() => return Err("--other needs --table".into()),
            path => Some(path.into()),
        };
        if let Some(path) = other.as_ref().filter(|path| !path.is_file()) {
            return Err(
                format!("{} is not a file; name the second server with --other", path.display()).into()
            );
        }
        let now = SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs();
        Ok(Some(Options {
            minutes: flags.uint("minutes"),
            seed: if flags.changed("seed") { flags.uint("seed") } else { now },
            members: flags.uint("members").try_into()?,
            etcd,
            seconds: flags.uint("seconds"),
            kinds: kinds.map(|(kind, ..)| *kind).collect(),
            is_tour: flags.is_on("tour"),
            rows,
            other: other.map(std::path::absolute).transpose()?,
            out: std::path::absolute(flags.text("out"))?,
        }))
    }

    /// Returns the row that a round measures.
    pub fn row(&self) -> Option<&'static Row> {
        self.rows.first().copied()
    }

    /// Returns the flags that repeat the round with the current seed.
    pub fn round_args(&self, row: Option<&Row>) -> Vec<String> {
        let mut args = vec![
            format!("--seed={}", self.seed),
            format!("--members={}", self.members),
            match row {
                Some(row) => format!("--rows={}", row.name),
                None if self.is_tour => "--tour".into(),
                None => format!("--seconds={}", self.seconds),
            },
            format!("--etcd={}", self.etcd.display()),
        ];
        if self.kinds.len() < KINDS.len() {
            let names: Vec<&str> = self.kinds.iter().map(|kind| kind.name()).collect();
            args.push(format!("--faults={}", names.join(",")));
        }
        args
    }
}

fn select_rows(flags: &Flags) -> Result<Vec<&'static Row>> {
    let names = flags.list("rows");
    if names.is_empty() && flags.is_on("table") {
        return Ok(ROWS.iter().collect());
    }
    let find = |name: &String| {
        ROWS.iter()
            .find(|row| row.name == name)
            .ok_or_else(|| format!("unknown row {name:?}; see --help").into())
    };
    names.iter().map(find).collect()
}

fn print_help() {
    println!("Runs real members under faults, and checks what clients observe. Needs Linux and root.\n");
    println!("Usage:\n  cargo xtask torture --minutes 60 --etcd target/release/etcd\n\nFlags:");
    for flag in &FLAGS {
        println!("  --{:11}{}", flag.name, flag.usage);
    }
    println!("\nFaults:");
    for (_, name, effect) in KINDS {
        println!("  {name:13}{effect}");
    }
    println!("\nRows of the table:");
    for row in &ROWS {
        println!("  {:13}{}", row.name, row.text);
    }
}
