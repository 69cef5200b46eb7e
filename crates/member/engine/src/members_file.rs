//! The I/O for the decisions of [`membership`]: its two files, the reports of other members, and `etcdutl`.

use std::io::{self, Read as _};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::future::join_all;
use grpc::response_body::Body;
use http::{Request, Response, StatusCode};
use logging as log;
use membership::rescue::Approval;
use membership::{Answer, Answers, List, Report};
use settings::Settings;

use crate::peer::client::Dialer;

/// The path of a [`Report`] on the peer ports.
pub const REPORT_PATH: &str = "/balsa/members/1/report";
/// Interval at which the files are read, and the others are asked while something is amiss.
pub const INTERVAL: Duration = Duration::from_secs(1);
/// Pause before a rescue that has failed is tried again.
const RESCUE_PAUSE: Duration = Duration::from_secs(60);
const FILE_BYTES_MAX: u64 = 1 << 20;
const TIMEOUT: Duration = Duration::from_secs(2);

async fn read_file(path: String) -> io::Result<Vec<u8>> {
    let read = move || {
        let mut bytes = Vec::new();
        match std::fs::File::open(path)?.take(FILE_BYTES_MAX).read_to_end(&mut bytes)? as u64 {
            FILE_BYTES_MAX => Err(io::ErrorKind::FileTooLarge.into()),
            _ => Ok(bytes),
        }
    };
    tls::blocking::run(read).await.unwrap_or_else(|| Err(io::Error::other("no thread is available")))
}

/// Reads `--members-file`.
pub async fn read(config: &Settings) -> Result<List, String> {
    let bytes = read_file(config.members_file.clone()).await.map_err(|error| error.to_string());
    bytes.and_then(List::parse).map_err(|error| format!("{}: {error}", config.members_file))
}

/// Returns the settings that `--members-file` stands for.
pub fn implied(config: &Settings, list: Option<&List>) -> Settings {
    let mut config = config.clone();
    config.auto_bootstrap = true;
    config.initial_cluster = list.map(List::to_string).unwrap_or_default();
    config
}

/// Reads `--rescue-file`, which may be missing.
pub async fn read_approval(config: &Settings) -> Result<Approval, String> {
    let approval = match read_file(config.rescue_file.clone()).await {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Approval::default()),
        read => read.map_err(|error| error.to_string()).and_then(Approval::parse),
    };
    approval.map_err(|error| format!("{}: {error}", config.rescue_file))
}

/// Returns the response for [`REPORT_PATH`].
pub fn respond(report: &Report) -> Response<Body> {
    // Structs of strings and numbers can always be serialized.
    grpc::page::typed_response(
        StatusCode::OK,
        "application/json",
        serde_json::to_vec(report).unwrap_or_default(),
    )
}

/// Asks for the report at each of `addresses`.
pub async fn ask(dialer: &Dialer, addresses: Vec<Vec<String>>) -> Answers {
    let answers = join_all(addresses.iter().map(|urls| ask_member(dialer, urls))).await;
    Answers(addresses.into_iter().zip(answers).collect())
}

/// Asks all of `list` but the member `own`.
pub async fn ask_others(dialer: &Dialer, list: &List, own: &str) -> Answers {
    let others = list.entries().iter().filter(|listed| listed.name != own);
    ask(dialer, others.map(|listed| listed.peer_urls.clone()).collect()).await
}

/// Returns a request whose connection is not kept. After a stale DNS answer, it would lead to the wrong member for ever.
pub(crate) fn question(path: &'static str) -> Request<Bytes> {
    let mut request = Request::new(Bytes::new());
    *request.uri_mut() = http::Uri::from_static(path);
    request.headers_mut().insert(http::header::CONNECTION, http::HeaderValue::from_static("close"));
    request
}

async fn ask_member(dialer: &Dialer, urls: &[String]) -> Answer {
    let mut problem = String::from("it has no peer URL");
    for url in urls {
        problem = match dialer.request(url, question(REPORT_PATH), 2 * FILE_BYTES_MAX as usize, TIMEOUT).await
        {
            Ok(response) if response.status() == StatusCode::OK => {
                return serde_json::from_slice(response.body()).map_or(Answer::Unsupported, Answer::Report);
            }
            Ok(response) if response.status() == StatusCode::NOT_FOUND => return Answer::Unsupported,
            Ok(response) => format!("{url} responds with {}", response.status()),
            Err(error) => error.to_string(),
        };
    }
    Answer::Silent(problem)
}

/// Remembers the last rescue if it has failed, with its time and its error.
#[derive(Default)]
pub struct Attempts(Option<(Approval, Instant, String)>);

impl Attempts {
    /// Fails with the last error, until the approval has changed or it is time to try again.
    pub fn admit(&self, approval: &Approval) -> Result<(), String> {
        match &self.0 {
            Some((failed, at, error)) if failed == approval && at.elapsed() < RESCUE_PAUSE => {
                Err(error.clone())
            }
            Some(_) | None => Ok(()),
        }
    }

    pub fn record(&mut self, approval: Approval, result: &Result<(), String>) {
        self.0 = result.clone().err().map(|error| (approval, Instant::now(), error));
    }
}

/// Runs `etcdutl` for the stopped member, so that an ordered rescue has the guards of one by hand. Adds the flags that
/// all its commands need.
pub async fn run_etcdutl(
    config: &Settings,
    mut args: Vec<String>,
    approval: &Approval,
) -> Result<(), String> {
    let backup = &config.backup;
    args.extend((!config.wal_dir.is_empty()).then(|| format!("--wal-dir={}", config.wal_dir)));
    args.extend((!backup.key_file.is_empty()).then(|| format!("--key-file={}", backup.key_file)));
    args.extend(backup.cloud_metadata.then(|| "--cloud-metadata".into()));
    args.extend(approval.flags.iter().cloned());

    let beside = std::env::current_exe().ok().map(|own| own.with_file_name("etcdutl"));
    let program = beside.filter(|path| path.exists()).unwrap_or("etcdutl".into());
    log::warning!(
        "running etcdutl, as the rescue file orders; this takes as long as a copy of the data",
        "code" = &approval.code
    );
    let run = move || Command::new(program).args(args).stdin(Stdio::null()).output();
    let output = tls::blocking::run(run).await.ok_or("no thread is available")?;
    let output = output.map_err(|error| format!("cannot run etcdutl: {error}; install it beside etcd"))?;

    let [stdout, stderr] =
        [output.stdout, output.stderr].map(|bytes| String::from_utf8_lossy(&bytes).trim().to_owned());
    if !output.status.success() {
        log::error!("the rescue has failed, and is tried again in a minute", "error" = &stderr);
        return Err(format!("etcdutl has failed ({}): {stderr}", output.status));
    }
    log::warning!(
        "the rescue is done, and the other members join by themselves",
        "output" = stdout,
        "notes" = stderr
    );
    Ok(())
}
