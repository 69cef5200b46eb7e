//! The sessions of a shared console. Only a token from the cluster opens one.
mod answer;
mod attempts;
mod visitor;

use std::cell::RefCell;
use std::collections::HashMap;
use std::net::IpAddr;
use std::rc::Rc;
use std::time::{Duration, Instant};

use client::Client;
use http::StatusCode;
use serde::Deserialize;

pub use self::answer::Answer;
pub use self::attempts::network;
use self::attempts::{Attempts, Claim, LoginQueues};
pub use self::visitor::Visitor;
use crate::api::LoadSample;
use crate::past::Past;
use crate::problem::{Problem, Result, is_auth_off};
use crate::source::Cluster;

const SESSIONS_MAX: usize = 256;
/// One more login ends the session that this user has used least recently.
const SESSIONS_PER_USER_MAX: usize = 8;
const NAME_BYTES_MAX: usize = 256;

#[derive(Deserialize)]
pub struct Credentials {
    name: String,
    password: String,
}

pub struct Sessions {
    /// The client of this cluster is only a template for the clients of the visitors.
    cluster: Cluster,
    past: Rc<Past>,
    load: LoadSample,
    idle_timeout: Duration,
    attempts: RefCell<Attempts>,
    queues: RefCell<LoginQueues>,
    /// By the secret in their cookie.
    visitors: RefCell<HashMap<String, Rc<Visitor>>>,
}

impl Sessions {
    pub fn new(cluster: Cluster, past: Rc<Past>, idle_timeout: Duration) -> Sessions {
        Sessions {
            cluster,
            past,
            load: LoadSample::default(),
            idle_timeout,
            attempts: RefCell::default(),
            queues: RefCell::default(),
            visitors: RefCell::default(),
        }
    }

    /// Returns the secret of a new session. `address` is that of the visitor, if it is known.
    pub async fn log_in(&self, address: Option<IpAddr>, credentials: Credentials) -> Result<String> {
        let client = self.check_password(address, &credentials).await?;
        let name = credentials.name;
        let sibling = self.make_room(&name)?;
        let flags = vec![format!("--user={}", bulk::shell_word(name.as_bytes()))];
        let cluster = Cluster { client, user: Some(name), is_visitor: true, flags, ..self.cluster.clone() };
        let visitor = Visitor::new(
            cluster,
            Rc::clone(&self.past),
            self.load.clone(),
            self.idle_timeout,
            sibling.as_deref(),
        );
        let secret = format!("{:032x}", rand::random::<u128>());
        self.visitors.borrow_mut().insert(secret.clone(), Rc::new(visitor));
        Ok(secret)
    }

    /// Returns a client of the user, within the limits on guesses.
    async fn check_password(
        &self,
        address: Option<IpAddr>,
        Credentials { name, password }: &Credentials,
    ) -> Result<Client> {
        let wrong = || {
            Problem::new(
                StatusCode::UNAUTHORIZED,
                "The name or the password is wrong.",
                "Check both, and try again.",
            )
        };
        let too_many = || {
            let problem = "Too many logins with this name have failed.";
            Problem::new(StatusCode::TOO_MANY_REQUESTS, problem, "Wait a minute, and try again.")
        };

        if name.is_empty() || name.len() > NAME_BYTES_MAX || password.is_empty() {
            return Err(wrong());
        }
        let permit = self.queues.borrow_mut().queue(name).ok_or_else(too_many)?;
        let claim = address.map(|address| Claim::new(address, name));
        if claim.as_ref().is_some_and(|claim| !self.attempts.borrow_mut().begin(claim, Instant::now())) {
            return Err(too_many());
        }

        let permit = permit.await;
        let result = self.cluster.client.log_in(name, password).await;
        let was_password_checked = !result.as_ref().is_err_and(is_auth_off);
        match result.map_err(Problem::from) {
            Err(problem) if problem.is_rejection() && was_password_checked => Err(wrong()),
            result => {
                permit.excuse();
                if let Some(claim) = &claim {
                    self.attempts.borrow_mut().excuse(claim);
                }
                result.map_err(Problem::with_advice_for_visitors)
            }
        }
    }

    /// Makes room for one more session of a user, and returns any earlier one.
    fn make_room(&self, name: &str) -> Result<Option<Rc<Visitor>>> {
        let mut own =
            Vec::from_iter(self.visitors.borrow().values().filter(|other| other.name == name).cloned());
        own.retain(|visitor| !visitor.has_ended());
        own.sort_by_key(|visitor| visitor.last_use());
        if own.len() >= SESSIONS_PER_USER_MAX {
            own[0].end();
        }
        self.forget_ended();
        if self.visitors.borrow().len() >= SESSIONS_MAX {
            let advice = "Try again when others have logged out, or run a second console.";
            return Err(Problem::new(
                StatusCode::TOO_MANY_REQUESTS,
                "The console has too many sessions.",
                advice,
            ));
        }
        Ok(own.pop())
    }

    /// Returns the visitor whose cookie has this secret.
    pub fn find(&self, secret: &str) -> Option<Rc<Visitor>> {
        self.visitors.borrow().get(secret).filter(|visitor| !visitor.has_ended()).cloned()
    }

    /// Drops the sessions that have ended, and with them their passwords.
    pub fn forget_ended(&self) {
        self.visitors.borrow_mut().retain(|_, visitor| !visitor.has_ended());
    }
}
