//! The program of a member outlives its runs, and follows the same [`Table`] as the server.

use lifecycle::{Event, Flags, Step, Table};
use replica::Finding;

use super::world::World;
use crate::boot;

pub(super) struct Program {
    pub table: Table,
    pub step: Step,
    /// The time of the last start.
    pub started_ms: Option<u64>,
    /// Whether an error has named a version that is too new, which no wait can end.
    has_newer_version: bool,
}

impl World {
    /// Begins the program of a member unless it runs. Returns whether its next step is a start.
    pub fn begin_program(&mut self, id: u64) -> bool {
        if self.members[&id].program.is_none() {
            let auto_repair = self.damage.is_some();
            let has_members_file = self.fleet.is_used();
            let mut table = Table::new(Flags { auto_repair, has_members_file, force_new_cluster: false });
            table.inject(self.mutation);
            let step = self.inspect(id, &mut table);
            let program = Program { table, step, started_ms: None, has_newer_version: false };
            self.members.entry(id).and_modify(|member| member.program = Some(program));
        }
        self.members[&id].program.as_ref().is_some_and(|program| program.step == Step::Start)
    }

    fn inspect(&self, id: u64, table: &mut Table) -> Step {
        let needs_copy = table.may_repair() && boot::database(&self.members[&id].disk).needs_copy();
        table.decide(self.now_ms(), Event::Inspected { needs_copy })
    }

    /// Returns the event for an error that has ended the start or the run of a member.
    pub fn failure_of(&self, id: u64, finding: Finding) -> Event {
        let member = &self.members[&id];
        let started_ms = member.program.as_ref().and_then(|program| program.started_ms);
        match started_ms.filter(|_| member.process.is_some()) {
            Some(started_ms) => Event::Failed {
                finding: Some(finding),
                served_ms: self.now_ms() - started_ms,
                is_removed: false,
            },
            None => Event::StartFailed { finding: Some(finding), lacks_threads: false },
        }
    }

    /// Stops the member if it runs, and executes the step that follows `event`. Returns that step, unless the program has
    /// ended before. Fails if a member with a members file exits.
    pub fn follow_table(&mut self, id: u64, event: Event) -> Result<Option<Step>, String> {
        let Some(mut program) = self.members.get_mut(&id).and_then(|member| member.program.take()) else {
            return Ok(None);
        };
        if let Event::StartFailed { finding, .. } | Event::Failed { finding, .. } = event {
            program.has_newer_version = finding == Some(Finding::UnsupportedVersion);
        }
        self.end_process(id);
        program.step = program.table.decide(self.now_ms(), event);
        if program.step == Step::Inspect {
            program.step = self.inspect(id, &mut program.table);
        }

        self.trace(id, || format!("--- after {event:?}: {:?}", program.step));
        let step = program.step;
        match step {
            Step::Exit if self.fleet.is_used() && !program.has_newer_version => {
                return Err(format!("member {id} exits after {event:?}, although it has a members file"));
            }
            Step::Exit => {}
            Step::Wait(finding) => self.begin_wait(id, finding),
            _ => self.members.get_mut(&id).ok_or("no such member")?.program = Some(program),
        }
        Ok(Some(step))
    }
}
