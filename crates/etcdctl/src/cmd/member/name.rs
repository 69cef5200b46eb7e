//! Finds the member that an argument names.
use client::Client;
use diagnosis::members::is_unavailable;
use proto::etcdserverpb::{Member, MemberListRequest};

use crate::failure::Failure;
use crate::hints;

/// Returns the member with this hexadecimal ID, or else the one with this name.
///
/// # Errors
/// Several members have the name.
pub fn find<'a>(members: &'a [Member], given: &str) -> Result<Option<&'a Member>, Failure> {
    let id = golang::parse_uint(given, 16).ok();
    if let Some(member) = members.iter().find(|member| Some(member.id) == id) {
        return Ok(Some(member));
    }

    // Members that have never started have an empty name.
    let named = Vec::from_iter(members.iter().filter(|member| !given.is_empty() && member.name == given));
    if named.len() > 1 {
        let ids = Vec::from_iter(named.iter().map(|member| golang::hex(member.id))).join(", ");
        let name = golang::quote(given);
        return Err(Failure::args(format!(
            "several members have the name {name}; give one of the IDs {ids}"
        )));
    }
    Ok(named.first().copied())
}

/// Returns the ID for a request about the member `given`. An unknown ID is returned too, so that the cluster refuses it
/// with etcd's error. `unknown` turns Go's error for a malformed ID into that of the command.
pub async fn resolve(client: &Client, given: &str, unknown: fn(String) -> String) -> Result<u64, Failure> {
    let id = golang::parse_uint(given, 16)
        .map_err(|error| Failure::args(unknown(error.to_string())).with_hint(hints::MEMBER));
    if given.is_empty() {
        return id;
    }

    // An ID needs no quorum. A name does, because a stale list may show it for a member that has been replaced.
    if let Ok(id) = id
        && !is_unlisted(client, id).await?
    {
        return Ok(id);
    }

    let members = client.member_list(MemberListRequest { linearizable: true }).await?.members;
    match find(&members, given)? {
        Some(member) => Ok(member.id),
        None => id,
    }
}

/// Returns whether a member's own list shows that no member has `id`. The argument may then be a name such as `a1`.
async fn is_unlisted(client: &Client, id: u64) -> Result<bool, Failure> {
    match client.member_list(MemberListRequest { linearizable: false }).await {
        Ok(list) => Ok(list.members.iter().all(|member| member.id != id)),
        Err(error) if is_unavailable(&error) => Err(error.into()),
        // Without a list, the argument counts as an ID.
        Err(_) => Ok(false),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn id_wins_over_a_name_and_empty_or_ambiguous_names_find_nobody() {
        let members = [(1, "a"), (0xa, "b"), (2, ""), (3, "twin"), (4, "twin")].map(|(id, name)| Member {
            id,
            name: name.to_owned(),
            ..Member::default()
        });
        let id = |given| find(&members, given).map(|member| member.map(|member| member.id));
        for (given, expected) in [("a", Some(0xa)), ("b", Some(0xa)), ("3", Some(3)), ("", None), ("m", None)]
        {
            assert_eq!(id(given), Ok(expected), "{given}");
        }
        assert!(id("twin").unwrap_err().text.unwrap().ends_with("IDs 3, 4"));
    }
}
