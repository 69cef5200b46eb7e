//! Why the members differ from their list, and what a person can do about it.

use std::fmt;

use store::Member;

use crate::Listed;
use crate::checks::Risk;

/// What is the matter with one member.
#[derive(Clone, Debug, PartialEq)]
#[allow(missing_docs, reason = "`text` describes each variant")]
pub enum Cause {
    BadFile(String),
    BadApproval(String),
    Silent(String),
    TlsFailed(String),
    Unsupported,
    OtherMember,
    OtherData,
    OtherList,
    OtherUrls,
    Incomplete,
    Unusable(String),
    Replaceable,
    Disputed,
    Damaged,
    Disconnected,
    CatchingUp,
    SmallQuota,
    Empty,
    Omitted,
    OftenReplaced,
    NoRoom,
    Needed(Risk),
    NeededForQuorum,
    FailedRecovery(String),
    BetterSurvivor,
    /// With the code that orders the recovery.
    Survivor(String),
}

impl Cause {
    fn text(&self) -> &'static str {
        match self {
            Cause::BadFile(_) => "cannot use its members file; correct that file",
            Cause::BadApproval(_) => "cannot use its rescue file; correct or empty that file",
            Cause::Silent(_) => {
                "does not answer; start it, if need be with an empty data directory, or take it off the list"
            }
            Cause::TlsFailed(_) => {
                "runs, but TLS with it fails; correct the peer certificates or the CA files of both members"
            }
            Cause::Unsupported => {
                "runs Go etcd, an older Balsa, or without --members-file; give it that flag"
            }
            Cause::OtherMember => {
                "has an address at which another member answers; if this lasts, check DNS and the list"
            }
            Cause::OtherData => {
                "has the data of a former member or another cluster; if this lasts, move its data directory away"
            }
            Cause::OtherList => "reports another list; give all members the same file",
            Cause::OtherUrls => {
                "is listed with other peer URLs than it has; correct the list, or start all members with --update-peer-urls"
            }
            Cause::Incomplete => {
                "has a database, but no log; mount its volume, or move its data directory away"
            }
            Cause::Unusable(_) => "cannot use its data; its log says what follows",
            Cause::Replaceable => {
                "cannot use its data, and is replaced after 30 s if the intact voters are a quorum"
            }
            Cause::Disputed => "has disputed data; 'etcdctl diagnostic' says how to settle that",
            Cause::Damaged => "has a damaged database; its log says how that is repaired",
            Cause::Disconnected => "is not connected to the leader; if this lasts, see its log",
            Cause::CatchingUp => "is catching up, and is promoted after that",
            Cause::SmallQuota => {
                "is not promoted, because its quota is too small for the data; give it the --quota-backend-bytes of the \
                 others, and restart it"
            }
            Cause::Empty => "has no data, and is replaced if it stays so for 30 s",
            Cause::Omitted => {
                "is not listed, and is removed when the others have reported that list for 30 s"
            }
            Cause::OftenReplaced => {
                "has lost its data again and again; check its volume, and wait an hour or run 'etcdctl member replace'"
            }
            Cause::NoRoom => "must wait, because the cluster has as many learners as --max-learners allows",
            Cause::Needed(Risk::Quorum) => {
                "cannot be removed without a risk to the quorum; start the other members"
            }
            Cause::Needed(Risk::LastGoodCopy) => {
                "cannot be removed while all others are damaged; repair them"
            }
            Cause::NeededForQuorum => {
                "does not answer, and the quorum needs it, listed or not; start it again. If its data is lost, list it \
                 and start it empty"
            }
            Cause::FailedRecovery(_) => "has failed to recover the cluster, and tries again each minute",
            Cause::BetterSurvivor => "has the best copy, and most voters have lost their data; see its log",
            Cause::Survivor(_) => {
                "has the best copy, and most voters have lost their data. Mount their volumes if you can. Otherwise stop \
                 all members and run 'etcdutl recover' for the member with the best copy, which loses the writes that only the others had"
            }
        }
    }
}

/// A member for which the cluster waits. It is displayed for the log.
#[derive(Clone, Debug, PartialEq)]
pub struct Wait {
    /// Its id, unless it is only listed.
    pub id: Option<u64>,
    /// Its name, or its URLs if it has none yet.
    pub name: String,
    /// What is the matter.
    pub cause: Cause,
}

impl Wait {
    pub(crate) fn for_member(member: &Member, cause: Cause) -> Wait {
        let name = if member.name.is_empty() { member.peer_urls.join(",") } else { member.name.clone() };
        Wait { id: Some(member.id), name, cause }
    }

    pub(crate) fn for_newcomer(listed: &Listed, cause: Cause) -> Wait {
        Wait { id: None, name: listed.name.clone(), cause }
    }

    /// Returns the text for the health page, which has no names and addresses.
    pub fn anonymous(&self) -> String {
        self.about(&self.id.map_or("a newly listed member".into(), |id| format!("member {id:x}")))
    }

    fn about(&self, subject: &str) -> String {
        let text = self.cause.text();
        match &self.cause {
            Cause::Survivor(code) => format!("{subject} {text}. {}", crate::rescue::offer(code)),
            _ => format!("{subject} {text}"),
        }
    }
}

impl fmt::Display for Wait {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.about(&self.name))?;
        match &self.cause {
            Cause::BadFile(detail)
            | Cause::BadApproval(detail)
            | Cause::FailedRecovery(detail)
            | Cause::Unusable(detail)
            | Cause::TlsFailed(detail)
            | Cause::Silent(detail) => {
                write!(f, " ({detail})")
            }
            _ => Ok(()),
        }
    }
}
