//! Changes users and roles, and revokes leases. The page first shows the equivalent command, and any warning.
use bulk::{KeyRange, count_keys, fits_shell, shell_word};
use bytes::Bytes;
use client::{Client, range};
use diagnosis::password::NewPassword;
use http::StatusCode;
use proto::authpb::permission::Type;
use proto::authpb::{Permission, UserAddOptions};
use proto::etcdserverpb::{
    AuthRoleAddRequest, AuthRoleDeleteRequest, AuthRoleGrantPermissionRequest,
    AuthRoleRevokePermissionRequest, AuthUserAddRequest, AuthUserChangePasswordRequest,
    AuthUserDeleteRequest, AuthUserGrantRoleRequest, AuthUserRevokeRoleRequest, LeaseRevokeRequest,
};
use serde::Deserialize;
use serde_json::{Value, json};

use super::leases;
use crate::key::Key;
use crate::problem::{Problem, Result};
use crate::source::{Cluster, Source};

const ROOT: &str = "root";
/// The common name that the manual gives to the certificate of a shared console.
const CONSOLE: &str = "console";
/// The longest common name that a certificate may have.
const COMMON_NAME_CHARS_MAX: usize = 64;

#[derive(Deserialize)]
pub struct Request {
    #[serde(flatten)]
    step: Step,
    /// Only [`execute`] gets it.
    #[serde(default)]
    password: String,
}

#[derive(Deserialize)]
#[serde(tag = "action", rename_all = "camelCase", rename_all_fields = "camelCase")]
enum Step {
    AddUser { user: Name, has_password: bool },
    DeleteUser { user: Name },
    SetPassword { user: Name },
    GrantRole { user: Name, role: Name },
    RevokeRole { user: Name, role: Name },
    AddRole { role: Name },
    DeleteRole { role: Name },
    GrantPrefix { role: Name, prefix: Key, access: Access },
    RevokePermission { role: Name, key: Key, end: Key },
    RevokeLease { id: String },
}

/// The name of a user or a role, which the page writes like a key.
#[derive(Deserialize)]
#[serde(from = "Key")]
struct Name(String);

impl From<Key> for Name {
    fn from(key: Key) -> Name {
        Name(String::from_utf8_lossy(&key.0).into_owned())
    }
}

#[derive(Clone, Copy, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Access {
    Read,
    Write,
    ReadWrite,
}

impl Access {
    fn permission_type(self) -> Type {
        match self {
            Access::Read => Type::Read,
            Access::Write => Type::Write,
            Access::ReadWrite => Type::Readwrite,
        }
    }
}

pub async fn describe(source: &Source, Request { step, .. }: Request) -> Result<Value> {
    let cluster = administered(source).await?;
    Ok(json!({"command": command(&step, &cluster.flags), "warning": warning(source, &step).await?}))
}

pub async fn execute(source: &Source, Request { step, password }: Request) -> Result<Value> {
    let cluster = administered(source).await?;
    if password.is_empty()
        && matches!(step, Step::SetPassword { .. } | Step::AddUser { has_password: true, .. })
    {
        return Err(Problem::new(StatusCode::BAD_REQUEST, "The password is empty.", "Type one."));
    }

    match send(&cluster.client, step, password).await {
        Ok(()) => Ok(json!({})),
        Err(problem) if problem.is_timeout() => {
            Err(Problem { advice: "The change may still take effect. Look before you try again.", ..problem })
        }
        Err(problem) if problem.status == StatusCode::BAD_GATEWAY => {
            let advice = "Check the names, and reload the page to see what others have changed.";
            Err(Problem { status: StatusCode::CONFLICT, advice, ..problem })
        }
        Err(problem) => Err(problem),
    }
}

async fn administered(source: &Source) -> Result<&Cluster> {
    if !source.cluster()?.allows_admin {
        let problem = "The console does not change access.";
        return Err(Problem::new(StatusCode::FORBIDDEN, problem, "Restart it with `--allow-admin`."));
    }
    source.trusted().await
}

async fn send(client: &Client, step: Step, password: String) -> Result<()> {
    match step {
        Step::AddUser { user: Name(name), has_password } => {
            let options = Some(UserAddOptions { no_password: !has_password });
            client.user_add(AuthUserAddRequest { name, password, options, ..Default::default() }).await?;
        }
        Step::DeleteUser { user: Name(name) } => {
            client.user_delete(AuthUserDeleteRequest { name }).await?;
        }
        Step::SetPassword { user: Name(name) } => {
            let request = AuthUserChangePasswordRequest {
                name: name.clone(),
                password: password.clone(),
                ..Default::default()
            };
            client.user_change_password(request).await?;
            if diagnosis::password::try_new(client, &name, &password).await == NewPassword::Dropped {
                let problem =
                    "This user was created without a password, and etcd stores none for such a user.";
                let advice = "Delete the user, add it again with a password, and grant its roles again. Root cannot be \
                              deleted, so add another user with the role root instead.";
                return Err(Problem::new(StatusCode::CONFLICT, problem, advice));
            }
        }
        Step::GrantRole { user: Name(user), role: Name(role) } => {
            client.user_grant_role(AuthUserGrantRoleRequest { user, role }).await?;
        }
        Step::RevokeRole { user: Name(name), role: Name(role) } => {
            client.user_revoke_role(AuthUserRevokeRoleRequest { name, role }).await?;
        }
        Step::AddRole { role: Name(name) } => {
            client.role_add(AuthRoleAddRequest { name }).await?;
        }
        Step::DeleteRole { role: Name(role) } => {
            client.role_delete(AuthRoleDeleteRequest { role }).await?;
        }
        Step::GrantPrefix { role: Name(name), prefix, access } => {
            let (key, range_end) = range::prefix(&prefix.0);
            let perm = Some(Permission { perm_type: access.permission_type().into(), key, range_end });
            client.role_grant_permission(AuthRoleGrantPermissionRequest { name, perm }).await?;
        }
        Step::RevokePermission { role: Name(role), key: Key(key), end: Key(range_end) } => {
            client.role_revoke_permission(AuthRoleRevokePermissionRequest { role, key, range_end }).await?;
        }
        Step::RevokeLease { id } => {
            client.lease_revoke(LeaseRevokeRequest { id: leases::parse_id(&id)? }).await?;
        }
    }
    Ok(())
}

/// Returns the command line that does the same. It asks for a password, instead of having one.
fn command(step: &Step, connection: &[String]) -> String {
    let word = |Name(name): &Name| Bytes::from(name.clone());
    let (verb, flag, args) = match step {
        Step::AddUser { user, has_password } => {
            ("user add", (!has_password).then_some("--no-password"), vec![word(user)])
        }
        Step::DeleteUser { user } => ("user delete", None, vec![word(user)]),
        Step::SetPassword { user } => ("user passwd", None, vec![word(user)]),
        Step::GrantRole { user, role } => ("user grant-role", None, vec![word(user), word(role)]),
        Step::RevokeRole { user, role } => ("user revoke-role", None, vec![word(user), word(role)]),
        Step::AddRole { role } => ("role add", None, vec![word(role)]),
        Step::DeleteRole { role } => ("role delete", None, vec![word(role)]),
        Step::GrantPrefix { role, prefix, access } => {
            let access = access.permission_type().as_str_name().to_lowercase().into();
            ("role grant-permission", Some("--prefix"), vec![word(role), access, prefix.0.clone()])
        }
        Step::RevokePermission { role, key, end } => {
            let (flag, keys) = range_arguments((key.0.clone(), end.0.clone()));
            ("role revoke-permission", flag, [vec![word(role)], keys].concat())
        }
        Step::RevokeLease { id } => ("lease revoke", None, vec![id.clone().into()]),
    };

    if !args.iter().all(|arg| fits_shell(arg)) {
        return "# no command: a shell cannot pass a NUL byte or a final line feed".into();
    }

    let separator = args.iter().any(|arg| arg.starts_with(b"-")).then_some("--");
    let args = Vec::from_iter(args.iter().map(|arg| shell_word(arg)));
    let words = ["etcdctl"].into_iter().chain(connection.iter().map(String::as_str)).chain([verb]);
    Vec::from_iter(words.chain(flag).chain(separator).chain(args.iter().map(String::as_str))).join(" ")
}

fn range_arguments((key, end): KeyRange) -> (Option<&'static str>, Vec<Bytes>) {
    match &end[..] {
        [] => (None, vec![key]),
        [0] if key[..] == [0] => (Some("--prefix"), vec![Bytes::new()]),
        [0] => (Some("--from-key"), vec![key]),
        _ if end == range::prefix_end(&key) => (Some("--prefix"), vec![key]),
        _ => (None, vec![key, end]),
    }
}

async fn warning(source: &Source, step: &Step) -> Result<Option<String>> {
    if let Step::RevokeLease { id } = step {
        let keys = source.lease(leases::parse_id(id)?, true).await?.map_or(0, |lease| lease.keys.len());
        return Ok((keys > 0).then(|| format!("This deletes {}.", count_keys(keys))));
    }

    let access = source.access().await?;
    if !access.is_enabled && matches!(step, Step::SetPassword { .. }) {
        let text = "A user who was created without a password keeps none. While authentication is off, the console cannot \
                    tell whether this is one.";
        return Ok(Some(text.into()));
    }

    let roots = access.users.iter().filter(|(_, roles)| roles.iter().any(|role| role == ROOT));
    let lockout = lockout(step, &Vec::from_iter(roots.map(|(name, _)| name.as_str())));
    let warnings = [
        lockout.or_else(|| consequence(step, &access.users)),
        narrowing(step, &access.roles),
        likely_mistake(step),
    ];
    let warnings = Vec::from_iter(warnings.into_iter().flatten());
    Ok((!warnings.is_empty()).then(|| warnings.join(" ")))
}

/// Warns of a grant that takes something away, because it replaces the permission of the role for the same keys.
fn narrowing(step: &Step, roles: &[(String, Vec<Permission>)]) -> Option<String> {
    let Step::GrantPrefix { role: Name(role), prefix, access } = step else { return None };
    let (_, permissions) = roles.iter().find(|(name, _)| name == role)?;
    let (key, range_end) = range::prefix(&prefix.0);
    let replaced = permissions.iter().find(|other| other.key == key && other.range_end == range_end)?;

    let lost = match (replaced.perm_type(), access) {
        (Type::Readwrite | Type::Write, Access::Read) => "write",
        (Type::Readwrite | Type::Read, Access::Write) => "read",
        _ => return None,
    };
    Some(format!(
        "This replaces the permission of the role for this prefix, so it no longer lets users {lost} there."
    ))
}

/// Warns of a name or a prefix that etcd accepts, but that is rarely meant.
fn likely_mistake(step: &Step) -> Option<String> {
    let text = match step {
        Step::AddUser { user: Name(name), .. } if name == CONSOLE => {
            "A shared console usually has a certificate with this name, and would get the permissions of this user. \
             Choose another name."
        }
        Step::AddUser { user: Name(name), .. } | Step::AddRole { role: Name(name) }
            if name.trim() != name =>
        {
            "This name begins or ends with white space, which counts as a part of it."
        }
        Step::AddUser { user: Name(name), .. } if name.chars().count() > COMMON_NAME_CHARS_MAX => {
            "This name is too long for a certificate, and may be too long to log in to a shared console."
        }
        Step::GrantPrefix { prefix, .. } if prefix.0.contains(&b'*') => {
            "The asterisk is no wildcard: only keys that contain it match. A prefix already covers all keys that \
             begin with it."
        }
        _ => return None,
    };
    Some(text.to_owned())
}

/// Describes who gains or loses access by a step with a wide effect. `users` has each user with its roles.
fn consequence(step: &Step, users: &[(String, Vec<String>)]) -> Option<String> {
    let printable = |name: &str| Key::copy(name.as_bytes()).to_string();
    let holders = |Name(role): &Name| {
        let holders = users.iter().filter(|(_, roles)| roles.contains(role));
        Vec::from_iter(holders.map(|(name, _)| printable(name))).join(", ")
    };
    match step {
        Step::GrantRole { user, role } if role.0 == ROOT => Some(format!(
            "This lets {} read and write all keys, and manage users, roles and members.",
            printable(&user.0)
        )),
        Step::GrantPrefix { role, prefix, access } if prefix.0.is_empty() => {
            let verb = match access {
                Access::Read => "read",
                Access::Write => "write",
                Access::ReadWrite => "read and write",
            };
            let names = holders(role);
            let names = if names.is_empty() { "none yet" } else { &names };
            Some(format!("This lets the users of this role {verb} all keys: {names}."))
        }
        Step::DeleteRole { role } => {
            let names = holders(role);
            (!names.is_empty()).then(|| format!("These users lose the permissions of this role: {names}."))
        }
        _ => None,
    }
}

/// Warns of a step after which none of the `roots` may be able to log in.
fn lockout(step: &Step, roots: &[&str]) -> Option<String> {
    let others = |Name(user): &Name| Vec::from_iter(roots.iter().copied().filter(|root| root != user));
    let remaining = match step {
        Step::SetPassword { user } if roots == [user.0.as_str()] => {
            return Some("This is the last root. If its password is lost, nobody can manage access.".into());
        }
        Step::DeleteUser { user } => others(user),
        Step::RevokeRole { user, role } if role.0 == ROOT => others(user),
        Step::DeleteRole { role } if role.0 == ROOT => Vec::new(),
        _ => return None,
    };
    match remaining[..] {
        _ if remaining.len() == roots.len() => None,
        [] => Some("This would lock out the last root, so that nobody could manage access.".into()),
        [last] => Some(format!(
            "This leaves {} as the last root. Make sure first that this user can log in.",
            Key::copy(last.as_bytes())
        )),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn step(request: Value) -> Step {
        serde_json::from_value::<Request>(request).unwrap().step
    }

    #[test]
    fn commands_are_quoted_and_have_no_password() {
        let revoke =
            |key: &str, end: &str| json!({"action": "revokePermission", "role": "r", "key": key, "end": end});
        for (request, expected) in [
            (
                json!({"action": "addUser", "user": "a b", "hasPassword": true, "password": "x"}),
                "user add 'a b'",
            ),
            (
                json!({"action": "addUser", "user": "-a", "hasPassword": false}),
                "user add --no-password -- -a",
            ),
            (revoke("/a/", "/a0"), "role revoke-permission --prefix r /a/"),
            (revoke(r"\x00", r"\x00"), "role revoke-permission --prefix r ''"),
            (revoke("a", r"\x00"), "role revoke-permission --from-key r a"),
            (revoke("a", "c"), "role revoke-permission r a c"),
        ] {
            assert_eq!(command(&step(request), &[]), format!("etcdctl {expected}"));
        }
    }

    #[test]
    fn no_command_is_shown_that_would_name_another_key() {
        for prefix in [r"a\x00b", r"a\x0a"] {
            let request = json!({"action": "grantPrefix", "role": "r", "prefix": prefix, "access": "read"});
            assert!(command(&step(request), &[]).starts_with("# no command"), "{prefix}");
        }
    }

    #[test]
    fn steps_that_endanger_the_last_root_get_a_warning() {
        let warns = |action: &str, user: &str, role: &str, roots: &[&str]| {
            lockout(&step(json!({"action": action, "user": user, "role": role})), roots).unwrap_or_default()
        };
        assert!(warns("deleteUser", "root", "", &["root"]).contains("lock out"));
        assert!(warns("revokeRole", "root", "root", &["root"]).contains("lock out"));
        assert!(warns("deleteRole", "", "root", &["ann", "root"]).contains("lock out"));
        assert!(warns("deleteUser", "ann", "", &["ann", "root"]).contains("leaves root as"));
        assert!(warns("setPassword", "root", "", &["root"]).contains("password is lost"));
        assert_eq!(warns("deleteUser", "bob", "", &["root"]), "");
        assert_eq!(warns("revokeRole", "root", "reader", &["root"]), "");
    }
}
