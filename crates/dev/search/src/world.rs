//! The state of a cluster: its members, the work that waits for them, and the faults in force.

use std::ops::RangeInclusive;

use raft::{ConfChangeKind, Message, Timeout};

use crate::context::{Context, Hashed};
use crate::history::{Checked, Coverage, History, Property, Violation};
use crate::member::{Effect, Member, Step};
use crate::scenario::{Crash, Event, Id, Queue};
use crate::trace;

/// Number of tasks after which a cluster that is still busy counts as a livelock.
const TASKS_MAX: usize = 2000;

/// A message to deliver, or the next write or job of a member.
#[derive(Clone, Hash, Debug)]
pub(crate) struct Task {
    pub(crate) queue: Queue,
    pub(crate) step: Step,
}

#[derive(Clone, Hash, Default, Debug)]
pub(crate) struct World {
    pub(crate) members: Vec<Hashed<Member>>,
    /// Oldest first.
    pub(crate) tasks: Vec<Task>,
    pub(crate) stalled: Vec<Queue>,
    pub(crate) stopped: Vec<Id>,
    pub(crate) partition: &'static [Id],
    pub(crate) history: History,
}

impl World {
    pub(crate) fn ids(&self) -> RangeInclusive<Id> {
        1..=self.members.len() as Id
    }

    pub(crate) fn member(&self, id: Id) -> &Member {
        &self.members[id as usize - 1]
    }

    pub(crate) fn is_running(&self, id: Id) -> bool {
        !self.stopped.contains(&id)
    }

    /// Returns the positions of the tasks that are first in a queue that is not stalled, oldest first.
    pub(crate) fn runnable(&self) -> impl Iterator<Item = usize> {
        (0..self.tasks.len()).filter(|at| {
            let queue = self.tasks[*at].queue;
            !self.stalled.contains(&queue) && self.tasks[..*at].iter().all(|task| task.queue != queue)
        })
    }

    pub(crate) fn run_task(&mut self, at: usize, context: &mut Context) -> Checked {
        let task = self.tasks.remove(at);
        self.step(task.queue.member(), &task.step, context)
    }

    /// Runs the oldest task until the cluster is idle.
    pub(crate) fn settle(&mut self, context: &mut Context) -> Checked {
        for _ in 0..TASKS_MAX {
            let Some(at) = self.runnable().next() else { return Ok(()) };
            self.run_task(at, context)?;
        }
        Err(Violation { property: Property::Recovery, detail: "the cluster never becomes idle".to_owned() })
    }

    /// Runs an event and all that follows from it.
    pub(crate) fn complete(&mut self, event: Event, context: &mut Context) -> Checked {
        self.begin(event, context)?;
        self.settle(context)
    }

    pub(crate) fn begin(&mut self, event: Event, context: &mut Context) -> Checked {
        context.log(|| format!("  {event:?}"));
        match event {
            Event::Write(id, name) => self.step(id, &Step::Write(name), context)?,
            Event::Read(id) => {
                let read = self.history.begin_read();
                self.step(id, &Step::Read(read), context)?;
            }
            Event::Promote(id, peer) => {
                self.step(id, &Step::Change(ConfChangeKind::AddNode, peer), context)?
            }
            Event::Remove(id, peer) => {
                self.step(id, &Step::Change(ConfChangeKind::RemoveNode, peer), context)?
            }
            Event::Transfer(id, to) => self.step(id, &Step::Transfer(to), context)?,
            Event::Heartbeat(id) => self.step(id, &Step::Expire(Timeout::Heartbeat), context)?,
            Event::Timeout(id) => {
                self.ids().try_for_each(|id| self.step(id, &Step::Expire(Timeout::Lease), context))?;
                self.step(id, &Step::Expire(Timeout::Election), context)?;
            }
            Event::AgeRequests(id) => self.step(id, &Step::AgeRequests, context)?,
            Event::PeerDown(id, peer) => self.step(id, &Step::PeerDown(peer), context)?,
            Event::TakeTurn(id, peer) => self.step(id, &Step::TakeTurn(peer), context)?,
            Event::Unreachable(id, peer) => self.step(id, &Step::Unreachable(peer), context)?,
            Event::Compact(id) => self.step(id, &Step::Compact, context)?,
            Event::Restart(id, crash) => self.restart(id, &Step::Restart(crash), context)?,
            Event::RestartAsGo(id) => self.restart(id, &Step::RestartAsGo, context)?,
            Event::Stop(id) => {
                self.stopped.push(id);
                self.tasks.retain(|task| task.queue.member() != id);
            }
            Event::Partition(side) => self.partition = side,
            Event::Stall(queue) => {
                if let Err(at) = self.stalled.binary_search(&queue) {
                    self.stalled.insert(at, queue);
                }
            }
            Event::Resume(queue) => self.stalled.retain(|stalled| *stalled != queue),
        }
        Ok(())
    }

    pub(crate) fn start_stopped(&mut self, context: &mut Context) -> Checked {
        self.stopped
            .clone()
            .into_iter()
            .try_for_each(|id| self.begin(Event::Restart(id, Crash::Kill), context))
    }

    fn restart(&mut self, id: Id, step: &Step, context: &mut Context) -> Checked {
        self.stopped.retain(|stopped| *stopped != id);
        self.tasks.retain(|task| task.queue != Queue::Wal(id) && task.queue != Queue::Store(id));
        self.step(id, step, context)
    }

    pub(crate) fn step(&mut self, id: Id, step: &Step, context: &mut Context) -> Checked {
        if !self.is_running(id) {
            return Ok(());
        }

        let at = id as usize - 1;
        let (member, effects) = context.step(&self.members[at], step);
        if !matches!(step, Step::Expire(Timeout::Lease) | Step::AcceptUnknownVoters) {
            context.log(|| trace::describe(step, &member));
        }
        self.members[at] = member;

        for effect in effects.iter() {
            match effect {
                Effect::Sent(message) => self.send(id, message),
                Effect::WriteQueued => self.tasks.push(Task { queue: Queue::Wal(id), step: Step::Sync }),
                Effect::JobQueued => self.tasks.push(Task { queue: Queue::Store(id), step: Step::Apply }),
                Effect::Elected => {
                    self.history.on_elected(self.members[at].raft())?;
                    if self.leaders().count() > 1 {
                        context.covered.insert(Coverage::TwoLeaders);
                    }
                }
                Effect::Committed(entry) => {
                    self.history.on_committed(entry, &self.members[at], &self.members)?;
                    if entry.changes_members()
                        && self.history.entries().filter(|entry| entry.changes_members()).count() > 1
                    {
                        context.covered.insert(Coverage::TwoChanges);
                    }
                }
                Effect::Applied(entry) => self.history.on_applied(entry)?,
                Effect::Read(read) => self.history.on_read(*read)?,
                Effect::Lost(attempt) => self.history.on_lost(*attempt)?,
                Effect::Covered(coverage) => _ = context.covered.insert(*coverage),
                Effect::Violated(violation) => return Err(violation.clone()),
            }
        }
        Ok(())
    }

    pub(crate) fn leaders(&self) -> impl Iterator<Item = Id> {
        self.ids().filter(|id| self.is_running(*id) && self.member(*id).is_leader())
    }

    fn send(&mut self, from: Id, message: &Hashed<Message>) {
        let to = message.to.0;
        if self.is_running(to) && self.partition.contains(&from) == self.partition.contains(&to) {
            self.tasks.push(Task { queue: Queue::Link(from, to), step: Step::Receive(message.clone()) });
        }
    }
}
