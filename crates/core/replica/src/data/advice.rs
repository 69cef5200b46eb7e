//! What the operator can do about a finding, with commands that run as printed.

use crate::Finding;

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
    pub fn explain(self, member: &str) -> String {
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
            | Finding::Disputed => format!("{self}. Run 'etcdctl diagnostic'"),
            Finding::LostEntries => format!(
                "{self}. Until it has caught up, it votes only for the leader that has noticed the loss. If no leader can be \
                 elected, run 'etcdctl diagnostic'. To accept the loss, stop the member and remove its file \
                 member/data.*lost-entries*"
            ),
            Finding::FalseMembers => format!(
                "{self}. If the other members have the right data, move this data directory away and run '{replace}' on \
                 their endpoints. Otherwise stop them for good, and start this one with --force-new-cluster"
            ),
            Finding::LeaderExpectsEntries => format!(
                "{self}. Check that the right volumes are mounted. The member catches up under the next leader, so give \
                 'etcdctl move-leader' the id of a third member. Or stop this one, and run '{replace}'"
            ),
            Finding::OldClusterRuns => {
                format!("{self}. Stop all its members and restore them too, or run '{replace}' to join it")
            }
            Finding::OtherHistory
            | Finding::OnlyCopy
            | Finding::SecondCluster
            | Finding::Conflict
            | Finding::OtherBeginning => {
                format!(
                    "{self}. Keep a copy of this data directory. If the others have the right data, stop this member, move the \
                 directory away and run '{replace}' on their endpoints. If this member has it, stop the others, or run \
                 'etcdctl member remove' there if they only remember its address"
                )
            }
        }
    }
}

/// Returns an error without the advice that follows its cause, for a member that has a remedy under way.
pub fn without_advice(error: &str) -> &str {
    ["; ", ". "].iter().fold(error, |text, end| text.split_once(end).map_or(text, |(cause, _)| cause))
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
