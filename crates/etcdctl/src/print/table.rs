//! The format `table`. Only supported for lists of members and endpoints.
use std::io::Write;

use terminal::table::draw;

use super::{Output, PrintError, PrintResult, hash_row, member_row, status_row};

const MEMBERS: [&str; 6] = ["ID", "STATUS", "NAME", "PEER ADDRS", "CLIENT ADDRS", "IS LEARNER"];
const HEALTH: [&str; 4] = ["ENDPOINT", "HEALTH", "TOOK", "ERROR"];
const HASHES: [&str; 3] = ["ENDPOINT", "HASH", "HASH REVISION"];
const STATUS: [&str; 16] = [
    "ENDPOINT",
    "ID",
    "VERSION",
    "STORAGE VERSION",
    "DB SIZE",
    "IN USE",
    "PERCENTAGE NOT IN USE",
    "QUOTA",
    "IS LEADER",
    "IS LEARNER",
    "RAFT TERM",
    "RAFT INDEX",
    "RAFT APPLIED INDEX",
    "ERRORS",
    "DOWNGRADE TARGET VERSION",
    "DOWNGRADE ENABLED",
];

pub fn write(output: &Output<'_>, out: &mut dyn Write) -> PrintResult {
    match output {
        Output::MemberList(response) => {
            Ok(draw(&MEMBERS, &response.members.iter().map(member_row).collect::<Vec<_>>(), out)?)
        }
        Output::Status(all) => Ok(draw(&STATUS, &all.iter().map(status_row).collect::<Vec<_>>(), out)?),
        Output::HashKv(all) => Ok(draw(&HASHES, &all.iter().map(hash_row).collect::<Vec<_>>(), out)?),
        Output::Health(all) => {
            let row = |health: &super::Health| {
                vec![
                    health.endpoint.clone(),
                    health.error.is_empty().to_string(),
                    golang::duration(health.took),
                    health.error.clone(),
                ]
            };
            Ok(draw(&HEALTH, &all.iter().map(row).collect::<Vec<_>>(), out)?)
        }
        _ => Err(PrintError::Unsupported),
    }
}
