//! The archive with the summary and the responses of all members.
use std::io::{self, Write};
use std::time::SystemTime;

use cli::Format;
use diagnosis::collect::{Latency, MemberReport, MemberResponses, Report};
use flate2::Compression;
use flate2::write::GzEncoder;
use proto::etcdserverpb::MemberListResponse;

use crate::new_file::NewFile;
use crate::print::{EndpointResponse, Output, PrintError, Style};

/// Limit on the characters of a member's name in the name of its directory.
const NAME_CHARS_MAX: usize = 60;

/// Writes the archive. `summary.txt` is its first file.
pub fn write(mut file: NewFile, summary: &str, report: &Report) -> Result<(), String> {
    let written = write_files(file.file(), summary, report);
    written.map_err(|error| format!("could not write {} ({})", file.part(), golang::io_error(&error)))?;
    file.sync()?;
    file.save()
}

fn write_files(file: impl Write, summary: &str, report: &Report) -> io::Result<()> {
    let mut archive = tar::Builder::new(GzEncoder::new(file, Compression::default()));
    let seconds = report.time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_secs();
    let mut add = |name: &str, contents: &[u8]| {
        // The files are likely to be shown in a terminal.
        let lines: Vec<String> = String::from_utf8_lossy(contents).split('\n').map(cli::printable).collect();
        let contents = lines.join("\n");
        let mut header = tar::Header::new_gnu();
        header.set_size(contents.len() as u64);
        header.set_mode(0o644);
        header.set_mtime(seconds);
        archive.append_data(&mut header, name, contents.as_bytes())
    };

    add("summary.txt", summary.as_bytes())?;
    let members = report.members.iter().map(|member| member.member.clone()).collect();
    add("members.json", &json(&Output::MemberList(&MemberListResponse { header: None, members }))?)?;

    for member in &report.members {
        let directory = directory(member);
        match &member.responses {
            Ok(responses) => {
                for (name, contents) in files(&member.endpoint, responses)? {
                    add(&format!("{directory}/{name}"), &contents)?;
                }
            }
            Err(error) => {
                add(&format!("{directory}/error.txt"), format!("no response: {error}\n").as_bytes())?
            }
        }
    }

    archive.into_inner()?.finish()?.flush()
}

/// Returns a name for the files of a member. Names of members may contain any character.
fn directory(member: &MemberReport) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || c == '-' || c == '_';
    let name: String =
        member.name.chars().map(|c| if is_plain(c) { c } else { '_' }).take(NAME_CHARS_MAX).collect();
    format!("{name}-{:x}", member.member.id)
}

fn files(endpoint: &str, responses: &MemberResponses) -> io::Result<Vec<(&'static str, Vec<u8>)>> {
    let status = [EndpointResponse { endpoint: endpoint.to_owned(), response: responses.status.clone() }];
    let mut files = vec![("status.json", json(&Output::Status(&status))?)];

    match &responses.hash {
        Some(Ok(response)) => {
            let hash = [EndpointResponse { endpoint: endpoint.to_owned(), response: *response }];
            files.push(("hashkv.json", json(&Output::HashKv(&hash))?));
        }
        Some(Err(error)) => files.push(("hashkv.json", format!("no response: {error}\n").into())),
        None => {}
    }

    let latency = [("read", &responses.reads), ("write", &responses.writes)];
    let latency = latency.iter().filter_map(|(what, latency)| Some(latency_lines(what, latency.as_ref()?)));
    files.push(("latency.txt", latency.collect::<String>().into()));
    files.extend(responses.pages.iter().map(|(name, page)| (*name, page.clone().into())));
    Ok(files)
}

fn latency_lines(what: &str, latency: &Latency) -> String {
    let took = latency.took.iter().map(|took| format!("{what} {}\n", golang::duration(*took)));
    took.chain(latency.error.iter().map(|error| format!("{what} failed: {error}\n"))).collect()
}

/// Returns a result as other commands print it with `-w json`.
fn json(output: &Output<'_>) -> io::Result<Vec<u8>> {
    let mut text = Vec::new();
    let style = Style { format: Format::Json, hex: false, value_only: false, decode: false };
    match style.write(output, &mut text) {
        Err(PrintError::Io(error)) => Err(error),
        _ => Ok(text),
    }
}
