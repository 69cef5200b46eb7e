//! What all executions of a search share. Most of them take the same steps on the same states of a member, so the
//! results of steps are cached.

use std::collections::{BTreeSet, HashMap};
use std::hash::{BuildHasher, Hash, Hasher};
use std::ops::Deref;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use foldhash::quality::FixedState;

use crate::history::{Coverage, Property, Violation};
use crate::member::{Effect, Member, Step};

/// Number of cached steps at which the cache is emptied. Each takes a few kilobytes.
const CACHED_MAX: usize = 150_000;

/// A shared value whose hash is computed once.
#[derive(Clone, Debug)]
pub(crate) struct Hashed<T> {
    hash: u64,
    value: Arc<T>,
}

impl<T: Hash> Hashed<T> {
    pub(crate) fn new(value: T) -> Hashed<T> {
        Hashed { hash: FixedState::default().hash_one(&value), value: Arc::new(value) }
    }
}

impl<T> Hash for Hashed<T> {
    fn hash<H: Hasher>(&self, state: &mut H) {
        state.write_u64(self.hash);
    }
}

impl<T> PartialEq for Hashed<T> {
    fn eq(&self, other: &Hashed<T>) -> bool {
        self.hash == other.hash
    }
}

impl<T> Deref for Hashed<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.value
    }
}

type Outcome = (Hashed<Member>, Arc<[Effect]>);

#[derive(Default)]
pub(crate) struct Context {
    outcomes: HashMap<u64, Outcome, FixedState>,
    /// One copy of each member in `outcomes`.
    members: HashMap<u64, Hashed<Member>, FixedState>,
    pub(crate) steps: u64,
    pub(crate) covered: BTreeSet<Coverage>,
    /// Set while the path to a violation is replayed.
    pub(crate) trace: Option<Vec<String>>,
}

impl Context {
    /// Returns the state of a member after a step, and the effects. A panic is a violation.
    pub(crate) fn step(&mut self, member: &Hashed<Member>, step: &Step) -> Outcome {
        self.steps += 1;
        if self.outcomes.len() >= CACHED_MAX {
            self.outcomes.clear();
            self.members.clear();
        }

        let outcome =
            self.outcomes.entry(FixedState::default().hash_one((member, step))).or_insert_with(|| {
                let mut next = Member::clone(member);
                match catch_unwind(AssertUnwindSafe(|| next.step(step))) {
                    Ok(effects) => {
                        let next = Hashed::new(next);
                        (self.members.entry(next.hash).or_insert(next).clone(), effects.into())
                    }
                    Err(panic) => {
                        let text = panic.downcast_ref::<String>().map(String::as_str);
                        let detail =
                            text.or(panic.downcast_ref::<&str>().copied()).unwrap_or("panic").to_owned();
                        let violation = Violation { property: Property::Assertion, detail };
                        (member.clone(), [Effect::Violated(violation)].into())
                    }
                }
            });
        outcome.clone()
    }

    pub(crate) fn log(&mut self, line: impl FnOnce() -> String) {
        if let Some(trace) = &mut self.trace {
            trace.push(line());
        }
    }
}
