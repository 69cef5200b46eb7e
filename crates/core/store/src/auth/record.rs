//! Reads and writes the buckets `auth`, `authUsers` and `authRoles`.

use std::sync::Arc;

use backend::schema::auth as key;
use backend::{Backend, Bucket};
use bytes::Bytes;
use prost::Message;
use proto::authpb;
use proto::lenient::{self, InvalidUtf8};

use super::AuthState;
use crate::Error;
use crate::record::{damaged, decode_u64};

/// Loads the auth state. As in etcd, a new database gets auth revision 1.
pub(crate) fn load(backend: &mut Backend) -> Result<AuthState, Error> {
    let mut state = AuthState::default();

    for record in backend.range(Bucket::AuthRoles, b"", None) {
        let (name, value) = record?;
        let role = authpb::Role::decode(value).map_err(|e| damaged(Bucket::AuthRoles, &name, e))?;
        let name = decode_name(Bucket::AuthRoles, &name, &role.name, &state.roles)?;
        state.roles.insert_mut(name, Arc::new(role));
    }

    for record in backend.range(Bucket::AuthUsers, b"", None) {
        let (name, value) = record?;
        let value = lenient::canonicalize::<authpb::User>(&value, InvalidUtf8::Replace).unwrap_or(value);
        let mut user = authpb::User::decode(value).map_err(|e| damaged(Bucket::AuthUsers, &name, e))?;
        decode_name(Bucket::AuthUsers, &name, &user.name, &state.users)?;
        user.name = name;
        state.put_user(user);
    }

    state.enabled = match backend.get(Bucket::Auth, key::ENABLED)?.as_deref() {
        None | Some([0]) => false,
        Some([1]) => true,
        Some(_) => return Err(damaged(Bucket::Auth, key::ENABLED, "neither 0 nor 1")),
    };

    match backend.get(Bucket::Auth, key::REVISION)? {
        Some(v) => state.revision = decode_u64(Bucket::Auth, key::REVISION, &v)?,
        None => {
            state.revision = 1;
            put_revision(backend, 1);
        }
    }
    Ok(state)
}

/// Returns the name of a user or role. Up to etcd 3.6, a name can contain any bytes. As in log entries, bytes that are
/// not UTF-8 become U+FFFD.
fn decode_name<T>(
    bucket: Bucket,
    key: &[u8],
    in_record: &[u8],
    known: &super::Map<String, T>,
) -> Result<String, Error> {
    let name = String::from_utf8_lossy(key).into_owned();
    if name.as_bytes() != key && key != in_record {
        return Err(damaged(bucket, key, "the record has another name"));
    }
    if known.contains_key(&name) {
        return Err(damaged(
            bucket,
            key,
            "two names differ only in bytes that are not UTF-8; delete one with etcd 3.6",
        ));
    }
    Ok(name)
}

pub(crate) fn put_revision(backend: &mut Backend, revision: u64) {
    put(backend, Bucket::Auth, key::REVISION, Bytes::copy_from_slice(&revision.to_be_bytes()));
}

pub(crate) fn put_enabled(backend: &mut Backend, enabled: bool) {
    put(backend, Bucket::Auth, key::ENABLED, Bytes::from_static(if enabled { &[1] } else { &[0] }));
}

pub(crate) fn put_user(backend: &mut Backend, user: &authpb::User) {
    backend.put(Bucket::AuthUsers, user.name.clone(), user.encode_to_vec().into());
}

pub(crate) fn put_role(backend: &mut Backend, role: &authpb::Role) {
    backend.put(Bucket::AuthRoles, role.name.clone(), role.encode_to_vec().into());
}

fn put(backend: &mut Backend, bucket: Bucket, key: &'static [u8], value: Bytes) {
    backend.put(bucket, Bytes::from_static(key), value);
}
