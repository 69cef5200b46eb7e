//! What the operator can do about a finding, with commands that run as printed.

use crate::Finding;
use crate::data::verdict::{ONLY_COPY_CAUSE, ONLY_COPY_EFFECT};

/// The text of an error, with the cause apart from the advice that follows it.
///
/// A member that has a remedy under way logs only the cause, because the advice could contradict that remedy.
#[derive(Clone, Debug, Default, PartialEq, Eq, thiserror::Error)]
#[error("{cause}{advice}")]
pub struct Explanation {
    cause: String,
    /// Begins with the punctuation that separates it from the cause.
    advice: String,
}

impl Explanation {
    /// Creates an explanation without advice.
    pub fn new(cause: impl ToString) -> Explanation {
        Explanation { cause: cause.to_string(), advice: String::new() }
    }

    /// Appends `advice`, which begins with its punctuation, as in `"; start the member again"`.
    #[must_use]
    pub fn with_advice(mut self, advice: impl AsRef<str>) -> Explanation {
        self.advice += advice.as_ref();
        self
    }

    /// Appends `next`. The cause of the result ends where the first advice begins.
    #[must_use]
    pub fn followed_by(self, next: impl Into<Explanation>) -> Explanation {
        let next = next.into();
        if self.advice.is_empty() {
            Explanation { cause: self.cause + &next.cause, advice: next.advice }
        } else {
            self.with_advice(next.to_string())
        }
    }

    /// Returns the cause.
    pub fn without_advice(&self) -> &str {
        &self.cause
    }
}

impl From<String> for Explanation {
    fn from(cause: String) -> Explanation {
        Explanation::new(cause)
    }
}

impl From<&str> for Explanation {
    fn from(cause: &str) -> Explanation {
        Explanation::new(cause)
    }
}

impl Finding {
    /// Returns why a member with this finding waits, as its probes and its report to peers say it.
    pub fn summary(self) -> &'static str {
        match self {
            Finding::DamagedDatabase => "its database is damaged",
            Finding::DamagedLog => "its log is damaged",
            Finding::LeaderExpectsEntries => "its data directory is an older copy",
            Finding::Removed => "it was removed from its cluster",
            Finding::Unmounted => "its volume is not mounted",
            Finding::Moved => "its peer URLs differ from those in its data",
            _ if self.may_have_unique_writes() => "its history conflicts with that of the other members",
            _ => "a check has refused its files",
        }
    }

    /// Returns the finding with its advice for the member of this name.
    pub fn explain(self, member: &str) -> Explanation {
        let finding = match self {
            Finding::OnlyCopy => Explanation::new(ONLY_COPY_CAUSE).with_advice(ONLY_COPY_EFFECT),
            _ => Explanation::new(self),
        };
        finding.with_advice(format!(". {}", self.advice(member)))
    }

    fn advice(self, member: &str) -> String {
        let replace = replace_command(member);
        match self {
            Finding::DamagedDatabase
            | Finding::UnsupportedVersion
            | Finding::Refused
            | Finding::Unmounted
            | Finding::Moved
            | Finding::Removed
            | Finding::DamagedLog
            | Finding::Unreadable
            | Finding::Wrong
            | Finding::Disputed => "Run 'etcdctl diagnostic'".into(),
            Finding::LostEntries => {
                "Until it has caught up, it votes only for the leader that has noticed the loss. If no leader can be \
                 elected, run 'etcdctl diagnostic'. To accept the loss, stop the member and remove its file \
                 member/data.*lost-entries*"
                    .into()
            }
            Finding::FalseMembers => format!(
                "If the other members have the right data, move this data directory away and run '{replace}' on \
                 their endpoints. Otherwise stop them for good, and start this one with --force-new-cluster"
            ),
            Finding::LeaderExpectsEntries => format!(
                "Check that the right volumes are mounted. The member catches up under the next leader, so give \
                 'etcdctl move-leader' the id of a third member. Or stop this one, and run '{replace}'"
            ),
            Finding::OldClusterRuns => {
                format!("Stop all its members and restore them too, or run '{replace}' to join it")
            }
            Finding::OtherHistory
            | Finding::OnlyCopy
            | Finding::SecondCluster
            | Finding::Conflict
            | Finding::OtherBeginning => {
                format!(
                    "Keep a copy of this data directory. If the others have the right data, stop this member, move the \
                 directory away and run '{replace}' on their endpoints. If this member has it, stop the others, or run \
                 'etcdctl member remove' there if they only remember its address"
                )
            }
        }
    }
}

/// Returns the command that replaces the member of this name.
pub fn replace_command(member: &str) -> String {
    format!("etcdctl member replace {}", shell_word(member))
}

/// Escapes a word for a shell, without the quotes that end a command in a message.
pub fn shell_word(word: &str) -> String {
    let escape =
        |c: char| if c.is_alphanumeric() || "/._-:=".contains(c) { c.to_string() } else { format!("\\{c}") };
    word.chars().map(escape).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cause_of_joined_explanations_ends_at_the_first_advice() {
        let damage = Explanation::new("b").with_advice("; repair it");

        let joined = Explanation::new("a: ").followed_by(damage.clone()).followed_by("!");
        assert_eq!(joined.without_advice(), "a: b");
        assert_eq!(joined.to_string(), "a: b; repair it!");

        let joined = Explanation::new("a").with_advice(". Wait: ").followed_by(damage);
        assert_eq!(joined.without_advice(), "a");
        assert_eq!(joined.to_string(), "a. Wait: b; repair it");
    }
}
