//! Finds the keys that a user may read and write, without trying them.
use bytes::Bytes;
use client::{Client, range};
use kubernetes::printable_line;
use mvcc::key_after;
use proto::authpb::Permission;
use proto::authpb::permission::Type;
use proto::etcdserverpb::{AuthRoleGetRequest, AuthStatusRequest, AuthUserGetRequest};

use crate::{Error, KeyRange, Plan, Result};

/// What the roles of a user permit. The cluster still decides on each request.
pub struct Rights {
    /// Whether the user has the role root, or needs none.
    pub is_root: bool,
    /// The keys that the user may read.
    pub read: KeySet,
    /// The keys that the user may write.
    pub write: KeySet,
}

impl Rights {
    /// Returns the rights of root, which everybody has while authentication is off.
    pub fn all() -> Rights {
        let all = || KeySet::of([range::prefix(b"")]);
        Rights { is_root: true, read: all(), write: all() }
    }

    /// Asks for the roles of `user`, who must be the user of `client`.
    pub async fn of(client: &Client, user: &str) -> Result<Rights> {
        match client.auth_status(AuthStatusRequest::default()).await.map_err(Error::from) {
            Ok(status) if !status.enabled => return Ok(Rights::all()),
            // Some releases tell only root, so a denial also shows that authentication is on.
            Err(error) if !error.is_denied() => return Err(error),
            _ => {}
        }

        let roles = client.user_get(AuthUserGetRequest { name: user.into() }).await?.roles;
        if roles.iter().any(|role| role == "root") {
            return Ok(Rights::all());
        }
        let mut permissions: Vec<Permission> = Vec::new();
        for role in roles {
            permissions.extend(client.role_get(AuthRoleGetRequest { role }).await?.perm);
        }
        let without = |excluded: Type| {
            let granting = permissions.iter().filter(|permission| permission.perm_type() != excluded);
            KeySet::of(granting.map(|permission| {
                (range::from_key(&permission.key).0, Bytes::copy_from_slice(&permission.range_end))
            }))
        };
        Ok(Rights { is_root: false, read: without(Type::Write), write: without(Type::Read) })
    }
}

/// Ranges of keys, in order, that neither overlap nor touch.
pub struct KeySet(Vec<Span>);

#[derive(Clone)]
struct Span {
    start: Bytes,
    end: End,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
enum End {
    Before(Bytes),
    Open,
}

impl Span {
    fn new((start, end): KeyRange) -> Span {
        let end = match &end[..] {
            [] => End::Before(key_after(&start)),
            [0] => End::Open,
            _ => End::Before(end),
        };
        Span { start, end }
    }

    fn is_empty(&self) -> bool {
        self.end <= End::Before(self.start.clone())
    }

    fn into_range(self) -> KeyRange {
        match self.end {
            End::Before(end) if end == key_after(&self.start) => (self.start, Bytes::new()),
            End::Before(end) => (self.start, end),
            End::Open => range::from_key(&self.start),
        }
    }
}

impl KeySet {
    /// Returns the union of ranges.
    pub fn of(ranges: impl IntoIterator<Item = KeyRange>) -> KeySet {
        let mut spans = Vec::from_iter(ranges.into_iter().map(Span::new).filter(|span| !span.is_empty()));
        spans.sort_by(|left, right| left.start.cmp(&right.start));
        let mut merged: Vec<Span> = Vec::new();
        for span in spans {
            match merged.last_mut() {
                Some(last) if End::Before(span.start.clone()) <= last.end => {
                    last.end = span.end.max(last.end.clone());
                }
                _ => merged.push(span),
            }
        }
        KeySet(merged)
    }

    /// Returns the parts of `range` that are in this set, in order.
    pub fn within(&self, range: KeyRange) -> Vec<KeyRange> {
        let Span { start, end } = Span::new(range);
        let clip = |span: &Span| Span {
            start: (&span.start).max(&start).clone(),
            end: (&span.end).min(&end).clone(),
        };
        self.0.iter().map(clip).filter(|span| !span.is_empty()).map(Span::into_range).collect()
    }

    /// Returns whether a key is in this set.
    pub fn contains(&self, key: &Bytes) -> bool {
        !self.within((key.clone(), Bytes::new())).is_empty()
    }

    /// Returns the first key of each range, and the first key after it unless it has no end.
    pub fn bounds(&self) -> impl Iterator<Item = (&Bytes, Option<&Bytes>)> {
        self.0.iter().map(|Span { start, end }| match end {
            End::Before(end) => (start, Some(end)),
            End::Open => (start, None),
        })
    }
}

impl Plan {
    /// Fails if the roles of `user`, who is the user of `client`, do not permit all writes. Passes if they are unknown.
    pub async fn check_permissions(&self, client: &Client, user: &str) -> Result<()> {
        let Ok(rights) = Rights::of(client, user).await else { return Ok(()) };
        let sources = self.writes().filter_map(|step| Some(&step.source.as_ref()?.key));
        match self.writes().map(|step| &step.key).chain(sources).find(|key| !rights.write.contains(key)) {
            Some(key) => Err(Error::Denied(printable_line(key).into())),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ranges(pairs: &[(&'static str, &'static str)]) -> Vec<KeyRange> {
        pairs.iter().map(|(start, end)| (Bytes::from(*start), Bytes::from(*end))).collect()
    }

    #[test]
    fn ranges_are_merged_and_clipped() {
        let set =
            KeySet::of(ranges(&[("x", "\0"), ("c", "e"), ("a", "c"), ("b", ""), ("k", ""), ("q", "p")]));
        assert_eq!(set.within(range::prefix(b"")), ranges(&[("a", "e"), ("k", ""), ("x", "\0")]));
        assert_eq!(set.within(("d".into(), "y".into())), ranges(&[("d", "e"), ("k", ""), ("x", "y")]));
        assert_eq!(set.within(range::prefix(b"e")), []);

        let contained = ["a", "dz", "e", "k", "k\0", "p", "zz"].map(|key| set.contains(&key.into()));
        assert_eq!(contained, [true, true, false, true, false, false, true]);
    }
}
