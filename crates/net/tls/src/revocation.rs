//! Revocation lists, and the open connections that they apply to.
//!
//! Like etcd, this only uses the serial numbers of a list, and ignores its signature and dates.

use std::collections::{HashMap, HashSet};
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak, mpsc};
use std::task::{Context, Poll, ready};
use std::thread::JoinHandle;
use std::time::Duration;

use parking_lot::Mutex;
use rustls::pki_types::CertificateDer;
use tokio::sync::oneshot;
use x509_parser::prelude::FromDer;
use x509_parser::revocation_list::CertificateRevocationList;

use crate::certificate::{hex, parse};
use crate::chain::Certificate;
use crate::files::{Reloadable, reloadable};
use crate::{Error, files, pem};

/// Interval at which a list is checked for changes while connections are open.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// What a change of a revocation list has caused.
#[derive(Clone, Copy, Debug)]
#[allow(missing_docs)]
pub enum RevocationEvent<'a> {
    /// The connection with `remote` is closed.
    Closed { path: &'a str, remote: &'a str, error: &'a Error },
    /// The list cannot be read. Open connections continue, and new ones are refused.
    Unreadable { path: &'a str, error: &'a Error },
}

static REPORT: OnceLock<fn(RevocationEvent<'_>)> = OnceLock::new();

/// Sets the function that logs the events of all revocation lists of the process. Only the first call has an effect.
pub fn report_revocations(report: fn(RevocationEvent<'_>)) {
    REPORT.get_or_init(|| report);
}

fn report(event: RevocationEvent<'_>) {
    if let Some(report) = REPORT.get() {
        report(event);
    }
}

/// The file of a revocation list, and the open connections whose certificates were checked against it.
pub(crate) struct RevocationList {
    path: String,
    revoked: Arc<Reloadable<Arc<RevokedSerials>>>,
    connections: Mutex<HashMap<u64, Connection>>,
    next_id: AtomicU64,
    /// The thread that watches the file. It ends when the sender is dropped.
    watcher: Mutex<Option<(mpsc::Sender<()>, JoinHandle<()>)>>,
}

impl Drop for RevocationList {
    fn drop(&mut self) {
        // The thread has no reference to the list now, so it is not reading the file, unless this is that thread.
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
    chain: Vec<Link>,
    close: oneshot::Sender<Error>,
}

impl RevocationList {
    /// Starts to watch the list at `path`. Returns `None` if the path is empty. `ca_file` contains the trusted CAs.
    pub(crate) fn watch(path: &str, ca_file: &str) -> Result<Option<Arc<RevocationList>>, Error> {
        if path.is_empty() {
            return Ok(None);
        }
        let paths = [path.to_owned(), ca_file.to_owned()];
        let [crl_file, ca_file] = paths.clone();
        let list = Arc::new(RevocationList {
            path: path.to_owned(),
            revoked: reloadable(&paths, move || RevokedSerials::read(&crl_file, &ca_file).map(Arc::new)),
            connections: Mutex::default(),
            next_id: AtomicU64::new(0),
            watcher: Mutex::default(),
        });
        // A task would not do: connections are on several runtimes, and reading the file may block.
        let (thread, watched) = (std::thread::Builder::new().name("crl".into()), Arc::downgrade(&list));
        let (alive, dropped) = mpsc::channel();
        let started = thread.spawn(move || RevocationList::run(&watched, &dropped));
        let thread =
            started.map_err(|error| Error::new(format!("cannot start a thread to watch {path}: {error}")))?;
        *list.watcher.lock() = Some((alive, thread));
        Ok(Some(list))
    }

    /// Checks the chain of a new connection, and continues to do so until the registration is dropped.
    ///
    /// # Errors
    /// A certificate is revoked, or the list cannot be read.
    pub(crate) async fn admit(
        self: &Arc<Self>,
        chain: &[CertificateDer<'_>],
        remote: String,
    ) -> Result<Registration, Error> {
        let chain = chain.iter().map(Link::of).collect::<Result<Vec<_>, Error>>()?;
        let (id, (close, closed)) = (self.next_id.fetch_add(1, Ordering::Relaxed), oneshot::channel());
        // The connection is registered before the list is read, so that it cannot miss a change in between.
        self.connections.lock().insert(id, Connection { remote, chain: chain.clone(), close });
        let registration = Registration { list: self.clone(), id, closed, error: None };
        self.revoked.read().await?.check(&chain)?;
        Ok(registration)
    }

    /// Applies changes of the file to the open connections, until the list is dropped.
    fn run(list: &Weak<RevocationList>, dropped: &mpsc::Receiver<()>) {
        let (mut applied, mut failure) = (Arc::default(), None);
        while dropped.recv_timeout(CHECK_INTERVAL) == Err(mpsc::RecvTimeoutError::Timeout) {
            let Some(list) = list.upgrade() else { return };
            if list.connections.lock().is_empty() {
                continue;
            }
            let current = list.revoked.get();
            match &current {
                Ok(revoked) if !Arc::ptr_eq(revoked, &applied) => {
                    list.close_revoked(revoked);
                    applied = revoked.clone();
                }
                Err(error) if failure.as_ref() != Some(error) => {
                    report(RevocationEvent::Unreadable { path: &list.path, error });
                }
                _ => {}
            }
            failure = current.err();
        }
    }

    fn close_revoked(&self, revoked: &RevokedSerials) {
        let is_revoked = |_: &u64, connection: &mut Connection| revoked.check(&connection.chain).is_err();
        let closing: Vec<_> = self.connections.lock().extract_if(is_revoked).collect();
        for (_, Connection { remote, chain, close }) in closing {
            if let Err(error) = revoked.check(&chain)
                && close.send(error.clone()).is_ok()
            {
                report(RevocationEvent::Closed { path: &self.path, remote: &remote, error: &error });
            }
        }
    }
}

/// Keeps a connection in a [`RevocationList`].
pub(crate) struct Registration {
    list: Arc<RevocationList>,
    id: u64,
    closed: oneshot::Receiver<Error>,
    /// The value of `closed`, which can only be received once.
    error: Option<Error>,
}

impl Registration {
    /// Returns the error of the connection once its certificate is revoked. Takes no lock.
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
        self.list.connections.lock().remove(&self.id);
    }
}

impl std::fmt::Debug for Registration {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Registration").field("path", &self.list.path).finish_non_exhaustive()
    }
}

/// What a revocation needs to know about a certificate of a chain.
#[derive(Clone)]
struct Link {
    serial: Vec<u8>,
    /// Name of the issuer.
    issuer: Vec<u8>,
    der: Arc<[u8]>,
}

impl Link {
    fn of(der: &CertificateDer<'_>) -> Result<Link, Error> {
        let certificate = parse(der)?;
        let (serial, issuer) = (certificate.serial.to_bytes_be(), certificate.issuer().as_raw().to_vec());
        Ok(Link { serial, issuer, der: der[..].into() })
    }

    /// Only the signature distinguishes a CA from its replacement with the same name. Whoever has the key of a revoked
    /// CA can choose the key identifier of a certificate.
    fn is_issued_by(&self, ca: &Certificate) -> bool {
        self.issuer == ca.subject && Certificate::decode(&self.der).is_ok_and(|own| own.is_signed_by(ca))
    }
}

/// The contents of a revocation list.
#[derive(Debug, Default)]
pub(crate) struct RevokedSerials {
    /// Serial numbers, by the name of the issuer of their list.
    lists: Vec<(Vec<u8>, HashSet<Vec<u8>>)>,
    /// Trusted CAs that are revoked or were issued by a revoked one, with the serial number that is on the list. The
    /// other side of a connection need not send the certificates of these CAs.
    authorities: Vec<(Certificate, Vec<u8>)>,
}

impl RevokedSerials {
    /// Reads a revocation list in DER, or one or more in PEM. A damaged list is an error, because skipping it would
    /// accept revoked certificates.
    fn read(path: &str, ca_file: &str) -> Result<RevokedSerials, Error> {
        let mut revoked = RevokedSerials::parse(&files::read(path)?)?;
        // Handshakes report an invalid CA file. It must not keep the list from being applied to open connections.
        revoked.add_authorities(&pem::certificates(ca_file).unwrap_or_default());
        Ok(revoked)
    }

    pub(crate) fn parse(file: &[u8]) -> Result<RevokedSerials, Error> {
        // DER is tried first, because it may contain bytes that look like PEM.
        if let Ok(revoked) = RevokedSerials::of([file]) {
            return Ok(revoked);
        }
        let blocks: Option<Vec<_>> = pem::blocks(file).collect();
        let blocks = blocks.ok_or_else(malformed)?;
        // The BEGIN or END line of a list may be damaged, so that its block is not recognised.
        let marks = file.split(|byte| *byte == b'\n').filter(|line| line.starts_with(b"-----")).count();
        if blocks.is_empty() || marks != 2 * blocks.len() {
            return Err(malformed());
        }
        RevokedSerials::of(blocks.iter().map(::pem::Pem::contents))
    }

    fn of<'a>(lists: impl IntoIterator<Item = &'a [u8]>) -> Result<RevokedSerials, Error> {
        let mut revoked = RevokedSerials::default();
        for list in lists {
            let list = CertificateRevocationList::from_der(list);
            let (_, list) = list.map_err(|_| malformed())?;
            let serials = list.iter_revoked_certificates().map(|revoked| revoked.serial().to_bytes_be());
            revoked.lists.push((list.issuer().as_raw().to_vec(), serials.collect()));
        }
        Ok(revoked)
    }

    /// Finds the revoked intermediate CAs among the trusted ones. Here the issuer of a list counts, because unrelated
    /// CAs in one file often have the same small serial numbers.
    fn add_authorities(&mut self, trusted: &[CertificateDer<'_>]) {
        let decoded = |der: &CertificateDer<'_>| Some((Certificate::decode(der).ok()?, Link::of(der).ok()?));
        let mut rest: Vec<_> = trusted.iter().filter_map(decoded).collect();
        rest.retain(|(ca, link)| ca.subject != link.issuer);
        while let Some((at, serial)) = rest.iter().enumerate().find_map(|(at, (_, link))| {
            let mut own_lists = self.lists.iter().filter(|(issuer, _)| *issuer == link.issuer);
            let listed = own_lists.find_map(|(_, serials)| serials.get(&link.serial));
            Some((at, listed.or_else(|| self.revoked_issuer(link))?.clone()))
        }) {
            self.authorities.push((rest.swap_remove(at).0, serial));
        }
    }

    fn revoked_issuer(&self, link: &Link) -> Option<&Vec<u8>> {
        self.authorities.iter().find(|(ca, _)| link.is_issued_by(ca)).map(|(_, serial)| serial)
    }

    /// Returns an error if a certificate of the chain or its issuer has been revoked.
    fn check(&self, chain: &[Link]) -> Result<(), Error> {
        for link in chain {
            let listed = self.lists.iter().find_map(|(_, serials)| serials.get(&link.serial));
            if let Some(serial) = listed.or_else(|| self.revoked_issuer(link)) {
                return Err(Error::new(format!("transport: certificate serial {} revoked", hex(serial))));
            }
        }
        Ok(())
    }
}

fn malformed() -> Error {
    Error::new("x509: malformed crl")
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Returns a list in PEM with one serial number.
    fn list(number: u64) -> String {
        let revoked = rcgen::RevokedCertParams {
            serial_number: number.into(),
            revocation_time: std::time::SystemTime::UNIX_EPOCH.into(),
            reason_code: None,
            invalidity_date: None,
        };
        let params = rcgen::CertificateRevocationListParams {
            this_update: std::time::SystemTime::UNIX_EPOCH.into(),
            next_update: std::time::SystemTime::now().into(),
            crl_number: 1.into(),
            issuing_distribution_point: None,
            revoked_certs: vec![revoked],
            key_identifier_method: rcgen::KeyIdMethod::Sha256,
        };
        let mut authority = rcgen::CertificateParams::default();
        authority.key_usages = vec![rcgen::KeyUsagePurpose::CrlSign];
        let key = rcgen::KeyPair::generate().unwrap();
        let issuer = rcgen::CertifiedIssuer::self_signed(authority, key).unwrap();
        params.signed_by(&issuer).unwrap().pem().unwrap()
    }

    #[test]
    fn truncated_and_damaged_lists_are_refused() {
        let (first, second) = (list(0x11), list(0x22));
        let whole = format!("{first}{second}");
        let read = |text: &[u8]| RevokedSerials::parse(text).map(|revoked| revoked.lists.len());
        assert_eq!(read(whole.as_bytes()), Ok(2));
        let der = [::pem::parse(&first).unwrap().contents(), b"\n-"].concat();
        assert_eq!(read(&der), Ok(1), "the last bytes look like a truncated PEM block");
        // Truncating only the final dashes and line break does not matter.
        for len in first.len() + 1..whole.len() - 6 {
            assert_eq!(read(&whole.as_bytes()[..len]), Err(malformed()), "{:?}", &whole[..len]);
        }
        // Damages the END line of the first list and the BEGIN line of the second. Damage within a list can go
        // unnoticed, because the signature is not checked.
        proptest!(|(at in first.len() - 24..first.len() + 24, byte: u8)| {
            let mut damaged = whole.clone().into_bytes();
            damaged[at] = byte;
            let found = read(&damaged);
            prop_assert!(found == Ok(2) || found.is_err(), "{:?}", found);
        });
    }
}
