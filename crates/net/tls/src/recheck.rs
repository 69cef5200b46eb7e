//! Closes open connections whose certificates were revoked, or whose CA was removed.

use std::collections::HashMap;
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak, mpsc};
use std::task::{Context, Poll, ready};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rustls::pki_types::{CertificateDer, UnixTime};
use tokio::sync::oneshot;

use crate::Error;
use crate::ca_file::CaFile;
use crate::event::{Event, report};
use crate::files::{Reloadable, reloadable};
use crate::revocation::{Link, RevokedSerials};
use crate::trust::{Trust, Usage};

/// Interval at which the files are checked for changes while connections are open.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// Time for which the CAs must be unchanged. A file that is being written can end after any of its certificates.
const CA_SETTLING_TIME: Duration = Duration::from_secs(3);

/// The open connections of a listener or a dialer, and the files against which their certificates are checked.
pub(crate) struct Recheck {
    crl_file: String,
    revoked: Option<Arc<Reloadable<Arc<RevokedSerials>>>>,
    ca_file: String,
    trust: Arc<Reloadable<Arc<Trust>>>,
    usage: Usage,
    connections: Mutex<HashMap<u64, Connection>>,
    next_id: AtomicU64,
    /// The thread that watches the files. It ends when the sender is dropped.
    watcher: Mutex<Option<(mpsc::Sender<()>, JoinHandle<()>)>>,
}

impl Drop for Recheck {
    fn drop(&mut self) {
        // The thread has no reference to this value now, so it is not reading a file, unless this is that thread.
        if let Some((alive, thread)) = self.watcher.get_mut().take() {
            drop(alive);
            if thread.thread().id() != std::thread::current().id() {
                let _ = thread.join();
            }
        }
    }
}

struct Connection {
    remote: String,
    chain: Arc<[Link]>,
    opened: UnixTime,
    /// The last CAs that have accepted the chain, or `None` if it was not verified.
    trust: Option<Arc<Trust>>,
    close: oneshot::Sender<Error>,
}

impl Recheck {
    /// Starts to watch the files. Returns `None` if there are none.
    pub(crate) fn start(
        crl_file: &str,
        cas: &Arc<CaFile>,
        usage: Usage,
    ) -> Result<Option<Arc<Recheck>>, Error> {
        if crl_file.is_empty() && cas.path.is_empty() {
            return Ok(None);
        }

        let paths = [crl_file.to_owned(), cas.path.clone()];
        let read_list = {
            let crl_file = crl_file.to_owned();
            let cas = cas.clone();
            move || RevokedSerials::read(&crl_file, &cas).map(Arc::new)
        };
        let read_cas = {
            let cas = cas.clone();
            move || cas.read()
        };

        let recheck = Arc::new(Recheck {
            crl_file: crl_file.to_owned(),
            revoked: (!crl_file.is_empty()).then(|| reloadable(&paths, read_list)),
            ca_file: cas.path.clone(),
            trust: reloadable([&cas.path], read_cas),
            usage,
            connections: Mutex::default(),
            next_id: AtomicU64::new(0),
            watcher: Mutex::default(),
        });

        // A task would not do: connections are on several runtimes, and reading a file may block.
        let watched = Arc::downgrade(&recheck);
        let (alive, dropped) = mpsc::channel();
        let thread = std::thread::Builder::new()
            .name("tls-recheck".into())
            .spawn(move || Recheck::run(&watched, &dropped))
            .map_err(Error::of_watcher_thread)?;
        *recheck.watcher.lock() = Some((alive, thread));
        Ok(Some(recheck))
    }

    /// Checks the chain of a new connection against the revocation list. Checks it again after each change of a file,
    /// until the registration is dropped. `trust` has accepted the chain.
    ///
    /// # Errors
    /// A certificate is revoked, or the list cannot be read.
    pub(crate) async fn admit(
        self: &Arc<Self>,
        chain: &[CertificateDer<'_>],
        trust: Option<Arc<Trust>>,
        remote: String,
    ) -> Result<Registration, Error> {
        let chain: Arc<[Link]> = chain.iter().map(Link::of).collect::<Result<_, Error>>()?;
        let id = self.next_id.fetch_add(1, Ordering::Relaxed);
        let (close, closed) = oneshot::channel();

        // The connection is registered before the list is read, so that it cannot miss a change in between.
        let connection = Connection { remote, chain: chain.clone(), opened: UnixTime::now(), trust, close };
        self.connections.lock().insert(id, connection);
        let registration = Registration { recheck: self.clone(), id, closed, error: None };

        if let Some(revoked) = &self.revoked {
            revoked.read().await?.check(&chain)?;
        }
        Ok(registration)
    }

    /// Applies changes of the files to the open connections, until the value is dropped.
    fn run(recheck: &Weak<Recheck>, dropped: &mpsc::Receiver<()>) {
        let mut last_list = Ok(Arc::default());
        let mut last_trust = None;
        while dropped.recv_timeout(CHECK_INTERVAL) == Err(mpsc::RecvTimeoutError::Timeout) {
            let Some(recheck) = recheck.upgrade() else { return };
            if !recheck.connections.lock().is_empty() {
                recheck.follow_list(&mut last_list);
                recheck.follow_cas(&mut last_trust);
            }
        }
    }

    fn follow_list(&self, last: &mut Result<Arc<RevokedSerials>, Error>) {
        let Some(current) = self.revoked.as_ref().map(|revoked| revoked.get()) else { return };
        match (&current, &*last) {
            (Ok(revoked), Ok(applied)) if Arc::ptr_eq(revoked, applied) => {}
            (Ok(revoked), _) => self.close_revoked(revoked),
            (Err(error), Err(reported)) if error == reported => {}
            (Err(error), _) => report(Event::UnreadableList { path: &self.crl_file, error }),
        }
        *last = current;
    }

    fn close_revoked(&self, revoked: &RevokedSerials) {
        let is_revoked = |_: &u64, connection: &mut Connection| revoked.check(&connection.chain).is_err();
        let closing: Vec<_> = self.connections.lock().extract_if(is_revoked).collect();
        for (_, Connection { remote, chain, close, .. }) in closing {
            if let Err(error) = revoked.check(&chain)
                && close.send(error.clone()).is_ok()
            {
                report(Event::Revoked { path: &self.crl_file, remote: &remote, error: &error });
            }
        }
    }

    /// `last` has the CAs of the previous call, and the time at which they were first seen.
    fn follow_cas(&self, last: &mut Option<(Arc<Trust>, Instant)>) {
        if self.ca_file.is_empty() {
            return;
        }
        let Ok(current) = self.trust.get() else { return };
        last.take_if(|(trust, _)| !Arc::ptr_eq(trust, &current));
        let (trust, since) = last.get_or_insert_with(|| (current, Instant::now()));
        if since.elapsed() >= CA_SETTLING_TIME {
            self.close_untrusted(trust);
        }
    }

    fn close_untrusted(&self, trust: &Arc<Trust>) {
        // Signatures are verified without the lock, for which handshakes wait.
        let mut unchecked = Vec::new();
        for (id, connection) in self.connections.lock().iter_mut() {
            if let Some(accepting) =
                connection.trust.as_mut().filter(|accepting| !Arc::ptr_eq(accepting, trust))
            {
                *accepting = trust.clone();
                unchecked.push((*id, connection.chain.clone(), connection.opened));
            }
        }

        for (id, chain, opened) in unchecked {
            let chain = Vec::from_iter(chain.iter().map(Link::der));
            let Err(error) = trust.check_again(&chain, self.usage, opened) else { continue };
            let Some(Connection { remote, close, .. }) = self.connections.lock().remove(&id) else {
                continue;
            };
            if close.send(error.clone()).is_ok() {
                report(Event::Untrusted { path: &self.ca_file, remote: &remote, error: &error });
            }
        }
    }
}

/// Keeps a connection in a [`Recheck`].
pub(crate) struct Registration {
    recheck: Arc<Recheck>,
    id: u64,
    closed: oneshot::Receiver<Error>,
    /// The value of `closed`, which can only be received once.
    error: Option<Error>,
}

impl Registration {
    /// Returns the error of the connection once its certificate is no longer accepted. Takes no lock.
    pub(crate) fn poll_revoked(&mut self, cx: &mut Context<'_>) -> Poll<Error> {
        if let Some(error) = &self.error {
            return Poll::Ready(error.clone());
        }
        let received = ready!(Pin::new(&mut self.closed).poll(cx));
        let error = received.unwrap_or_else(|_| Error::new("transport: certificate revoked"));
        Poll::Ready(self.error.insert(error).clone())
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.recheck.connections.lock().remove(&self.id);
    }
}

impl std::fmt::Debug for Registration {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Registration").field("id", &self.id).finish_non_exhaustive()
    }
}
