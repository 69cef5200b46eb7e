//! Records of requests.
use std::net::SocketAddr;
use std::time::{Duration, SystemTime};

/// A request as it is written to the audit log.
///
/// There is deliberately no field that could contain the value of a key, a password or a token.
#[derive(Clone, Debug)]
pub struct Record {
    /// Time at which the request was received.
    pub time: SystemTime,
    /// Time until the response.
    pub duration: Duration,
    /// Service and method, such as `KV/Put`.
    pub method: &'static str,
    /// Address of the client; `None` for connections over a Unix socket.
    pub peer: Option<SocketAddr>,
    /// Name of the authenticated user.
    pub user: Option<Box<str>>,
    /// The client's certificate.
    pub certificate: Option<Box<Certificate>>,
    /// Distinguishes the two records of a watch, or of another request that waits for changes.
    pub stage: Stage,
    /// Keys, users and other objects of the request.
    pub subject: Subject,
    /// Revision in the header of the response; 0 if there is none.
    pub revision: i64,
    /// Whether the comparisons of a transaction succeeded.
    pub succeeded: Option<bool>,
    /// Name of the gRPC code of the response.
    pub code: &'static str,
}

impl Record {
    /// Returns the size of the record in memory.
    pub fn len_bytes(&self) -> usize {
        let certificate = self.certificate.as_deref();
        let texts = [
            self.user.as_deref(),
            certificate.map(|certificate| &*certificate.common_name),
            certificate.map(|certificate| &*certificate.serial),
            self.subject.user.as_deref(),
            self.subject.role.as_deref(),
        ];
        let texts: usize = texts.into_iter().flatten().map(str::len).sum();
        let name = self.subject.name.as_ref().map_or(0, |name| name.len());
        let operations = self.subject.keys.operations().map_or(0, Operations::len_bytes);
        size_of::<Record>() + operations + name + texts
    }
}

/// Identity in a client's certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Certificate {
    /// Common name of the subject.
    pub common_name: Box<str>,
    /// Serial number in hexadecimal.
    pub serial: Box<str>,
}

/// Stage of a request. Requests that wait for changes of keys have two records, all others one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Stage {
    /// The request has been completed.
    #[default]
    Completed,
    /// A watch was created or refused, or a lock or an election has begun to wait.
    Created,
    /// The watch or the wait has ended.
    Ended,
}

/// Keys, users and other objects of a request.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Subject {
    /// The keys that the request can read or write.
    pub keys: Keys,
    /// The name of a lock or an election.
    pub name: Option<Box<[u8]>>,
    /// The user that is read, changed or authenticated.
    pub user: Option<Box<str>>,
    /// The role that is read or changed.
    pub role: Option<Box<str>>,
    /// Id of a lease; 0 for none.
    pub lease: i64,
    /// Id of a member; 0 for none.
    pub member: u64,
    /// The revision that is read or compacted, or at which a watch begins; 0 for none.
    pub at_revision: i64,
}

/// The keys that a request can read or write. A policy compares them with its prefixes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Keys {
    /// The keys are not known, so the request may access any key. This is the default, so that a request that nobody
    /// has described is recorded.
    #[default]
    Unknown,
    /// The request accesses no key.
    None,
    /// The key or range in the request.
    Named(Operations),
    /// The operations of a transaction.
    Txn(Operations),
    /// Keys that are not in the request, such as those of a lock, a lease or a snapshot.
    Implied(Operations),
    /// The key or range of a permission that is granted or revoked.
    Permission(Operations),
}

impl Keys {
    /// Returns the key or, if `range_end` is not empty, the range of a request.
    pub fn named(action: Action, key: &[u8], range_end: &[u8]) -> Keys {
        Keys::Named(Operations::one(action, key, range_end))
    }

    /// Returns the operations on keys, if there are any and they are known.
    pub fn operations(&self) -> Option<&Operations> {
        match self {
            Keys::Unknown | Keys::None => None,
            Keys::Named(all) | Keys::Txn(all) | Keys::Implied(all) | Keys::Permission(all) => Some(all),
        }
    }
}

/// Operations of a request, encoded in a single buffer. Records are created while requests are handled, so they should
/// need few allocations.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Operations(Vec<u8>);

/// Type of an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Action {
    /// Writes a key.
    Put,
    /// Reads keys.
    Range,
    /// Deletes keys.
    Delete,
    /// Compares keys, in a transaction.
    Compare,
    /// Deletes old revisions of keys.
    Compact,
}

impl Action {
    const ALL: [Action; 5] = [Action::Put, Action::Range, Action::Delete, Action::Compare, Action::Compact];

    /// Returns the name in the log.
    pub fn name(self) -> &'static str {
        match self {
            Action::Put => "put",
            Action::Range => "range",
            Action::Delete => "delete",
            Action::Compare => "compare",
            Action::Compact => "compact",
        }
    }
}

/// One operation on a key or a range of keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Operation<'a> {
    /// Type of the operation.
    pub action: Action,
    /// The operation belongs to the branch of a transaction that is executed if the comparisons fail.
    pub is_else: bool,
    /// The key, or the first key of a range.
    pub key: &'a [u8],
    /// End of the range as in etcd's API: empty for a single key, a zero byte for all keys from `key` on.
    pub range_end: &'a [u8],
}

/// Length of the header of an encoded operation: action, branch and the lengths of both keys.
const HEAD_BYTES: usize = 10;

impl<'a> Operation<'a> {
    fn put_into(&self, out: &mut Vec<u8>) {
        // Requests are limited to less than 4 GiB.
        let len = |bytes: &[u8]| u32::try_from(bytes.len()).unwrap_or(u32::MAX).to_le_bytes();
        out.reserve(HEAD_BYTES + self.key.len() + self.range_end.len());
        out.extend_from_slice(&[self.action as u8, u8::from(self.is_else)]);
        out.extend_from_slice(&len(self.key));
        out.extend_from_slice(&len(self.range_end));
        out.extend_from_slice(self.key);
        out.extend_from_slice(self.range_end);
    }

    fn take_from(from: &mut &'a [u8]) -> Option<Operation<'a>> {
        let (head, rest) = from.split_first_chunk::<HEAD_BYTES>()?;
        let [action, is_else, a, b, c, d, e, f, g, h] = *head;
        let (key, rest) = rest.split_at_checked(u32::from_le_bytes([a, b, c, d]) as usize)?;
        let (range_end, rest) = rest.split_at_checked(u32::from_le_bytes([e, f, g, h]) as usize)?;
        *from = rest;
        let action = *Action::ALL.get(usize::from(action))?;
        Some(Operation { action, is_else: is_else != 0, key, range_end })
    }
}

impl Operations {
    /// Returns one operation, on a key or, if `range_end` is not empty, on a range.
    pub fn one(action: Action, key: &[u8], range_end: &[u8]) -> Operations {
        let mut operations = Operations::default();
        operations.add(Operation { action, is_else: false, key, range_end });
        operations
    }

    /// Appends an operation.
    pub fn add(&mut self, operation: Operation<'_>) {
        operation.put_into(&mut self.0);
    }

    /// Returns the operations in the order in which they were added.
    pub fn iter(&self) -> impl Iterator<Item = Operation<'_>> {
        let mut rest = self.0.as_slice();
        std::iter::from_fn(move || Operation::take_from(&mut rest))
    }

    /// Returns the size in memory.
    pub fn len_bytes(&self) -> usize {
        self.0.len()
    }
}

impl From<Keys> for Subject {
    fn from(keys: Keys) -> Subject {
        Subject { keys, ..Subject::default() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn operations_are_decoded_as_they_were_encoded() {
        let all = [
            Operation { action: Action::Compare, is_else: false, key: b"a", range_end: b"" },
            Operation { action: Action::Put, is_else: false, key: b"", range_end: b"\0" },
            Operation { action: Action::Range, is_else: true, key: &[7; 300], range_end: b"b" },
        ];
        let mut operations = Operations::default();
        all.iter().for_each(|operation| operations.add(*operation));
        assert_eq!(operations.iter().collect::<Vec<_>>(), all);
        assert_eq!(Operations::default().iter().count(), 0);
    }
}
