//! One session of a shared console. Each request and each open stream asks the cluster whether it still holds.
use std::cell::Cell;
use std::rc::Rc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::StatusCode;
use proto::etcdserverpb::AuthStatusRequest;
use serde_json::{Value, json};
use tokio::sync::{Mutex, Semaphore, mpsc};

use crate::api::{Api, Reply};
use crate::past::Past;
use crate::problem::{AUTH_IS_OFF, Problem, Result};
use crate::source::{Cluster, Source};

/// Calls of one user that hold a body or a response in memory.
const RUNNING_CALLS_MAX: usize = 6;
/// Calls of one user that run or wait, and so hold a connection.
const CALLS_MAX: usize = 64;
const STREAM_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How often the password is tried if the cluster does not tell this user when users have changed.
const PASSWORD_CHECK_INTERVAL: Duration = Duration::from_secs(10);

pub struct Visitor {
    pub name: String,
    api: Api,
    cluster: Cluster,
    budget: Rc<Budget>,
    idle_timeout: Duration,
    last_use: Cell<Instant>,
    is_ended: Cell<bool>,
    accepted: Mutex<Accepted>,
}

/// The last time at which the cluster has accepted the password.
struct Accepted {
    time: Instant,
    /// The revision of users and roles, if the cluster has told it.
    revision: Option<u64>,
    is_root: bool,
}

/// What all sessions of one user share.
struct Budget {
    calls: Semaphore,
    running_calls: Semaphore,
}

impl Visitor {
    /// `sibling` is another session of the same user.
    pub fn new(
        cluster: Cluster,
        past: Rc<Past>,
        idle_timeout: Duration,
        sibling: Option<&Visitor>,
    ) -> Visitor {
        let new_budget = || {
            Rc::new(Budget {
                calls: Semaphore::new(CALLS_MAX),
                running_calls: Semaphore::new(RUNNING_CALLS_MAX),
            })
        };
        Visitor {
            name: cluster.user.clone().unwrap_or_default(),
            api: Api::start(Source::Cluster(cluster.clone()), past, sibling.map(|other| &other.api)),
            cluster,
            budget: sibling.map_or_else(new_budget, |sibling| Rc::clone(&sibling.budget)),
            idle_timeout,
            last_use: Cell::new(Instant::now()),
            is_ended: Cell::new(false),
            accepted: Mutex::new(Accepted { time: Instant::now(), revision: None, is_root: false }),
        }
    }

    pub fn last_use(&self) -> Instant {
        self.last_use.get()
    }

    /// Notes that the person was at the page `idle` ago. A page that only refreshes itself does not keep its session.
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

    pub async fn call(
        self: &Rc<Visitor>,
        name: &str,
        body: impl Future<Output = Result<Bytes>>,
    ) -> Result<Reply> {
        let Ok(_waiting) = self.budget.calls.try_acquire() else {
            let problem = "This user has too many open requests.";
            return Err(Problem::new(
                StatusCode::TOO_MANY_REQUESTS,
                problem,
                "Close other tabs, and try again.",
            ));
        };
        let _running = self.budget.running_calls.acquire().await;
        let body = body.await?;
        self.check().await?;
        match self.api.call(name, &body).await.map_err(|problem| self.end_if_rejected(problem))? {
            Reply::Stream(messages) => {
                let (sender, receiver) = mpsc::channel(1);
                tokio::task::spawn_local(Rc::clone(self).forward(messages, sender));
                Ok(Reply::Stream(receiver))
            }
            single @ Reply::Single(_) => Ok(single),
        }
    }

    /// Passes the messages of a stream on until the session ends.
    async fn forward(self: Rc<Visitor>, mut messages: mpsc::Receiver<Value>, page: mpsc::Sender<Value>) {
        let pass_on = async {
            while let Some(message) = messages.recv().await {
                // The stream can be the first to notice that the cluster refuses the user.
                if message.get("problem").is_some()
                    && let Err(problem @ Problem { needs_login: true, .. }) = self.check().await
                {
                    return Some(problem);
                }
                page.send(message).await.ok()?;
            }
            None
        };
        let ending = async {
            loop {
                tokio::time::sleep(STREAM_CHECK_INTERVAL).await;
                match self.check().await {
                    Err(problem) if problem.needs_login => return problem,
                    // A rename outlasts an election.
                    _ => {}
                }
            }
        };
        let problem = tokio::select! {
            problem = pass_on => problem,
            () = page.closed() => None,
            problem = ending => Some(problem),
        };
        drop((self, messages));
        if let Some(problem) = problem {
            let _ = page.send(json!(problem)).await;
        }
    }

    /// Fails unless authentication is on, and the password still holds. Go etcd can keep a token valid after either has
    /// changed.
    async fn check(&self) -> Result<()> {
        if self.has_ended() {
            return Err(Problem::needs_login("The session has ended."));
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
        // Its previews and streams may hold data of the backup.
        if accepted.is_root && !is_root {
            self.end();
            return Err(Problem::needs_login("The user has lost the role root."));
        }
        *accepted = Accepted { time: Instant::now(), revision, is_root };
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
