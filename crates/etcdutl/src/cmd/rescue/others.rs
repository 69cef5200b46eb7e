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

/// Returns whether a peer URL accepts a connection. Nothing is sent, because a request would need the certificates of
/// a peer.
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

/// Returns the member with the hexadecimal ID `given`, or else the one with that name. An unknown word is no error,
/// because it may name a member that only the backup knows.
fn find_id(members: &store::Members, given: &str) -> Result<Option<u64>, Failure> {
    let all = || members.list.values();
    let id = golang::parse_uint(given, 16).ok();
    if all().any(|member| Some(member.id) == id) {
        return Ok(id);
    }
    let named = Vec::from_iter(all().filter(|member| !given.is_empty() && member.name == given));
    if named.len() > 1 {
        let named = Vec::from_iter(named.into_iter().map(describe)).join(", ");
        return Err(Failure::args(format!("a name in --lost is ambiguous: {named}; give an ID")));
    }
    Ok(named.first().map(|member| member.id))
}

/// Fails unless all `members` but `own` are known to be down.
pub fn refuse_living_quorum(
    members: &store::Members,
    own: Option<u64>,
    lost: &[String],
) -> Result<(), Failure> {
    let _progress = terminal::progress::spinner("calling the other members");
    let lost = lost.iter().map(|given| find_id(members, given)).collect::<Result<Vec<_>, _>>()?;
    let is_lost = |member: &Member| lost.contains(&Some(member.id));

    let mut living = Vec::new();
    // etcd 3.5 can store voters as learners, so all members count.
    for other in members.list.values().filter(|other| Some(other.id) != own && !is_lost(other)) {
        let unknown = |error: String| {
            let is_plain = other.name.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c));
            let is_unique = find_id(members, &other.name) == Ok(Some(other.id));
            let word = if is_plain && is_unique { other.name.clone() } else { golang::hex(other.id) };
            failure(format!(
                "cannot tell whether {} runs: {}. If it is lost, add --lost={word}",
                describe(other),
                error.escape_debug(),
            ))
        };
        if is_listening(other).map_err(unknown)? {
            living.push(describe(other));
        }
    }

    if living.is_empty() {
        return Ok(());
    }

    let is_quorum = 2 * (living.len() + 1) > members.list.len();
    let advice = match is_quorum {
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

/// Asks the operator whether the other members are lost, and then checks again that they are down.
pub fn confirm_loss(members: &store::Members, own: Option<u64>, lost: &[String]) -> Result<(), Failure> {
    cli::output::check()?;
    eprint!("Are the others lost for good, and not merely unreachable? [y/N] ");
    let answer = terminal::prompt::word().unwrap_or_default().0.to_lowercase();
    if answer != "y" && answer != "yes" {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn id_wins_over_a_name_and_an_ambiguous_name_is_refused() {
        let list = [(1, "a"), (0xa, "m2"), (2, ""), (3, "twin"), (4, "twin")]
            .map(|(id, name)| (id, Member { id, name: name.to_owned(), ..Member::default() }));
        let members = store::Members { list: list.into(), ..Default::default() };
        for (given, expected) in [("a", Some(0xa)), ("m2", Some(0xa)), ("", None), ("all", None)] {
            assert_eq!(find_id(&members, given), Ok(expected), "{given}");
        }
        assert!(find_id(&members, "twin").is_err());
    }
}
