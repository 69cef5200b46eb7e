//! One session of a shared console.
//!
//! Before it delivers new data, it asks the cluster whether the session is still valid. Each check costs a Raft entry, so
//! an answer that only repeats the previous one needs none.
use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::hash::BuildHasher;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::StatusCode;
use proto::etcdserverpb::AuthStatusRequest;
use serde_json::{Value, json};
use tokio::sync::{Mutex, Notify, Semaphore};

use super::answer::{self, Answer, AnswerSender};
use crate::api::{Api, LoadSample, Messages, Reply};
use crate::past::Past;
use crate::problem::{AUTH_IS_OFF, Problem, Result};
use crate::source::{Cluster, Source, blocking};

/// Calls of one user that hold a body or an answer in memory.
const RUNNING_CALLS_MAX: usize = 6;
/// Calls of one user that run or wait, and so hold a connection.
const CALLS_MAX: usize = 64;
/// An answer that nobody reads ends after this time, because it holds back other calls of its user.
const UNREAD_TIMEOUT: Duration = Duration::from_secs(60);
/// The calls that a page repeats only to notice a change. They change nothing.
const POLLS: [&str; 2] = ["revision", "quotas"];
const POLLS_MAX: usize = 64;
/// The streams that go on while nothing happens.
const LIVE_STREAMS: [&str; 2] = ["changes", "activity"];
/// The streams of a session ask the cluster at most this often.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How soon an answer ends after its session.
const END_INTERVAL: Duration = Duration::from_millis(250);
/// How often the password is tried if the cluster does not tell this user when users have changed.
const PASSWORD_CHECK_INTERVAL: Duration = Duration::from_secs(10);

pub struct Visitor {
    pub name: String,
    api: Api,
    cluster: Cluster,
    budget: Budget,
    idle_timeout: Duration,
    last_use: Cell<Instant>,
    is_ended: Cell<bool>,
    accepted: Mutex<Accepted>,
    /// Whether the user had the role root at the last check.
    is_root: Cell<bool>,
    /// When the last completed check began.
    checked: Cell<Option<Instant>>,
    /// One stream at a time waits for a check, so that the others can share it.
    stream_check: Mutex<()>,
    /// The hashes of recent polls, each with the hash of its last answer.
    polls: RefCell<HashMap<u64, u64>>,
}

/// The last time at which the cluster has accepted the password.
struct Accepted {
    time: Instant,
    /// The revision of users and roles, if the cluster has told it.
    revision: Option<u64>,
}

/// What all sessions of one user share.
#[derive(Clone)]
struct Budget {
    calls: Arc<Semaphore>,
    running_calls: Arc<Semaphore>,
}

impl Visitor {
    /// `sibling` is another session of the same user.
    pub fn new(
        cluster: Cluster,
        past: Rc<Past>,
        load: LoadSample,
        idle_timeout: Duration,
        sibling: Option<&Visitor>,
    ) -> Visitor {
        let new_budget = || Budget {
            calls: Arc::new(Semaphore::new(CALLS_MAX)),
            running_calls: Arc::new(Semaphore::new(RUNNING_CALLS_MAX)),
        };
        Visitor {
            name: cluster.user.clone().unwrap_or_default(),
            api: Api::start(Source::Cluster(cluster.clone()), past, load, sibling.map(|other| &other.api)),
            cluster,
            budget: sibling.map_or_else(new_budget, |sibling| sibling.budget.clone()),
            idle_timeout,
            last_use: Cell::new(Instant::now()),
            is_ended: Cell::new(false),
            accepted: Mutex::new(Accepted { time: Instant::now(), revision: None }),
            is_root: Cell::new(false),
            checked: Cell::new(None),
            stream_check: Mutex::default(),
            polls: RefCell::default(),
        }
    }

    pub fn last_use(&self) -> Instant {
        self.last_use.get()
    }

    /// Records that the person was at the page `idle` ago. A page that only refreshes itself does not keep its session.
    pub fn note_use(&self, idle: Duration) {
        let time = Instant::now().checked_sub(idle);
        self.last_use.set(time.map_or(self.last_use(), |time| time.max(self.last_use())));
    }

    pub fn has_ended(&self) -> bool {
        self.is_ended.get() || self.last_use().elapsed() >= self.idle_timeout
    }

    pub fn end(&self) {
        self.is_ended.set(true);
    }

    /// Runs `work` until the session ends.
    async fn within_session<T>(&self, work: impl Future<Output = Result<T>>) -> Result<T> {
        let ending = async {
            while !self.has_ended() {
                tokio::time::sleep(END_INTERVAL).await;
            }
        };
        tokio::select! {
            // If the work itself ends the session, its error is the more specific one.
            biased;
            result = work => result,
            () = ending => Err(ended()),
        }
    }

    /// `hang_up` closes the connection of the call.
    pub async fn call(
        self: &Rc<Visitor>,
        name: &str,
        body: impl Future<Output = Result<Bytes>>,
        hang_up: &Rc<Notify>,
    ) -> Result<Answer> {
        let Ok(waiting) = Arc::clone(&self.budget.calls).try_acquire_owned() else {
            let problem = "This user has too many open requests.";
            return Err(Problem::new(
                StatusCode::TOO_MANY_REQUESTS,
                problem,
                "Close other tabs, and try again.",
            ));
        };

        let (running, reply) = self
            .within_session(async {
                let running = Arc::clone(&self.budget.running_calls).acquire_owned().await;
                Ok((running, self.reply(name, &body.await?).await?))
            })
            .await?;
        let visitor = Rc::clone(self);
        let permits = (waiting, running);
        match reply {
            Reply::Single(message) => {
                let text = blocking(move || Ok(message.to_string())).await?;
                if self.has_ended() {
                    return Err(ended());
                }
                let (mut page, answer) = answer::open(Some(text.len()), hang_up);
                tokio::task::spawn_local(async move {
                    let _ =
                        visitor.within_session(async { Ok(page.send(&text, UNREAD_TIMEOUT).await) }).await;
                    drop(permits);
                });
                Ok(answer)
            }
            Reply::Stream(messages) => {
                // The messages of other streams are small.
                let permits = (name == "export").then_some(permits);
                let (page, answer) = answer::open(None, hang_up);
                let is_live = LIVE_STREAMS.contains(&name);
                tokio::task::spawn_local(async move {
                    visitor.forward(messages, is_live, page).await;
                    drop(permits);
                });
                Ok(answer)
            }
        }
    }

    async fn reply(&self, name: &str, body: &[u8]) -> Result<Reply> {
        let is_poll = POLLS.contains(&name) && self.checked.get().is_some() && !self.has_ended();
        if !is_poll {
            self.check().await?;
        }
        let reply = self
            .api
            .call(name, body, self.is_root.get())
            .await
            .map_err(|problem| self.end_if_rejected(problem));
        let text = match &reply {
            Ok(Reply::Single(message)) if is_poll => message.to_string(),
            Err(problem) if is_poll && !problem.needs_login => problem.problem.clone(),
            _ => return reply,
        };

        let hasher = self.polls.borrow().hasher().clone();
        let poll = hasher.hash_one((name, body));
        let answer = hasher.hash_one(text);
        if self.polls.borrow().get(&poll) != Some(&answer) {
            // The page loads what has changed with another call, whose check then also serves the next poll.
            if !self.was_checked_within(2 * CHECK_INTERVAL) {
                self.check().await?;
            }
            let mut polls = self.polls.borrow_mut();
            if polls.len() >= POLLS_MAX {
                polls.clear();
            }
            polls.insert(poll, answer);
        }
        reply
    }

    /// Passes the messages of a stream on until the session ends.
    async fn forward(self: Rc<Visitor>, mut messages: Messages, is_live: bool, mut page: AnswerSender) {
        let result = self.within_session(self.pass_on(&mut messages, is_live, &mut page)).await;
        drop((self, messages));
        if let Err(problem) = result
            && !page.is_within_message()
        {
            page.send(&format!("{}\n", json!(problem)), CHECK_INTERVAL).await;
        }
    }

    async fn pass_on(&self, messages: &mut Messages, is_live: bool, page: &mut AnswerSender) -> Result<()> {
        let mut previous = None;
        loop {
            let next = tokio::select! {
                next = messages.next() => next,
                () = page.wait_closed() => None,
            };
            let Some(next) = next else { return Ok(()) };

            let mut batch = vec![next];
            if !is_live {
                // An export must not wait for a check before each page.
                let is_problem = batch[0].get("problem").is_some();
                if is_problem || !self.was_checked_within(CHECK_INTERVAL) {
                    self.check_stream().await?;
                }
            } else if previous.as_ref().is_some_and(|previous| *previous != content_of(&batch[0])) {
                let arrived = Instant::now();
                let _guard = self.stream_check.lock().await;
                // The check of another stream covers what had arrived before it.
                if let Some(checked) = self.checked.get().filter(|checked| *checked < arrived) {
                    tokio::time::sleep_until((checked + CHECK_INTERVAL).into()).await;
                    batch.extend(messages.waiting());
                    self.check_stream().await?;
                }
            }

            for message in batch {
                previous = is_live.then(|| content_of(&message));
                if page.send(&format!("{message}\n"), UNREAD_TIMEOUT).await.is_none() {
                    return Ok(());
                }
            }
        }
    }

    fn was_checked_within(&self, period: Duration) -> bool {
        self.checked.get().is_some_and(|time| time.elapsed() < period)
    }

    /// Fails only if the session has ended, so that a rename outlasts an election.
    async fn check_stream(&self) -> Result<()> {
        self.check().await.or_else(|problem| if problem.needs_login { Err(problem) } else { Ok(()) })
    }

    async fn check(&self) -> Result<()> {
        let start = Instant::now();
        let result = self.ask_cluster().await;
        // A visitor can abort a call, and with it a check, which then must not count.
        self.checked.set(self.checked.get().max(Some(start)));
        result.map_err(Problem::with_advice_for_visitors)
    }

    /// Fails unless authentication is on, and the password is still valid. Go etcd can keep a token valid after either has
    /// changed.
    async fn ask_cluster(&self) -> Result<()> {
        if self.has_ended() {
            return Err(ended());
        }

        let revision =
            match self.cluster.client.auth_status(AuthStatusRequest {}).await.map_err(Problem::from) {
                Ok(status) if status.enabled => Some(status.auth_revision),
                Ok(_) => {
                    self.end();
                    return Err(Problem::needs_login(AUTH_IS_OFF));
                }
                // Some releases tell only root, so a denial also shows that authentication is on.
                Err(problem) if problem.is_denied() => None,
                Err(problem) if problem.is_timeout() || problem.is_rejection() => {
                    return Err(self.end_if_rejected(problem));
                }
                // The user may have been deleted.
                Err(problem) => return self.try_password().await.and(Err(problem)),
            };

        let mut accepted = self.accepted.lock().await;
        let is_due = revision.is_none() && accepted.time.elapsed() >= PASSWORD_CHECK_INTERVAL;
        if revision == accepted.revision && !is_due {
            return Ok(());
        }
        self.try_password().await?;
        let is_root = self.cluster.is_trusted().await.map_err(|problem| self.end_if_rejected(problem))?;
        let was_root = self.is_root.replace(is_root);
        // The previews and streams of a former root may hold data of the backup.
        if was_root && !is_root {
            self.end();
            return Err(Problem::needs_login("The user has lost the role root."));
        }
        *accepted = Accepted { time: Instant::now(), revision };
        Ok(())
    }

    async fn try_password(&self) -> Result<()> {
        self.cluster.client.authenticate().await.map_err(|error| self.end_if_rejected(error.into()))
    }

    fn end_if_rejected(&self, problem: Problem) -> Problem {
        if !problem.is_rejection() {
            return problem;
        }
        self.end();
        Problem::needs_login(&problem.problem)
    }
}

fn ended() -> Problem {
    Problem::needs_login("The session has ended.")
}

/// Returns a message of a live stream without the time and the revision, which change for other reasons.
fn content_of(message: &Value) -> Value {
    let mut message = message.clone();
    if let Some(fields) = message.as_object_mut() {
        fields.retain(|name, _| name != "seconds" && name != "revision");
    }
    message
}
