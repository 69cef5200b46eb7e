//! Keeps and writes the plans of restores, uploads, copies and renames. The page can only confirm one that it has been
//! shown.
use std::cell::RefCell;
use std::collections::VecDeque;
use std::rc::Rc;

use bulk::{Outcome, Plan, State, count_keys};
use bytes::Bytes;
use diagnosis::members::is_unavailable;
use http::StatusCode;
use serde::Deserialize;
use serde_json::json;

use super::stream::Output;
use crate::problem::{Problem, Result};
use crate::source::{Cluster, Source};

/// For all sessions of one user. Each plan holds its values.
const PLANS_MAX: usize = 3;
pub const LISTED_KEYS_MAX: usize = 100;
const UNCONFIRMED: &str = "More keys may have been written, because the cluster has stopped responding. \
                           A new preview shows what is left.";

#[derive(Deserialize)]
pub struct Confirmation {
    plan: u32,
}

/// Describes what a plan has done.
pub type Report = fn(&Plan, &Outcome, &Cluster) -> Vec<String>;

/// The latest previews of one session.
pub struct Plans {
    session: u64,
    /// The previews of all sessions of the user, oldest first.
    shown: Rc<RefCell<VecDeque<Shown>>>,
}

struct Shown {
    session: u64,
    number: u32,
    work: Work,
}

/// A plan, and how to report its outcome.
pub struct Work {
    pub plan: Plan,
    pub report: Report,
    /// The old name of a folder that the plan renames.
    pub vacated: Option<Bytes>,
}

impl Plans {
    /// `sibling` belongs to another session of the same user.
    pub fn new(sibling: Option<&Plans>) -> Plans {
        Plans {
            session: rand::random(),
            shown: sibling.map(|other| Rc::clone(&other.shown)).unwrap_or_default(),
        }
    }

    /// Returns the number of the plan. It is random, so that the page of an earlier session confirms no other plan.
    pub fn keep(&self, work: Work) -> u32 {
        let number = rand::random();
        let mut shown = self.shown.borrow_mut();
        shown.push_back(Shown { session: self.session, number, work });
        if shown.len() > PLANS_MAX {
            shown.pop_front();
        }
        number
    }

    pub fn take(&self, Confirmation { plan }: Confirmation) -> Result<Work> {
        let mut shown = self.shown.borrow_mut();
        let at = shown.iter().position(|shown| (shown.session, shown.number) == (self.session, plan));
        at.and_then(|at| shown.remove(at)).map(|shown| shown.work).ok_or_else(|| {
            Problem::new(
                StatusCode::CONFLICT,
                "This preview has been used or replaced.",
                "Try again for a new one.",
            )
        })
    }
}

pub async fn apply(source: &Source, Work { mut plan, report, vacated }: Work, output: &Output) -> Result<()> {
    let cluster = source.writable()?;
    let mut outcome = Outcome::default();
    let mut done = 0;
    let advance = |count: usize| {
        done += count;
        output.offer(json!({"done": done}));
        true
    };

    let result = plan.apply(&cluster.client, &mut outcome, advance).await;
    let mut lines = report(&plan, &outcome, cluster);
    let is_unconfirmed = matches!(&result, Err(bulk::Error::Cluster(error)) if is_unavailable(error));
    if is_unconfirmed {
        lines.push(UNCONFIRMED.to_owned());
    }
    if let Some(folder) = vacated.filter(|_| result.is_ok())
        && let Ok(left @ 1..) = State::of_cluster(&cluster.client).count(client::range::prefix(&folder)).await
    {
        let keys = count_keys(usize::try_from(left).unwrap_or(usize::MAX));
        lines.push(format!("The old folder still has {keys}, skipped or added since the preview. Rename it again for the rest."));
    }

    output.send(json!({"done": done, "written": outcome.written, "lines": lines})).await;
    Ok(result?)
}
