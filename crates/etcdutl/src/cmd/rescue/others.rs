//! The other members of a survivor. They must be down, and must not come back.
use std::net::TcpStream;
use std::os::unix::net::UnixStream;
use std::time::Duration;

use cli::flag::{Flag, flag};
use cli::{Failure, Kind};
use salvage::Survivor;
use store::Member;

use super::failure;

pub const LOST: Flag = flag(
    "lost",
    Kind::List,
    "",
    "names of members that are lost, although their peer URLs accept connections",
);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

pub fn others(survivor: &Survivor) -> impl Iterator<Item = &Member> {
    survivor.members.list.values().filter(|other| other.id != survivor.member.id)
}

pub fn describe(member: &Member) -> String {
    format!("{} ({:x}, {})", member.name, member.id, member.peer_urls.join(",")).escape_debug().to_string()
}

/// Any connection counts as a sign of life, because a request would need the certificates of a peer.
fn is_listening(member: &Member) -> bool {
    member.peer_urls.iter().flat_map(|url| golang::Url::parse(url)).any(|url| match url.is_socket_file() {
        true => UnixStream::connect(&url.host).is_ok(),
        false => tls::net::lookup_blocking(&url.host)
            .into_iter()
            .flatten()
            .any(|address| TcpStream::connect_timeout(&address, CONNECT_TIMEOUT).is_ok()),
    })
}

pub fn refuse_living_quorum(survivor: &Survivor, lost: &[String]) -> Result<(), Failure> {
    let _progress = cli::progress::spinner("calling the other members");
    // etcd 3.5 can store voters as learners, so all members count.
    let living = Vec::from_iter(
        others(survivor).filter(|other| !lost.contains(&other.name) && is_listening(other)).map(describe),
    );
    if living.is_empty() {
        return Ok(());
    }
    let advice = match 2 * (living.len() + 1) > survivor.members.list.len() {
        true => {
            "They are a quorum with this member, so start it if it is intact, and run 'etcdctl diagnostic'"
        }
        false => "Stop them, and recover the one with the highest term and index",
    };
    Err(failure(format!(
        "other members are running: {}. {advice}. If only a proxy answers there, add --lost=NAME",
        living.join(", ")
    )))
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
