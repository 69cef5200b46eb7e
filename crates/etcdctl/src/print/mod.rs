//! Output of commands. Each format has its own file.
mod fields;
pub mod json;
mod protobuf;
mod simple;
mod table;
#[cfg(test)]
mod tests;

use std::io::{self, Write};
use std::time::{Duration, SystemTime};

use cli::Format;
use cli::output::Stdout;
pub use diagnosis::text::{alarm_name, seconds};
use proto::etcdserverpb::*;

use crate::failure::{Failure, code};
use crate::flag::Flags;

/// The usual capacity of a pipe.
const PIPE_BYTES: usize = 64 << 10;

/// Output format and options.
#[derive(Clone, Copy)]
pub struct Style {
    pub format: Format,
    /// `--hex`.
    pub hex: bool,
    /// `get --print-value-only`.
    pub value_only: bool,
    /// `--decode` of `get` and `watch`.
    pub decode: bool,
}

/// Result of `endpoint health` for one endpoint.
pub struct Health {
    pub endpoint: String,
    pub took: Duration,
    /// Error message, or empty if the endpoint is healthy.
    pub error: String,
}

/// Response of a member, with its endpoint.
pub struct EndpointResponse<R> {
    pub endpoint: String,
    pub response: R,
}

/// Result of a command.
pub enum Output<'a> {
    Get(&'a RangeResponse),
    Put(&'a PutResponse),
    Delete(&'a DeleteRangeResponse),
    Txn(&'a TxnResponse),
    Watch(&'a WatchResponse),
    LeaseGrant(&'a LeaseGrantResponse),
    LeaseRevoke { id: i64, response: &'a LeaseRevokeResponse },
    LeaseTimeToLive { keys: bool, response: &'a LeaseTimeToLiveResponse },
    Leases(&'a LeaseLeasesResponse),
    LeaseKeepAlive(&'a LeaseKeepAliveResponse),
    MemberAdd(&'a MemberAddResponse),
    MemberRemove { id: u64, response: &'a MemberRemoveResponse },
    MemberUpdate { id: u64, response: &'a MemberUpdateResponse },
    MemberPromote { id: u64, response: &'a MemberPromoteResponse },
    MemberList(&'a MemberListResponse),
    Health(&'a [Health]),
    Status(&'a [EndpointResponse<StatusResponse>]),
    HashKv(&'a [EndpointResponse<HashKvResponse>]),
    Alarms(&'a AlarmResponse),
    MoveLeader { leader: u64, target: u64, response: &'a MoveLeaderResponse },
    Downgrade { action: &'a str, response: &'a DowngradeResponse },
    AuthStatus(&'a AuthStatusResponse),
    UserAdd { user: &'a str, response: &'a AuthUserAddResponse },
    UserGet { user: &'a str, response: &'a AuthUserGetResponse },
    UserList(&'a AuthUserListResponse),
    UserDelete { user: &'a str, response: &'a AuthUserDeleteResponse },
    UserPassword(&'a AuthUserChangePasswordResponse),
    UserGrantRole { user: &'a str, role: &'a str, response: &'a AuthUserGrantRoleResponse },
    UserRevokeRole { user: &'a str, role: &'a str, response: &'a AuthUserRevokeRoleResponse },
    RoleAdd { role: &'a str, response: &'a AuthRoleAddResponse },
    RoleGet { role: &'a str, response: &'a AuthRoleGetResponse },
    RoleList(&'a AuthRoleListResponse),
    RoleDelete { role: &'a str, response: &'a AuthRoleDeleteResponse },
    RoleGrant { role: &'a str, response: &'a AuthRoleGrantPermissionResponse },
    RoleRevoke { role: &'a str, key: &'a [u8], end: &'a [u8], response: &'a AuthRoleRevokePermissionResponse },
}

/// Error while printing a result.
pub enum PrintError {
    /// The result cannot be printed in this format.
    Unsupported,
    Io(io::Error),
}

impl From<io::Error> for PrintError {
    fn from(error: io::Error) -> PrintError {
        PrintError::Io(error)
    }
}

type PrintResult = Result<(), PrintError>;

impl Style {
    /// Turns decoding on if `flags` has `--decode`.
    pub fn with_decode(self, flags: &Flags) -> Result<Style, Failure> {
        let decode = self.decode || flags.is_on("decode");
        if decode && (self.format != Format::Simple || self.hex) {
            return Err(Failure::args("--decode is only for `--write-out=simple`, without `--hex`"));
        }
        Ok(Style { decode, ..self })
    }

    /// Prints a result on stdout.
    pub fn show(self, output: &Output<'_>) -> Result<(), Failure> {
        let mut out = io::BufWriter::with_capacity(PIPE_BYTES, Stdout);
        let printed = self.write(output, &mut out).and_then(|()| Ok(out.flush()?));
        match printed {
            Ok(()) => Ok(()),
            Err(PrintError::Io(error)) => Err(error.into()),
            Err(PrintError::Unsupported) => {
                let text = format!("{} not supported as output format", self.format.name());
                Err(Failure::new(code::BAD_FEATURE, text).with_hint(cli::FORMAT_HINT))
            }
        }
    }

    /// Writes a result to `out`.
    pub fn write(self, output: &Output<'_>, out: &mut dyn Write) -> PrintResult {
        match self.format {
            Format::Simple => simple::write(output, self, out),
            Format::Json => json::write(output, self, out),
            Format::Fields => fields::write(output, self, out),
            Format::Table => table::write(output, out),
            Format::Protobuf => protobuf::write(output, out),
        }
    }
}

/// Returns a row of `member list`.
fn member_row(member: &Member) -> Vec<String> {
    let status = if member.name.is_empty() { "unstarted" } else { "started" };
    vec![
        format!("{:x}", member.id),
        status.to_owned(),
        member.name.clone(),
        member.peer_ur_ls.join(","),
        member.client_ur_ls.join(","),
        member.is_learner.to_string(),
    ]
}

/// Returns a row of `endpoint status`.
fn status_row(status: &EndpointResponse<StatusResponse>) -> Vec<String> {
    let response = &status.response;
    let header = response.header.unwrap_or_default();
    let downgrade = response.downgrade_info.clone().unwrap_or_default();
    let size = |bytes: i64| golang::size(u64::try_from(bytes).unwrap_or(0));
    let unused = (response.db_size - response.db_size_in_use).max(0);
    let percent = unused.saturating_mul(100).checked_div(response.db_size).unwrap_or(0);

    vec![
        status.endpoint.clone(),
        format!("{:x}", header.member_id),
        response.version.clone(),
        response.storage_version.clone(),
        size(response.db_size),
        size(response.db_size_in_use),
        format!("{percent}%"),
        size(response.db_size_quota),
        (response.leader == header.member_id).to_string(),
        response.is_learner.to_string(),
        response.raft_term.to_string(),
        response.raft_index.to_string(),
        response.raft_applied_index.to_string(),
        response.errors.join(", "),
        downgrade.target_version,
        downgrade.enabled.to_string(),
    ]
}

/// Returns a row of `endpoint hashkv`.
fn hash_row(hash: &EndpointResponse<HashKvResponse>) -> Vec<String> {
    vec![hash.endpoint.clone(), hash.response.hash.to_string(), hash.response.hash_revision.to_string()]
}

/// Formats a time like `2026-11-21 20:04:43 UTC`.
pub fn date(at: SystemTime) -> String {
    let time = golang::timestamp(at).replace('T', " ");
    format!("{} UTC", time.split('.').next().unwrap_or_default())
}
