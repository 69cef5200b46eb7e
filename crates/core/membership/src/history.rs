//! Tells whether a cluster has all that a stopped member has committed. Only then may its files make way for a copy.

use replica::bootstrap::{Beginning, Sameness};

use crate::{Answers, Running};

/// What the files of a stopped member still tell about its history.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct History {
    /// The id of the member.
    pub id: Option<u64>,
    /// The id of its cluster, which only the log has.
    pub cluster: Option<u64>,
    /// How that cluster has begun.
    pub beginning: Beginning,
    /// The term and the index of the last entry that is known to be committed.
    pub committed: (u64, u64),
}

/// How the log of a leader relates to a [`History`]. The worst comes last.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Relation {
    /// Nothing suggests that it lacks a committed entry.
    Continues,
    /// The leader is of an earlier term. It has been deposed, or its cluster has lost entries.
    Behind,
    /// It lacks a committed entry, or has begun in another way.
    Conflicts,
}

impl History {
    /// Returns what is left in a log. The caller adds the beginning.
    pub fn of_log(log: &wal::LogScan) -> History {
        let (id, cluster) = log.ids.map(|(id, cluster)| (id.0, cluster)).unzip();
        let committed = log.last_committed().map_or((0, 0), |(index, term)| (term.0, index.0));
        History { id, cluster, beginning: Beginning::default(), committed }
    }

    /// Fills the gaps of a damaged log from the database of the member `name`.
    pub fn add_database(&mut self, database: &store::Inspection, name: &str) {
        let own = database.members.list.values().find(|member| member.name == name);
        self.id = self.id.or(own.map(|own| own.id));
        // Old releases of etcd store no term, or a wrong one.
        if database.term > 0 && !database.is_legacy {
            self.committed = self.committed.max((database.term, database.index));
        }
    }

    /// Returns whether `running` has the ids of this member's cluster.
    pub fn is_in_cluster_of(&self, running: &Running) -> bool {
        match self.cluster {
            Some(cluster) => cluster == running.cluster,
            None => self.id.is_some_and(|id| running.has_member(id) || running.removed.contains(&id)),
        }
    }

    /// Compares this history with the leader of its cluster, if that has answered.
    pub fn compare(&self, answers: &Answers) -> Option<Relation> {
        let leaders = answers.leaders().filter(|leader| self.is_in_cluster_of(leader));
        leaders.map(|leader| self.compare_with(leader)).max()
    }

    /// Like [`History::compare`], but without a leader takes the member with the newest log, which may only be behind.
    pub fn compare_with_newest(&self, answers: &Answers) -> Option<Relation> {
        self.compare(answers).or_else(|| {
            let members = answers
                .running()
                .map(|(_, running)| running)
                .filter(|running| self.is_in_cluster_of(running));
            Some(self.compare_with(members.max_by_key(|running| running.log_end)?).min(Relation::Behind))
        })
    }

    fn compare_with(&self, leader: &Running) -> Relation {
        let (term, index) = self.committed;
        let (last_term, last_index) = leader.log_end;
        if self.beginning.compare(&leader.beginning) == Sameness::Different {
            return Relation::Conflicts;
        }
        if last_term < term {
            return Relation::Behind;
        }

        let may_have_entry = match leader.terms.iter().rfind(|(_, first_index)| *first_index <= index) {
            Some((leaders_term, _)) => *leaders_term == term,
            // The leader has compacted the entry, whose term was no higher than that of the oldest one left.
            None => leader.terms.first().is_none_or(|(oldest_term, _)| term <= *oldest_term),
        };
        if may_have_entry && index <= last_index { Relation::Continues } else { Relation::Conflicts }
    }
}
