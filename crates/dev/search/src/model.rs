//! The model for `stateright`: the default schedule of a scenario, and the deviations from it.

use std::fmt;

use node::Config;
use parking_lot::Mutex;
use raft::{ConfState, MemberId, MessageKind, Snapshot};
use stateright::{Checker, Model};

use crate::context::{Context, Hashed};
use crate::history::{Checked, Coverage, Violation};
use crate::member::{Member, Step};
use crate::scenario::{Crash, Event, Id, MEMBERS_MAX, Queue, Scenario};
use crate::storage::Disk;
use crate::trace;
use crate::world::{Task, World};

const PROPERTY: &str = "no violation";
/// The partitions that isolate one member.
const ISOLATED: [&[Id]; MEMBERS_MAX as usize] = [&[1], &[2], &[3], &[4], &[5]];

/// A search of one scenario.
#[derive(Clone, Copy, Debug)]
pub struct Search {
    /// The scenario.
    pub scenario: &'static Scenario,
    /// Maximum number of deviations in an execution. A cluster with members of Go etcd gets one fewer.
    pub deviations: u8,
    /// A bug to inject into all members that do not act like Go etcd from the start.
    #[cfg(feature = "mutations")]
    pub mutation: Option<raft::Mutation>,
}

/// The result of a search.
#[derive(Debug)]
pub struct Report {
    search: Search,
    states: usize,
    steps: u64,
    trace: Vec<String>,
    /// What the scenario should have reached, and has not.
    pub uncovered: Vec<Coverage>,
    /// A violation with the fewest deviations.
    pub violation: Option<Violation>,
}

impl Report {
    /// Returns whether all properties hold and the scenario has reached what it is for.
    #[must_use]
    pub fn is_ok(&self) -> bool {
        self.violation.is_none() && self.uncovered.is_empty()
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Report { search: Search { scenario, deviations, .. }, states, steps, .. } = self;
        let Scenario { name, voters, learners, go_members, .. } = scenario;
        self.trace.iter().try_for_each(|line| writeln!(f, "{line}"))?;
        write!(f, "{name}: {voters} voters, {learners} learners, {deviations} deviations")?;
        let mixed: Vec<_> =
            go_members.iter().filter(|ids| !ids.is_empty()).map(|ids| format!("{ids:?}")).collect();
        if !mixed.is_empty() {
            write!(f, " ({} with Go on {})", deviations.saturating_sub(1), mixed.join(" or "))?;
        }
        write!(f, ", {states} states, {steps} steps: ")?;
        match &self.violation {
            Some(Violation { property, detail }) => write!(f, "{property:?} is violated: {detail}"),
            None if self.is_ok() => write!(f, "OK"),
            None => write!(f, "does not reach {:?}", self.uncovered),
        }
    }
}

impl Search {
    /// Returns a search of the unchanged code.
    #[must_use]
    pub fn new(scenario: &'static Scenario, deviations: u8) -> Search {
        Search {
            scenario,
            deviations,
            #[cfg(feature = "mutations")]
            mutation: None,
        }
    }

    /// Searches with one more deviation at a time, up to the bound or the first violation.
    #[must_use]
    pub fn run(self) -> Report {
        let mut smaller = (0..self.deviations).map(|deviations| Search { deviations, ..self }.check());
        smaller.find(|report| report.violation.is_some()).unwrap_or_else(|| self.check())
    }

    fn check(self) -> Report {
        let checker = Executions { search: self, context: Mutex::default() }.checker().spawn_dfs().join();
        let mut replay = Context::default();
        replay.trace = Some(Vec::new());
        let violation = checker.discovery(PROPERTY).map(|path| {
            let mut execution = Execution::default();
            let mut actions = path.into_actions().into_iter();
            let result = actions.try_for_each(|action| execution.advance(action, &self, &mut replay));
            result.expect_err("the hash of a member covers all state that has an effect")
        });
        let context = checker.model().context.lock();
        let is_mixed = self.scenario.go_members.iter().any(|ids| !ids.is_empty());
        let expected = self.scenario.covers.iter().copied().chain(is_mixed.then_some(Coverage::HintIgnored));
        Report {
            search: self,
            states: checker.unique_state_count(),
            steps: context.steps,
            trace: replay.trace.unwrap_or_default(),
            uncovered: expected.filter(|coverage| !context.covered.contains(coverage)).collect(),
            violation,
        }
    }

    fn start_member(&self, id: Id, is_go: bool) -> Hashed<Member> {
        let Scenario { voters, learners, has_small_window, .. } = *self.scenario;
        let mut config = Config {
            catch_up_entries: 0,
            #[cfg(feature = "mutations")]
            mutation: self.mutation.filter(|_| !is_go),
            ..Config::new(MemberId(id), id)
        };
        if has_small_window {
            (config.message_bytes_max, config.inflight_count_max) = (1, 1);
        }
        let conf_state = ConfState {
            voters: (1..=voters).map(MemberId).collect(),
            learners: (voters + 1..=voters + learners).map(MemberId).collect(),
            ..ConfState::default()
        };
        let disk = Disk { snapshot: Snapshot { conf_state, ..Snapshot::default() }, ..Disk::default() };
        Hashed::new(Member::start(config, is_go, disk))
    }
}

/// A transition. Numbers are positions in [`World::tasks`].
#[derive(Clone, Copy, PartialEq, Debug)]
enum Action {
    /// Starts the cluster with these members of Go etcd, and runs the prefix.
    Start(&'static [Id]),
    Run(usize),
    /// Begins the next events of the script.
    Proceed,
    Recover,
    Deviate(Deviation),
}

#[derive(Clone, Copy, PartialEq, Debug)]
enum Deviation {
    /// The script proceeds although the cluster is not idle.
    ProceedEarly,
    Lose(usize),
    /// The message arrives when the cluster is idle after the next events of the script.
    Delay(usize),
    /// The message arrives, and a copy of it is delayed.
    Duplicate(usize),
    Event(Event),
}

#[derive(Clone, Hash, Default, Debug)]
struct Execution {
    world: World,
    /// Number of the script's groups that have begun.
    position: usize,
    deviations_left: u8,
    /// Messages, each with the position at which it was delayed.
    delayed: Vec<(usize, Task)>,
}

impl Execution {
    fn actions(&self, scenario: &Scenario, actions: &mut Vec<Action>) {
        let world = &self.world;
        if world.members.is_empty() {
            return actions.extend(scenario.go_members.iter().rev().copied().map(Action::Start));
        }

        let next: Vec<usize> =
            world.runnable().take(if scenario.is_unordered { usize::MAX } else { 1 }).collect();
        let has_events = self.position < scenario.script.len();
        let is_any_next = next.is_empty() || scenario.is_unordered;
        actions.extend(next.iter().copied().map(Action::Run));
        if has_events && is_any_next {
            actions.push(Action::Proceed);
        }
        if !has_events && next.is_empty() {
            actions.push(Action::Recover);
        }

        if self.deviations_left == 0 {
            return;
        }

        let mut offer = |deviation| actions.push(Action::Deviate(deviation));
        if has_events && !is_any_next {
            offer(Deviation::ProceedEarly);
        }
        for queue in &world.stalled {
            offer(Deviation::Event(Event::Resume(*queue)));
        }
        for at in &next {
            self.task_deviations(*at, scenario, &mut offer);
        }

        // The state of a member does not change while others take steps, so faults only precede its own steps.
        let is_next = |id: Id| is_any_next || world.tasks[next[0]].queue.member() == id;
        for id in world.ids().filter(|id| world.is_running(*id) && is_next(*id)) {
            self.member_deviations(id).map(Deviation::Event).for_each(&mut offer);
        }
    }

    fn task_deviations(&self, at: usize, scenario: &Scenario, offer: &mut impl FnMut(Deviation)) {
        let Task { queue, step } = &self.world.tasks[at];
        if !scenario.is_unordered {
            offer(Deviation::Event(Event::Stall(*queue)));
        }
        let (Queue::Link(from, to), Step::Receive(message)) = (*queue, step) else { return };
        offer(Deviation::Lose(at));
        offer(Deviation::Delay(at));
        // As in Go etcd, a duplicated proposal would be applied twice. The transport never repeats a message.
        if message.kind != MessageKind::Prop {
            offer(Deviation::Duplicate(at));
        }
        if message.kind == MessageKind::App {
            offer(Deviation::Event(Event::Unreachable(from, to)));
        }
    }

    fn member_deviations(&self, id: Id) -> impl Iterator<Item = Event> {
        let member = self.world.member(id);
        let leader = member.raft().soft_state().leader;
        let events = [
            (Event::Restart(id, Crash::Kill), true),
            (Event::Restart(id, Crash::PowerCut), true),
            (Event::Restart(id, Crash::TornWrite), !member.torn_entries().is_empty()),
            (Event::Timeout(id), true),
            (Event::Partition(ISOLATED[id as usize - 1]), true),
            (Event::Heartbeat(id), member.is_leader()),
            (Event::Compact(id), member.is_leader()),
            (Event::PeerDown(id, leader.0), !member.is_leader() && !member.is_go && !leader.is_none()),
        ];
        events.into_iter().filter_map(|(event, is_possible)| is_possible.then_some(event))
    }

    fn advance(&mut self, action: Action, search: &Search, context: &mut Context) -> Checked {
        match action {
            Action::Start(go) => without_coverage(context, |context| self.start(go, search, context))?,
            Action::Run(at) => self.world.run_task(at, context)?,
            Action::Proceed => self.proceed(search.scenario, context)?,
            Action::Deviate(deviation) => self.deviate(deviation, search.scenario, context)?,
            Action::Recover => {
                context.log(|| "recovery".to_owned());
                self.world.tasks.extend(self.delayed.drain(..).map(|(_, task)| task));
                return without_coverage(context, |context| self.world.recover(context));
            }
        }

        // Without a choice, the states up to the next events of the script need not be stored.
        if self.deviations_left == 0 && !search.scenario.is_unordered {
            self.world.settle(context)?;
        }
        if self.world.runnable().next().is_none() {
            let due = self.delayed.extract_if(.., |(position, _)| *position < self.position);
            self.world.tasks.extend(due.map(|(_, task)| task));
        }
        if search.scenario.is_unordered {
            self.world.tasks.sort_by_key(|task| task.queue);
        }
        Ok(())
    }

    fn start(&mut self, go: &[Id], search: &Search, context: &mut Context) -> Checked {
        context.log(|| format!("prefix, with Go etcd on members {go:?}"));
        let Scenario { voters, learners, prefix, .. } = *search.scenario;
        self.deviations_left = search.deviations.saturating_sub((!go.is_empty()).into());
        self.world.members =
            (1..=voters + learners).map(|id| search.start_member(id, go.contains(&id))).collect();
        [Event::Timeout(1)].iter().chain(prefix).try_for_each(|event| self.world.complete(*event, context))
    }

    fn proceed(&mut self, scenario: &Scenario, context: &mut Context) -> Checked {
        self.position += 1;
        context.log(|| format!("script, line {}", self.position));
        scenario.script[self.position - 1].iter().try_for_each(|event| self.world.begin(*event, context))
    }

    fn deviate(&mut self, deviation: Deviation, scenario: &Scenario, context: &mut Context) -> Checked {
        self.deviations_left -= 1;
        let tasks = &mut self.world.tasks;
        context.log(|| match deviation {
            Deviation::Lose(at) => format!("DEVIATION: lose {}", trace::describe_step(&tasks[at].step)),
            Deviation::Delay(at) => format!("DEVIATION: delay {}", trace::describe_step(&tasks[at].step)),
            Deviation::Duplicate(at) => {
                format!("DEVIATION: duplicate {}", trace::describe_step(&tasks[at].step))
            }
            Deviation::ProceedEarly => "DEVIATION: the script proceeds early".to_owned(),
            Deviation::Event(_) => "DEVIATION".to_owned(),
        });
        match deviation {
            Deviation::ProceedEarly => self.proceed(scenario, context)?,
            Deviation::Lose(at) => drop(tasks.remove(at)),
            Deviation::Delay(at) => self.delayed.push((self.position, tasks.remove(at))),
            Deviation::Duplicate(at) => {
                self.delayed.push((self.position, tasks[at].clone()));
                self.world.run_task(at, context)?;
            }
            Deviation::Event(event) => self.world.begin(event, context)?,
        }
        Ok(())
    }
}

/// Runs a part of an execution that has no deviations, and so must not count as searched.
fn without_coverage(context: &mut Context, run: impl FnOnce(&mut Context) -> Checked) -> Checked {
    let covered = std::mem::take(&mut context.covered);
    let result = run(context);
    context.covered = covered;
    result
}

struct Executions {
    search: Search,
    context: Mutex<Context>,
}

impl Model for Executions {
    type State = Result<Hashed<Execution>, Violation>;
    type Action = Action;

    fn init_states(&self) -> Vec<Self::State> {
        vec![Ok(Hashed::new(Execution::default()))]
    }

    fn actions(&self, state: &Self::State, actions: &mut Vec<Action>) {
        if let Ok(execution) = state {
            execution.actions(self.search.scenario, actions);
        }
    }

    fn next_state(&self, state: &Self::State, action: Action) -> Option<Self::State> {
        let mut next = Execution::clone(state.as_ref().ok()?);
        match next.advance(action, &self.search, &mut self.context.lock()) {
            Ok(()) if action == Action::Recover => None,
            result => Some(result.map(|()| Hashed::new(next))),
        }
    }

    fn properties(&self) -> Vec<stateright::Property<Self>> {
        vec![stateright::Property::<Self>::always(PROPERTY, |_, state| state.is_ok())]
    }
}
