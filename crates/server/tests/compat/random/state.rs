//! Reads all replicated state of each member, and compares it.

use prost::Message;
use proto::etcdserverpb as pb;

use super::mixed::{Mixed, decode};
use super::requests::{Call, call};
use super::steps::{Action, KEYS, Keys, LEASES, Op, ROLES, ROOT, USERS};

/// Fails with the first part of the state in which the members differ.
pub fn compare(cluster: &mut Mixed, probes_rights: bool) -> Result<(), String> {
    let states = (0..3).map(|at| read(cluster, at, probes_rights)).collect::<Result<Vec<_>, _>>()?;
    let Some(part) =
        (0..states[0].len()).find(|part| states.iter().any(|state| state[*part] != states[0][*part]))
    else {
        return Ok(());
    };
    Err(String::from_iter((0..3).map(|at| format!("member {at} has {}\n", states[at][part]))))
}

/// Reads the state of one member as `root`.
struct Reader<'a> {
    cluster: &'a mut Mixed,
    at: usize,
    token: Option<String>,
    parts: Vec<String>,
}

impl Reader<'_> {
    fn add<M: Message + Default>(
        &mut self,
        name: &str,
        call: Call,
        describe: fn(M) -> String,
    ) -> Result<(), String> {
        let answer = self.cluster.send(self.at, self.token.as_deref(), &call)?;
        self.parts
            .push(format!("{name}: {}", answer.map_or_else(|error| error, |bytes| describe(decode(bytes)))));
        Ok(())
    }
}

fn read(cluster: &mut Mixed, at: usize, probes_rights: bool) -> Result<Vec<String>, String> {
    cluster.catch_up(at)?;
    let compacted = cluster.compacted;
    let token = cluster.log_in(at, ROOT)?;
    let mut reader = Reader { cluster, at, token, parts: Vec::new() };

    for revision in [0, compacted.max(1), (compacted - 1).max(1)] {
        let all =
            pb::RangeRequest { key: "\0".into(), range_end: "\0".into(), revision, ..Default::default() };
        reader.add(&format!("keys at {revision}"), call("KV/Range", all), |found: pb::RangeResponse| {
            format!("revision {}, {:?}", found.header.unwrap_or_default().revision, found.kvs)
        })?;
    }
    // Each member lists its own leases, but asks the leader for their details.
    reader.add("leases", call("Lease/LeaseLeases", ()), |found: pb::LeaseLeasesResponse| {
        let ids = LEASES.filter(|id| found.leases.iter().any(|lease| lease.id == *id));
        format!("{:?}", Vec::from_iter(ids))
    })?;
    reader.add("alarms", call("Maintenance/Alarm", ()), |found: pb::AlarmResponse| {
        format!("{:?}", found.alarms)
    })?;
    reader.add("auth", call("Auth/AuthStatus", ()), |found: pb::AuthStatusResponse| {
        format!("enabled {}, revision {}", found.enabled, found.auth_revision)
    })?;
    for name in USERS {
        let get = call("Auth/UserGet", pb::AuthUserGetRequest { name: name.into() });
        reader.add(name, get, |found: pb::AuthUserGetResponse| format!("{:?}", found.roles))?;
    }
    for role in ROLES {
        let get = call("Auth/RoleGet", pb::AuthRoleGetRequest { role: role.into() });
        reader.add(role, get, |found: pb::AuthRoleGetResponse| {
            // Go's order among equal starts shows only in the result of a later grant.
            let mut permissions =
                Vec::from_iter(found.perm.iter().map(|one| (&one.key, &one.range_end, one.perm_type)));
            permissions.sort();
            format!("{permissions:?}")
        })?;
    }

    let mut parts = reader.parts;
    for user in USERS.into_iter().filter(|_| probes_rights) {
        parts.push(format!("rights of {user}: {}", probe_rights(cluster, at, user)?));
    }
    Ok(parts)
}

/// Returns the keys that a user may read and write. Members keep these in a cache beside the roles.
fn probe_rights(cluster: &mut Mixed, at: usize, user: &str) -> Result<String, String> {
    let Some(token) = cluster.log_in(at, user)? else { return Ok("no login".into()) };
    let mut rights = String::new();
    for key in KEYS {
        let read = Op::Get { keys: Keys::One(key), age: None };
        // The branch is checked, but never executed. Go etcd 3.5 checks nothing during NOSPACE.
        let delete = Op::Delete { keys: Keys::One(key), prev_kv: false };
        let write = (!cluster.has_nospace).then_some(Op::Txn {
            exist: None,
            then: Vec::new(),
            otherwise: vec![delete],
        });
        for (letter, op) in [('r', Some(read)), ('w', write)] {
            let Some(op) = op else { continue };
            if cluster.request(at, Some(&token), &Action::Op(op))?.is_ok() {
                rights += &format!("{letter}{key} ");
            }
        }
    }
    Ok(rights)
}
