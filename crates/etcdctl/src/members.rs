//! The connection and the flags of the commands that query all members.
use std::time::Duration;

use client::{Client, Options};
use diagnosis::members::{is_unavailable, reason};

use crate::call::{self, Call};
use crate::failure::Failure;
use crate::flag::{Flag, Flags, Kind, flag};
use crate::global::Global;

/// Rates over a shorter interval would be too inaccurate.
const INTERVAL_MIN: Duration = Duration::from_millis(100);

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
    if flags.changed("command-timeout") { flags.duration("command-timeout") } else { Duration::from_secs(2) }
}

/// Connects without logging failed attempts. If the cluster cannot check the user's password, for example without a
/// leader, connects without a user and returns the reason.
pub async fn connect(call: &mut Call) -> Result<(Client, Option<String>), Failure> {
    let global = Global::resolve(&mut call.flags, "client", false).await?;
    let options = Options { on_failed_attempt: None, ..global.options };
    let (client, login_error) = match Client::connect(options.clone()).await {
        Err(error) if options.user.is_some() && is_unavailable(&error) => {
            let anonymous = Client::connect(Options { user: None, ..options }).await;
            (anonymous.map_err(connection_failure)?, Some(reason(&error)))
        }
        connected => (connected.map_err(connection_failure)?, None),
    };
    Ok((client.with_timeout(Some(global.command_timeout)), login_error))
}

/// Like [`call::connection_failure`], without control characters from the server.
pub fn connection_failure(error: client::Error) -> Failure {
    let failure = call::connection_failure(error);
    Failure { text: failure.text.as_deref().map(cli::printable), ..failure }
}
