//! `etcdctl endpoint hashkv --explain`: names the first keys that differ between members.
//!
//! All reads are at fixed revisions, so concurrent writes do not matter. A binary search with hashes finds the revision
//! at which the histories diverge. The keys at that revision show differences that were overwritten later.
mod diff;
mod learner;
mod read;
mod report;

use std::time::Duration;

use cli::Format;
use client::Options;
use proto::etcdserverpb::HashKvResponse;

use crate::call::{self, Call, Session};
use crate::failure::{Failure, code};
use crate::global::Global;
use read::{Members, Problem};
use report::{Comparison, Report, Scope};

const ATTEMPTS_MAX: usize = 3;
const PAUSE_AFTER_COMPACTION: Duration = Duration::from_millis(300);

pub async fn run(mut call: Call) -> Result<(), Failure> {
    let revision = match call.flags.int("rev") {
        ..0 => return Err(Failure::args("--rev is negative; omit it to compare the latest revision")),
        0 => None,
        revision => Some(revision),
    };

    let session = connect(&mut call).await?;
    let endpoints = super::endpoints(&call, &session).await?;
    if call.flags.is_on("cluster") {
        learner::report_unstarted(&session.client).await;
    }

    let (members, unreachable) = Members::connect(&session.client, &endpoints).await;
    if members.endpoints.len() < 2 {
        for problem in &unreachable {
            eprintln!("{}", cli::printable(&problem.to_string()));
        }
        return Err(failure(
            "--explain needs two voting members that respond, or one and a learner; use --cluster or more --endpoints",
        ));
    }

    let mut report = compare_with_retries(&members, revision).await.map_err(incomplete)?;
    report.problems.extend(unreachable);
    report.learners = members.learners().await;

    let lines =
        if session.style.format == Format::Json { vec![report.json().to_string()] } else { report.lines() };
    for line in &lines {
        println!("{}", cli::printable(line));
    }

    if report.is_equal() {
        Ok(())
    } else if report.has_damaged_learner() {
        Err(failure(
            "a learner is damaged; remove it with `etcdctl member remove`, and compare the others again",
        ))
    } else if report.members_differ() {
        Err(failure(
            "the members differ; run `etcdctl diagnostic` to see who is damaged, because a majority can share one bad copy. Start the wrong members with --auto-repair (Balsa), or use `etcdctl member replace`",
        ))
    } else {
        Err(failure("the comparison is incomplete; correct the reported problems, and try again"))
    }
}

/// Returns the failure for a problem that has ended the comparison.
fn incomplete(problem: Problem) -> Failure {
    match &problem {
        Problem::Member { reason, .. } if reason.contains(crate::connections::GO_TIMEOUT) => {
            failure(&problem).with_source(client::Error::Deadline)
        }
        _ => failure(&problem),
    }
}

fn failure(text: impl ToString) -> Failure {
    Failure::new(code::GENERAL, cli::printable(&text.to_string()))
}

async fn connect(call: &mut Call) -> Result<Session, Failure> {
    let Global { style, options, command_timeout } = Global::resolve(&mut call.flags, "client").await?;
    style.format.require(&[Format::Simple, Format::Json])?;
    let max_recv_bytes = options.max_recv_bytes.min(read::PAGE_BYTES_MAX);
    let client = call::connect(Options { max_recv_bytes, on_failed_attempt: None, ..options }).await?;
    Ok(Session { client: client.with_timeout(Some(command_timeout)), style, command_timeout })
}

async fn compare_with_retries(members: &Members, revision: Option<i64>) -> Result<Report, Problem> {
    let _spinner = terminal::progress::spinner("Comparing members");
    for _ in 1..ATTEMPTS_MAX {
        let report = compare(members, revision).await?;
        let has_met_compaction = report.problems.iter().any(|problem| matches!(problem, Problem::Compaction));
        if report.names_keys() || !has_met_compaction {
            return Ok(report);
        }
        tokio::time::sleep(PAUSE_AFTER_COMPACTION).await;
    }
    compare(members, revision).await
}

async fn compare(members: &Members, revision: Option<i64>) -> Result<Report, Problem> {
    let (revisions, have_drifted) = members.revisions().await?;
    let common_revision = revision.or(revisions.iter().copied().min()).unwrap_or_default();
    let mut report = Report {
        endpoints: members.endpoints.clone(),
        have_drifted: have_drifted && revision.is_none(),
        revisions,
        common_revision,
        ..Report::default()
    };

    if let Err(problem) = compare_history(members, &mut report).await {
        report.problems.push(problem);
    }

    // Equal hashes are not enough: they do not cover the index through which a member finds its keys.
    compare_keys(members, &mut report, Scope::Common(common_revision)).await;
    if report.have_drifted && !report.names_keys() {
        compare_keys(members, &mut report, Scope::Latest).await;
    }
    Ok(report)
}

async fn compare_history(members: &Members, report: &mut Report) -> Result<(), Problem> {
    report.hashes = common_hashes(members, report).await?;
    if diff::hashes_differ(&report.hashes).ok_or(Problem::Compaction)? {
        let compacted = report.hashes[0].compact_revision;
        let first = members.first_differing_revision(compacted, report.common_revision).await?;
        if first < report.common_revision {
            compare_keys(members, report, Scope::First(first)).await;
        }
    }
    Ok(())
}

async fn common_hashes(members: &Members, report: &Report) -> Result<Vec<HashKvResponse>, Problem> {
    let common = report.common_revision;
    // An idle cluster may be compacted at its latest revision. For that number, members return an error or a hash from
    // the time of the compaction. For revision 0, they always read their data.
    if report.revisions.iter().all(|revision| *revision == common) {
        let hashes = members.hashes(0).await?;
        if hashes.iter().all(|hash| hash.header.unwrap_or_default().revision == common) {
            return Ok(hashes);
        }
    }
    members.hashes(common).await
}

async fn compare_keys(members: &Members, report: &mut Report, scope: Scope) {
    let revisions = match scope {
        Scope::First(revision) | Scope::Common(revision) => vec![revision; report.revisions.len()],
        Scope::Latest => report.revisions.clone(),
    };
    match members.differences(&revisions).await {
        Ok((differences, is_truncated)) => {
            report.comparisons.push(Comparison { scope, differences, is_truncated })
        }
        Err(problem) => report.problems.push(problem),
    }
}
