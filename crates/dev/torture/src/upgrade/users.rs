//! Authentication during an upgrade, with the txns that releases of Go etcd check differently.
//!
//! The other clients are `root` by their certificate. Tokens are JWTs, which outlive a restart and can become outdated.
use client::Client;
use parking_lot::Mutex;
use proto::authpb::{Permission, permission};
use proto::etcdserverpb::request_op::Request as Op;
use proto::etcdserverpb::{self as pb, TxnRequest};

use crate::Result;
use crate::clients::{Clients, prefix, put};
use crate::record::Record;
use crate::sandbox::DIR;

const PASSWORD: &str = "secret";
const APP: &str = "app";
/// The user `app` may only use the keys below `own/`.
const KEYS: &str = "/users/";

/// Creates the key of the tokens, and returns the flags that all members need.
pub fn member_flags() -> Result<[String; 2]> {
    let key = format!("{DIR}/token.key");
    std::fs::write(&key, "a key for the tokens of this run")?;
    Ok([format!("--auth-token=jwt,sign-method=HS256,ttl=24h,priv-key={key}"), "--bcrypt-cost=4".into()])
}

/// Enables authentication, and returns the token of an administrator.
pub fn enable(clients: &Clients) -> Result<String> {
    let own = prefix(&format!("{KEYS}own/"));
    let perm = Some(Permission {
        perm_type: permission::Type::Readwrite.into(),
        key: own.key,
        range_end: own.range_end,
    });
    clients.call(0, |c| c.role_add(pb::AuthRoleAddRequest { name: APP.into() }))?;
    clients.call(0, |c| {
        c.role_grant_permission(pb::AuthRoleGrantPermissionRequest { name: APP.into(), perm })
    })?;

    // An aged cluster has the user root already.
    let existing = clients.call(0, |c| c.user_list(pb::AuthUserListRequest {}))?.users;
    for (user, role) in [("root", "root"), ("admin", "root"), (APP, APP)] {
        if !existing.iter().any(|name| name == user) {
            add_user(clients, user)?;
        }
        clients.call(0, |c| {
            c.user_grant_role(pb::AuthUserGrantRoleRequest { user: user.into(), role: role.into() })
        })?;
    }
    clients.call(0, |c| c.auth_enable(pb::AuthEnableRequest {}))?;
    log_in(clients, "admin")
}

/// Sends nested txns to each member: a permitted one, a forbidden one, and one with an outdated token. Whatever a member
/// answers, all members must then have exactly the acknowledged keys.
pub fn write_and_compare(clients: &Clients, step: usize, record: &Mutex<Record>) -> Result {
    let outdated = log_in(clients, APP)?;
    add_user(clients, &format!("colleague-{step}"))?;
    let current = log_in(clients, APP)?;

    for (at, url) in clients.options.endpoints.iter().enumerate() {
        for (name, token, must_pass) in [
            ("own/current", &current, true),
            ("own/outdated", &outdated, false),
            ("foreign", &current, false),
        ] {
            let options = client::Options {
                endpoints: vec![url.clone()],
                token: Some(token.clone()),
                ..clients.options.clone()
            };
            let client = Client::connect_lazily(options)?.with_timeout(Some(cluster::WAIT_MAX));
            let key = format!("{KEYS}{name}-{step}-{at}");
            let nested = txn(Op::RequestTxn(txn(Op::RequestPut(put(&key, "", 0)))));
            match clients.runtime.block_on(client.txn(nested)) {
                Ok(_) => _ = record.lock().acknowledged.insert(key, String::new()),
                Err(error) if must_pass => {
                    return Err(format!("m{} has refused {key}: {error}", at + 1).into());
                }
                Err(_) => {}
            }
        }
    }

    let expected =
        Vec::from_iter(record.lock().acknowledged.keys().filter(|key| key.starts_with(KEYS)).cloned());
    for at in 0..clients.count() {
        let kvs = clients.call(at, |c| c.range(prefix(KEYS)))?.kvs;
        let found = Vec::from_iter(kvs.iter().map(|kv| String::from_utf8_lossy(&kv.key)));
        if found != expected {
            return Err(format!("m{} has the keys {found:?} instead of {expected:?}", at + 1).into());
        }
    }
    Ok(())
}

fn txn(op: Op) -> TxnRequest {
    TxnRequest { success: vec![pb::RequestOp { request: Some(op) }], ..Default::default() }
}

fn add_user(clients: &Clients, name: &str) -> Result {
    let user = pb::AuthUserAddRequest { name: name.into(), password: PASSWORD.into(), ..Default::default() };
    clients.call(0, |c| c.user_add(user)).map(drop)
}

fn log_in(clients: &Clients, name: &str) -> Result<String> {
    let login = pb::AuthenticateRequest { name: name.into(), password: PASSWORD.into() };
    Ok(clients.call(0, |c| c.fetch_token(login))?.token)
}
