//! The other members of a survivor. They must be down, and must not come back.
use std::net::TcpStream;
use std::os::unix::net::UnixStream;
use std::time::Duration;

use cli::flag::{Flag, flag, short};
use cli::{Failure, Kind};
use salvage::Survivor;
use store::Member;

use super::failure;

pub const LOST: Flag = flag(
    "lost",
    Kind::List,
    "",
    "names or ids of members that are lost, although their peer URLs accept connections or cannot be resolved",
);
pub const YES: Flag = short('y', flag("yes", Kind::Bool, "false", "do not ask"));
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

pub fn others(survivor: &Survivor) -> impl Iterator<Item = &Member> {
    survivor.members.list.values().filter(|other| other.id != survivor.member.id)
}

pub fn describe(member: &Member) -> String {
    format!("{} ({:x}, {})", member.name, member.id, member.peer_urls.join(",")).escape_debug().to_string()
}

/// Any connection counts as a sign of life, because a request would need the certificates of a peer.
fn is_listening(member: &Member) -> Result<bool, String> {
    for url in &member.peer_urls {
        let url = golang::Url::parse(url)?;
        let connects = |address| TcpStream::connect_timeout(&address, CONNECT_TIMEOUT).is_ok();
        let is_listening = match url.is_socket_file() {
            true => UnixStream::connect(&url.host).is_ok(),
            false => nonblocking::net::lookup_blocking(&url.host)
                .map_err(|error| error.to_string())?
                .into_iter()
                .any(connects),
        };
        if is_listening {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Fails unless all `members` but `own` are known to be down.
pub fn refuse_living_quorum(
    members: &store::Members,
    own: Option<u64>,
    lost: &[String],
) -> Result<(), Failure> {
    let _progress = terminal::progress::spinner("calling the other members");
    let is_lost = |member: &Member| lost.contains(&member.name) || lost.contains(&golang::hex(member.id));
    let mut living = Vec::new();
    // etcd 3.5 can store voters as learners, so all members count.
    for other in members.list.values().filter(|other| Some(other.id) != own && !is_lost(other)) {
        let unknown = |error: String| {
            failure(format!(
                "cannot tell whether {} runs: {}. If it is lost, add --lost={:x}",
                describe(other),
                error.escape_debug(),
                other.id
            ))
        };
        living.extend(is_listening(other).map_err(unknown)?.then(|| describe(other)));
    }
    if living.is_empty() {
        return Ok(());
    }
    let advice = match 2 * (living.len() + 1) > members.list.len() {
        true => {
            "They are a quorum with this member, so start it if it is intact, and run 'etcdctl diagnostic'"
        }
        false => "Stop them, and recover the one with the highest term and index",
    };
    Err(failure(format!(
        "other members are running: {}. {advice}. Stop those that only wait without data. If only a proxy answers there, add --lost=NAME",
        living.join(", ")
    )))
}

/// Asks the operator what no call can tell, and then calls the others again.
pub fn confirm_loss(members: &store::Members, own: Option<u64>, lost: &[String]) -> Result<(), Failure> {
    cli::output::check()?;
    eprint!("Are the others lost for good, and not merely unreachable? [y/N] ");
    if !["y", "yes"].contains(&&*terminal::prompt::word().unwrap_or_default().0.to_lowercase()) {
        return Err(failure("nothing was changed; answer y, or add --yes"));
    }
    refuse_living_quorum(members, own, lost)
}

/// Repeats [`refuse_living_quorum`] for the members of a backup, which may have joined after those that are `known`.
pub fn refuse_later_members(
    members: &store::Members,
    known: &store::Members,
    own: Option<u64>,
    lost: &[String],
) -> salvage::Result<()> {
    if members.list == known.list {
        return Ok(());
    }
    refuse_living_quorum(members, own, lost).map_err(|failure| failure.text.unwrap_or_default().into())
}

/// Returns the same cluster with all others removed.
pub fn exclude(survivor: Survivor) -> restore::Identity {
    let removed =
        others(&survivor).map(|other| other.id).chain(survivor.members.removed.iter().copied()).collect();
    restore::Identity {
        member: Member { is_learner: false, ..survivor.member },
        cluster_id: survivor.cluster_id,
        removed,
    }
}
