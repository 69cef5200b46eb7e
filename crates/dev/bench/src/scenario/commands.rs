//! Times the commands of the `etcdctl` and `etcdutl` in the directory of the server, in each of their output formats.
//! All commands run twice, on a new server each: with text values, and with binary ones.
//!
//! `check` runs for a fixed time, and `make-mirror` never ends, so neither is timed.
use std::io::{Read, Write};
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use benchmark::report::Figure;
use benchmark::request;
use benchmark::wire::Client;
use fastrand::Rng;
use prost::Message;
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::{PutRequest, RequestOp, TxnRequest, TxnResponse};

use super::{Env, size};
use crate::Result;
use crate::member::Member;

const PUTS_PER_TXN: usize = 100;
/// Limit on the keys that are written a second time, and so on the events of a watch of the history.
const UPDATES_MAX: usize = 200_000;
/// The last value of a watch and the proposal of an election, which end these commands. The second is its base64.
const END: [&str; 2] = ["THE-END!!", "VEhFLUVORCEh"];
const TAIL_BYTES: usize = 4096;
/// A command that changes nothing is repeated this often, or until this time has passed.
const RUNS_MAX: usize = 5;
const REPEAT_TIME: Duration = Duration::from_secs(1);

const OF_KEYS: &[&str] = &["simple", "json", "fields", "protobuf"];
const OF_TABLES: &[&str] = &["simple", "json", "fields", "table"];
const TEXT: &[&str] = &["simple"];

/// Commands of `etcdctl` that can be repeated, with their formats.
const READS: &[(&str, &[&str])] = &[
    ("get /r/ --prefix", OF_KEYS),
    ("get /r/ --prefix --hex", TEXT),
    ("get /r/ --prefix --keys-only", OF_KEYS),
    ("get /r/ --prefix --count-only", &["fields"]),
    ("get /r/ --prefix --limit=500 --sort-by=MODIFY --order=DESCEND", TEXT),
    ("get /r/end", OF_KEYS),
    ("watch /r/ --prefix --rev={updated} --prev-kv", OF_KEYS),
    ("endpoint health", OF_TABLES),
    ("endpoint status", OF_TABLES),
    ("endpoint hashkv", OF_TABLES),
    ("member list", OF_TABLES),
    ("alarm list", TEXT),
    ("alarm disarm", TEXT),
    ("lease list", TEXT),
    ("auth status", TEXT),
    ("put one value", OF_KEYS),
    ("txn", OF_KEYS),
    ("lock name true", TEXT),
    ("move-leader {member}", TEXT),
    ("snapshot save {dir}/snapshot", TEXT),
    ("version", TEXT),
];

/// Commands of `etcdctl` that run once, in this order. `{new}` is the ID that the last grant or addition has printed.
const CHANGES: &[&str] = &[
    "elect name THE-END!!",
    "lease grant 600",
    "lease timetolive {new} --keys",
    "lease keep-alive {new} --once",
    "lease revoke {new}",
    "role add root",
    "role grant-permission root read /r/ --prefix",
    "role get root",
    "role list",
    "role revoke-permission root /r/ --prefix",
    "user add root:secret",
    "user grant-role root root",
    "user get root",
    "user list",
    "user passwd root --interactive=false",
    "auth enable",
    "auth disable --user=root:secret",
    "user revoke-role root root",
    "user delete root",
    "role delete root",
    "downgrade validate 3.6",
    "member add other --learner --peer-urls=http://127.0.0.1:1",
    "member update {new} --peer-urls=http://127.0.0.1:2",
    "member remove {new}",
    "compaction {revision} --physical",
    "snapshot save {dir}/compacted",
];

/// Commands that run last, and once. Only the first defragmentation after the compaction has free pages to give back.
const CLEAN_UPS: &[(&str, &str)] = &[
    ("etcdutl", "snapshot restore {dir}/compacted --data-dir={dir}/restored"),
    ("etcdutl", "defrag --data-dir={dir}/restored"),
    ("etcdctl", "defrag"),
    ("etcdctl", "del /r/ --prefix"),
];

/// Commands of `etcdutl` that can be repeated. The restore removes its directory first.
const OFFLINE: &[(&str, &[&str])] = &[
    ("snapshot status {dir}/snapshot", OF_TABLES),
    ("snapshot restore {dir}/snapshot --data-dir={dir}/restored", TEXT),
    ("hashkv {dir}/restored/member/snap/db", OF_TABLES),
    ("migrate --data-dir={dir}/restored --target-version=3.7", TEXT),
    ("version", TEXT),
];

/// A kind of values. Some formats escape binary ones, such as those of Kubernetes.
struct Values {
    name: &'static str,
    random_byte: fn(&mut Rng) -> u8,
}

const VALUES: [Values; 2] = [
    Values { name: "text", random_byte: |random| random.alphanumeric() as u8 },
    Values { name: "binary", random_byte: |random| random.u8(..) },
];

pub fn commands(env: &mut Env<'_>, keys: u64) -> Result<Vec<Figure>> {
    let keys = usize::try_from(env.options.scaled(keys))?;
    let mut figures = Vec::new();
    for values in &VALUES {
        figures.extend(time_commands(env, keys, values)?);
    }
    Ok(figures)
}

fn time_commands(env: &mut Env<'_>, keys: usize, values: &Values) -> Result<Vec<Figure>> {
    let dir = tempfile::tempdir_in(&env.options.dir)?;
    let server = Member::start(env.member.program.clone(), &dir.path().join("server"))?;
    let [updated, revision] = fill(server.port, keys, values)?;
    let member = server.status()?.header.unwrap_or_default().member_id;
    let mut shell = Shell {
        etcd: server.program.binary.clone(),
        port: server.port,
        restored: dir.path().join("restored"),
        variables: vec![
            ("{dir}", dir.path().display().to_string()),
            ("{member}", golang::hex(member)),
            ("{updated}", updated.to_string()),
            ("{revision}", revision.to_string()),
        ],
    };

    let repeated = |tool, commands: &'static [(&str, &[&str])]| {
        commands.iter().flat_map(move |(line, formats)| {
            formats.iter().map(move |format| (tool, *line, *format, RUNS_MAX))
        })
    };
    let once = CHANGES.iter().map(|line| ("etcdctl", *line)).chain(CLEAN_UPS.iter().copied());
    let once = once.map(|(tool, line)| (tool, line, "simple", 1));
    let mut figures = Vec::new();
    for (tool, line, format, runs) in
        repeated("etcdctl", READS).chain(repeated("etcdutl", OFFLINE)).chain(once)
    {
        let name: &str =
            format!("{}: {tool} {line} -w {format}, ms", values.name).replace(" -w simple", "").leak();
        let time = |_: &mut Env<'_>| Ok(vec![Figure::less(name, shell.median(tool, line, format, runs)?)]);
        figures.extend(size::attempt(env, tool, time).into_iter().flatten());
    }
    Ok(figures)
}

/// Writes keys of uneven sizes, and some of them again. Returns the first revision of those updates, and the last one.
fn fill(port: u16, keys: usize, values: &Values) -> Result<[i64; 2]> {
    let mut client = Client::connect(port, 1, true)?;
    let mut random = Rng::with_seed(1);
    let mut write = |numbers: std::ops::Range<usize>| -> Result<i64> {
        let put = |number: usize| {
            // Most values are short, and a few have kilobytes.
            let len = 10.0 * 30_f64.powf(random.f64()) * if random.u8(..50) == 0 { 30.0 } else { 1.0 };
            let value = Vec::from_iter((0..len as usize).map(|_| (values.random_byte)(&mut random)));
            let key = format!(
                "/r/{}/{}/{:x}",
                number % 17,
                "n".repeat(number % 23),
                number.wrapping_mul(0x9e37_79b9)
            );
            let put = PutRequest { key: key.into(), value: value.into(), ..PutRequest::default() };
            RequestOp { request: Some(Request::RequestPut(put)) }
        };
        let txn = TxnRequest { success: numbers.map(put).collect(), ..TxnRequest::default() };
        request::revision(TxnResponse::decode(&*client.unary(request::TXN, &txn)?)?.header)
    };

    let mut write_all = |count: usize| {
        (0..count).step_by(PUTS_PER_TXN).try_fold(0, |_, first| write(first..count.min(first + PUTS_PER_TXN)))
    };
    let revisions = [write_all(keys)? + 1, write_all(keys.min(UPDATES_MAX))? + 1];

    client.unary(
        request::PUT,
        &PutRequest { key: "/r/end".into(), value: END[0].into(), ..PutRequest::default() },
    )?;
    Ok(revisions)
}

/// Runs the tools of one server.
struct Shell {
    etcd: PathBuf,
    port: u16,
    restored: PathBuf,
    variables: Vec<(&'static str, String)>,
}

impl Shell {
    /// Returns the median time of a command in milliseconds.
    fn median(&mut self, tool: &str, line: &str, format: &str, runs: usize) -> Result<f64> {
        let mut times: Vec<Duration> = Vec::new();
        while times.len() < runs && times.iter().sum::<Duration>() < REPEAT_TIME {
            times.push(self.run(tool, line, format).map_err(|error| format!("{line} -w {format}: {error}"))?);
        }
        times.sort();
        Ok(times[(times.len() - 1) / 2].as_secs_f64() * 1e3)
    }

    fn run(&mut self, tool: &str, line: &str, format: &str) -> Result<Duration> {
        let expand = |word: &str| {
            self.variables.iter().rev().fold(word.to_owned(), |word, (name, value)| word.replace(name, value))
        };
        let mut command = Command::new(self.etcd.with_file_name(tool));
        command.env_clear().env("PATH", "/usr/bin:/bin").arg(format!("--write-out={format}"));
        if tool == "etcdctl" {
            command.arg(format!("--endpoints=127.0.0.1:{}", self.port)).arg("--command-timeout=600s");
        }
        let errors = tempfile::NamedTempFile::new()?;
        command
            .args(line.split(' ').map(expand))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(errors.reopen()?);
        if line.starts_with("snapshot restore") && self.restored.exists() {
            std::fs::remove_dir_all(&self.restored)?;
        }
        let input = if line == "txn" { "mod(\"one\") > \"0\"\n\nget one\n\n\n" } else { "secret\n" };
        let is_endless = line.starts_with("watch") || line.starts_with("elect");

        let start = Instant::now();
        let mut child = command.spawn()?;
        // Most commands do not read, and may have ended.
        let _ = child.stdin.take().ok_or("no pipe")?.write_all(input.as_bytes());
        let (tail, has_end) = drain(child.stdout.as_mut().ok_or("no pipe")?, is_endless)?;
        if has_end {
            child.kill()?;
        }
        let has_succeeded = child.wait()?.success() || has_end;
        let took = start.elapsed();

        if !has_succeeded {
            return Err(std::fs::read_to_string(errors)?.into());
        }
        if line.starts_with("lease grant") || line.starts_with("member add") {
            let id = String::from_utf8_lossy(&tail)
                .split_whitespace()
                .nth(1)
                .ok_or("no ID is printed")?
                .to_owned();
            self.variables.push(("{new}", id));
        }
        Ok(took)
    }
}

/// Reads an output to its end, or with `is_endless` to [`END`]. Returns its last bytes, and whether they have that text.
fn drain(output: &mut impl Read, is_endless: bool) -> Result<(Vec<u8>, bool)> {
    let mut buffer = vec![0; 1 << 20];
    let mut tail = Vec::new();
    loop {
        let len = output.read(&mut buffer)?;
        tail.extend(&buffer[len.saturating_sub(TAIL_BYTES)..len]);
        tail.drain(..tail.len().saturating_sub(TAIL_BYTES));
        let has_end = is_endless && END.iter().any(|end| String::from_utf8_lossy(&tail).contains(end));
        if len == 0 || has_end {
            return Ok((tail, has_end));
        }
    }
}
