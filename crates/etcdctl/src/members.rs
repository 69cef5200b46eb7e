//! The connection and the flags of the commands that query all members.
use std::time::{Duration, Instant};

use client::{Client, Options};
use diagnosis::findings::{DAMAGED, DISPUTED};
use diagnosis::members::{ALL_MEMBERS, alarms, is_unavailable, reason};
use proto::etcdserverpb::{AlarmType, StatusResponse};

use crate::call::{self, Call};
use crate::failure::Failure;
use crate::flag::{Flag, Flags, Kind, flag};
use crate::global::Global;

/// Rates over a shorter interval would be too inaccurate.
const INTERVAL_MIN: Duration = Duration::from_millis(100);

/// The default timeout of the requests for a sample.
const SAMPLE_TIMEOUT: Duration = Duration::from_secs(2);

/// The default time of the commands that must answer within three seconds, from the start of the process to its end.
const ANSWER_TIME: Duration = Duration::from_millis(2700);
/// The share of that time for a login, which waits in vain if the cluster has no leader.
const LOGIN_SHARE: f64 = 0.5;

pub const DISTANCE_HINT: &str = "If the members are distant or busy, set a longer --command-timeout.";

/// Flag of the commands that read metrics.
pub const METRICS_URL: Flag = flag(
    "metrics-url",
    Kind::List,
    "",
    "URLs of --listen-metrics-urls, if members do not serve metrics at their client URLs",
);

/// Returns the value of `--interval`.
pub fn interval(flags: &Flags) -> Result<Duration, Failure> {
    let interval = flags.duration("interval");
    if interval < INTERVAL_MIN {
        return Err(Failure::args("--interval must be at least 100ms"));
    }
    Ok(interval)
}

/// Returns the timeout of requests for samples. Its default is short, because an unresponsive member delays each update.
pub fn sample_timeout(flags: &Flags) -> Duration {
    if flags.changed("command-timeout") { flags.duration("command-timeout") } else { SAMPLE_TIMEOUT }
}

/// Connects without logging failed attempts. If the cluster cannot check the user's password, for example without a
/// leader, connects without a user and returns the reason.
pub async fn connect(call: &mut Call) -> Result<(Client, Option<String>), Failure> {
    let global = Global::resolve(&mut call.flags, "client").await?;
    let (client, login_error) = log_in(global.options, None).await?;
    Ok((client.with_timeout(Some(global.command_timeout)), login_error))
}

/// Like [`connect`], with one deadline for all calls to all members.
pub async fn connect_with_deadline(call: &mut Call) -> Result<(Client, Option<String>), Failure> {
    let global = Global::resolve(&mut call.flags, "client").await?;
    let is_given = call.flags.changed("command-timeout");
    let time = if is_given { global.command_timeout } else { ANSWER_TIME };
    let (client, login_error) = log_in(global.options, Instant::now().checked_add(time)).await?;
    Ok((client.with_timeout(Some(time)), login_error))
}

async fn log_in(options: Options, deadline: Option<Instant>) -> Result<(Client, Option<String>), Failure> {
    let options = Options { on_failed_attempt: None, ..options };
    let connect = |options| Client::connect_lazily(options).map_err(connection_failure);
    let client = connect(options.clone())?.with_deadline(deadline);

    match diagnosis::deadline::shortened(&client, LOGIN_SHARE).authenticate().await {
        Ok(()) => Ok((client, None)),
        Err(error) if is_unavailable(&error) => {
            let anonymous = connect(Options { user: None, ..options })?;
            Ok((anonymous.with_deadline(deadline), Some(reason(&error))))
        }
        Err(error) => Err(connection_failure(error)),
    }
}

/// Returns why a member with this status is no healthy voter with intact data.
pub fn status_problem(status: &StatusResponse) -> Option<&'static str> {
    let reports = |error: &str| status.errors.iter().any(|text| text == error);
    let own_id = status.header.unwrap_or_default().member_id;
    let alarms = alarms([status].into_iter(), |id| Some(golang::hex(id)));
    let corrupt = alarms.get(&AlarmType::Corrupt.into());
    let has_alarm =
        corrupt.is_some_and(|ids| ids.contains(&golang::hex(own_id)) || ids.contains(ALL_MEMBERS));

    let problems = [
        (reports(DAMAGED), "its data is damaged"),
        (reports(DISPUTED), "its data is disputed"),
        (has_alarm, "it has the alarm CORRUPT"),
        (status.leader == 0, "it has no leader"),
        (status.is_learner, "it runs as a learner"),
    ];
    problems.into_iter().find_map(|(applies, problem)| applies.then_some(problem))
}

/// Like [`call::connection_failure`], without control characters from the server.
pub fn connection_failure(error: client::Error) -> Failure {
    let failure = call::connection_failure(error);
    Failure { text: failure.text.as_deref().map(cli::printable), ..failure }
}

#[cfg(test)]
mod tests {
    use proto::etcdserverpb::ResponseHeader;

    use super::*;

    #[test]
    fn damage_and_own_corrupt_alarms_are_problems_but_other_alarms_are_not() {
        for (error, expected) in [
            ("memberID:7 alarm:NOSPACE", None),
            ("memberID:8 alarm:CORRUPT", None),
            ("memberID:7 alarm:CORRUPT ", Some("it has the alarm CORRUPT")),
            ("alarm:CORRUPT ", Some("it has the alarm CORRUPT")),
            (DAMAGED, Some("its data is damaged")),
            (DISPUTED, Some("its data is disputed")),
        ] {
            let header = Some(ResponseHeader { member_id: 7, ..ResponseHeader::default() });
            let status =
                StatusResponse { header, leader: 1, errors: vec![error.into()], ..Default::default() };
            assert_eq!(status_problem(&status), expected, "{error}");
        }
    }
}
