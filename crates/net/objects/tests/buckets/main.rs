//! Buckets on loopback: MinIO, Azurite and mocks. No test permits a metadata service.

#![allow(clippy::unwrap_used)]

mod azure;
mod google;
mod mock;
mod s3;
mod transport;

use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use backup::{Error, Objects};
use cluster::{Process, process};
use objects::{Environment, Remote};
use tempfile::TempDir;

type Variables<'a> = &'a [(&'a str, &'a str)];

/// Part of all credentials.
const SECRET: &str = "hunter22";

fn open(url: &str, variables: Variables<'_>) -> Result<Remote, Error> {
    let variables = variables.iter().map(|(name, value)| (name.to_string(), value.to_string())).collect();
    Remote::open(url, Environment { variables, allows_metadata: false })
}

#[track_caller]
fn assert_fails<T>(result: Result<T, Error>, expected: &str) {
    let text = result.err().expect(expected).to_string();
    assert!(text.contains(expected) && !text.contains(SECRET), "expected {expected}: {text}");
}

fn names(remote: &Remote, dir: &str, after: &str) -> Vec<String> {
    remote.list(dir, after).unwrap().into_iter().map(|listed| listed.name).collect()
}

/// Writes a file and returns its path.
fn write(dir: &TempDir, name: &str, content: impl AsRef<[u8]>) -> String {
    let path = dir.path().join(name);
    std::fs::write(&path, content).unwrap();
    path.display().to_string()
}

/// Runs a command whose arguments have no spaces, and returns its output.
fn run(dir: &TempDir, line: &str) -> String {
    let (program, arguments) = line.split_once(' ').unwrap();
    let output =
        process::output(process::command(program).args(arguments.split(' ')).current_dir(dir), "").unwrap();
    assert!(output.status.success(), "{line}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// Starts a server, and waits until it reports the missing bucket of `remote` with `code`.
fn start_server(command: &mut Command, remote: &Remote, code: &str) -> Process {
    let (server, start) = (Process::spawn(command.stdout(Stdio::null())).unwrap(), Instant::now());
    while let Some(error) = remote.get("name").err().filter(|error| !error.to_string().contains(code)) {
        assert!(start.elapsed() < Duration::from_secs(120), "{error}");
        std::thread::sleep(Duration::from_millis(100));
    }
    check_missing_bucket(remote, code);
    server
}

fn check_missing_bucket(remote: &Remote, code: &str) {
    assert_fails(remote.get("name"), code);
    assert_fails(remote.list("", ""), code);
    assert_fails(remote.delete(&["name".into()]), code);
    assert_fails(remote.create("name", "object".into()), code);
}

/// Checks the contract of [`Objects`] on an empty store, and leaves it empty.
fn check_contract(remote: &Remote) {
    let all = Vec::from_iter((0..5).map(|number| format!("1/log/{number}")));
    all.iter().for_each(|name| assert_eq!(remote.create(name, name.clone().into()), Ok(true)));
    assert_eq!(remote.create(&all[4], "other".into()), Ok(false));
    assert_eq!(remote.get_many(&all), Vec::from_iter(all.iter().map(|name| Ok(Some(name.clone().into())))));
    assert_eq!(names(remote, "1/log", &all[1]), all[2..]);

    let stamp = || remote.list("", "").unwrap()[0].stamp;
    let first = stamp();
    assert_eq!(stamp(), first);
    remote.delete(&all).unwrap();
    assert_eq!(remote.create(&all[0], "changed".into()), Ok(true));
    assert_ne!(stamp(), first);
    remote.delete(&all).unwrap();
    assert_eq!((remote.get(&all[0]), names(remote, "", "")), (Ok(None), Vec::new()));
}

#[test]
fn invalid_url_is_refused_and_not_quoted() {
    for url in
        ["", "file://dir", "s3://", "s3://../p", "s3://id:hunter22@b", "az://c/p?sig=hunter22", "gs://b/a//b"]
    {
        assert_fails(open(url, &[]), "invalid backup URL");
    }
}
