//! A member that runs within the program.

use std::fmt;

use client::{Client, Options};
use supervisor::{End, RunningMember};

use crate::builder::SharedDir;

/// A running member. Dropping it stops it like [`stop`](Member::stop), but blocks the thread meanwhile.
#[must_use = "dropping a member stops it"]
pub struct Member {
    // Dropped before the directory.
    running: RunningMember,
    endpoints: Vec<String>,
    _temporary: SharedDir,
}

impl Member {
    pub(crate) fn new(running: RunningMember, endpoints: Vec<String>, temporary: SharedDir) -> Member {
        Member { running, endpoints, _temporary: temporary }
    }

    /// Returns the id of the member, which responses and the member list contain.
    #[must_use]
    pub fn id(&self) -> u64 {
        self.running.id()
    }

    /// Returns the URLs for clients. They also serve `/metrics` and `/health`.
    #[must_use]
    pub fn endpoints(&self) -> &[String] {
        &self.endpoints
    }

    /// Returns a client of this member, without certificates or a user. For those, or for several members, use
    /// [`Client::connect`]. Must be called within a tokio runtime.
    ///
    /// # Errors
    /// The member advertises no URL for clients.
    pub async fn client(&self) -> Result<Client, client::Error> {
        Client::connect(Options::new(&self.endpoints)).await
    }

    /// Waits until the member serves clients, for which its cluster needs a quorum.
    ///
    /// # Errors
    /// The member has ended before.
    pub async fn ready(&self) -> Result<(), End> {
        self.running.ready().await
    }

    /// Waits until the member ends by itself, because it was removed from its cluster or has failed. Its files and
    /// sockets are closed by then.
    pub async fn ended(&self) -> End {
        self.running.ended().await
    }

    /// Hands leadership over and stops the member. Afterwards none of its threads, sockets and file locks is left.
    /// Returns [`End::Stopped`], unless the member had ended for another reason.
    ///
    /// Waits up to 2 s for open streams, and gives up on a thread that hangs in a lookup or a long read after 5 s.
    pub async fn stop(self) -> End {
        self.running.stop().await
    }
}

impl fmt::Debug for Member {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Member").field("id", &self.id()).field("endpoints", &self.endpoints).finish()
    }
}
