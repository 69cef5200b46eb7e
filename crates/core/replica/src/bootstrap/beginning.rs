//! Tells whether two members have the same history.
//!
//! Clusters with the same names and token have the same ids, so the ids cannot tell. Two facts can: the state from
//! which a cluster has begun, and its first request. A member may know neither, for example if Go etcd has written its
//! files.

use serde::{Deserialize, Serialize};
use wal::origin::{EMPTY, UNRECORDED};

/// What a member knows about the beginning of its cluster.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Beginning {
    /// The state from which it has begun. See [`wal::origin`].
    pub origin: Option<String>,
    /// The hash of the first request in the log, which contains a member id and a time.
    pub first_request: Option<u64>,
}

/// Whether two members have the same history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sameness {
    /// Both continue one log.
    Same,
    /// Raft must not join their logs, even where the terms happen to be equal.
    Different,
    /// What they know does not tell.
    Unknown,
}

/// The meaning of [`Beginning::origin`].
enum Origin<'a> {
    Unknown,
    Empty,
    /// Balsa has restored the state with this hash.
    Restored(&'a str),
    /// A tool of Go etcd has restored some state.
    RestoredByGo,
}

impl Beginning {
    /// Returns the beginning of a member that knows only its origin. An empty text describes none.
    pub fn of_origin(origin: &str) -> Beginning {
        Beginning { origin: (!origin.is_empty()).then(|| origin.to_owned()), first_request: None }
    }

    /// Returns the beginning of a member that knows at most its first request.
    pub fn of_first_request(first_request: Option<u64>) -> Beginning {
        Beginning { origin: None, first_request }
    }

    /// Returns whether the member has bootstrapped its cluster without data.
    pub fn is_empty(&self) -> bool {
        matches!(self.parsed_origin(), Origin::Empty)
    }

    /// Returns whether the member is known to have begun with a restore.
    pub fn is_restored(&self) -> bool {
        matches!(self.parsed_origin(), Origin::Restored(_) | Origin::RestoredByGo)
    }

    /// Compares two histories. The first row that applies decides.
    pub fn compare(&self, other: &Beginning) -> Sameness {
        use Origin::{Empty, Restored, RestoredByGo};

        match (self.parsed_origin(), other.parsed_origin(), self.first_request.zip(other.first_request)) {
            // Restored members have equal logs whatever their data, so only the origin shows that their keys differ.
            (Empty, Restored(_) | RestoredByGo, _) | (Restored(_) | RestoredByGo, Empty, _) => {
                Sameness::Different
            }
            (Restored(own), Restored(theirs), _) if own != theirs => Sameness::Different,
            // No two clusters have the same first request.
            (_, _, Some((own, theirs))) if own != theirs => Sameness::Different,
            (_, _, Some(_)) => Sameness::Same,
            // Equal origins prove nothing, since a cluster can be created or restored twice.
            (_, _, None) => Sameness::Unknown,
        }
    }

    fn parsed_origin(&self) -> Origin<'_> {
        match self.origin.as_deref() {
            None => Origin::Unknown,
            Some(EMPTY) => Origin::Empty,
            Some(UNRECORDED) => Origin::RestoredByGo,
            Some(text) => text.split_once(' ').map_or(Origin::Unknown, |(hash, _)| Origin::Restored(hash)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Sameness::{Different, Same, Unknown};
    use super::*;

    #[test]
    fn histories_differ_by_their_origins_or_their_first_requests() {
        let cases = [
            (("", None), ("", None), Unknown),
            (("", None), (EMPTY, Some(1)), Unknown),
            ((EMPTY, None), (EMPTY, Some(1)), Unknown),
            ((EMPTY, Some(1)), (EMPTY, Some(1)), Same),
            ((EMPTY, Some(1)), (EMPTY, Some(2)), Different),
            (("", Some(1)), ("a1 from s.db", Some(1)), Same),
            ((EMPTY, None), ("a1 from s.db", None), Different),
            ((EMPTY, None), (UNRECORDED, None), Different),
            ((UNRECORDED, None), ("a1 from s.db", None), Unknown),
            (("a1 from s.db", None), ("a1 from a copy of it", None), Unknown),
            (("a1 from s.db", Some(1)), ("b2 from s.db", Some(1)), Different),
        ];
        for (one, other, expected) in cases {
            let [one, other] = [one, other]
                .map(|(origin, first_request)| Beginning { first_request, ..Beginning::of_origin(origin) });
            assert_eq!(one.compare(&other), expected, "{one:?} and {other:?}");
            assert_eq!(other.compare(&one), expected, "{other:?} and {one:?}");
        }
    }
}
