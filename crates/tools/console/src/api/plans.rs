//! Keeps and writes the plans of restores, uploads, copies and renames. The page can only confirm one that it has been
//! shown.
use std::cell::RefCell;
use std::collections::VecDeque;
use std::rc::Rc;

use http::StatusCode;
use revert::{Outcome, Plan};
use serde::Deserialize;
use serde_json::json;

use super::stream::Output;
use crate::problem::{Problem, Result};
use crate::source::{Cluster, Source};

/// For all sessions of one user. Each plan holds its values.
const PLANS_MAX: usize = 3;
pub const LISTED_KEYS_MAX: usize = 100;

#[derive(Deserialize)]
pub struct Confirmation {
    plan: u32,
}

/// Describes what a plan has done.
pub type Report = fn(&Plan, &Outcome, &Cluster) -> Vec<String>;

/// The latest previews of one session.
pub struct Plans {
    session: u64,
    /// Those of all sessions of the user, oldest first.
    shown: Rc<RefCell<VecDeque<Shown>>>,
}

struct Shown {
    session: u64,
    number: u32,
    plan: Plan,
    report: Report,
}

impl Plans {
    /// `sibling` is of another session of the same user.
    pub fn new(sibling: Option<&Plans>) -> Plans {
        Plans {
            session: rand::random(),
            shown: sibling.map(|other| Rc::clone(&other.shown)).unwrap_or_default(),
        }
    }

    /// Returns the number of the plan. It is random, so that the page of an earlier session confirms no other plan.
    pub fn keep(&self, plan: Plan, report: Report) -> u32 {
        let (number, mut shown) = (rand::random(), self.shown.borrow_mut());
        shown.push_back(Shown { session: self.session, number, plan, report });
        if shown.len() > PLANS_MAX {
            shown.pop_front();
        }
        number
    }

    pub fn take(&self, Confirmation { plan }: Confirmation) -> Result<(Plan, Report)> {
        let mut shown = self.shown.borrow_mut();
        let at = shown.iter().position(|shown| (shown.session, shown.number) == (self.session, plan));
        at.and_then(|at| shown.remove(at)).map(|shown| (shown.plan, shown.report)).ok_or_else(|| {
            Problem::new(
                StatusCode::CONFLICT,
                "This preview has been used or replaced.",
                "Try again for a new one.",
            )
        })
    }
}

pub async fn apply(source: &Source, (mut plan, report): (Plan, Report), output: &Output) -> Result<()> {
    let (cluster, mut outcome, mut done) = (source.writable()?, Outcome::default(), 0);
    let advance = |count: usize| {
        done += count;
        output.offer(json!({"done": done}));
        true
    };
    let result = plan.apply(&cluster.client, &mut outcome, advance).await;
    output.send(json!({"done": done, "lines": report(&plan, &outcome, cluster)})).await;
    Ok(result?)
}
