//! A file of trusted CAs that can change while it is in use.

use std::sync::Arc;

use parking_lot::Mutex;
use rustls::crypto::CryptoProvider;

use crate::allow::AllowList;
use crate::event::{Event, report};
use crate::trust::{self, Trust};
use crate::{Error, files, pem};

/// A file of trusted CAs. The first read skips damaged blocks, as Go does. A later one keeps the previous CAs instead,
/// because a file that was saved badly would lock out the clients of a running member.
pub(crate) struct CaFile {
    /// Empty for the CAs of the operating system.
    pub(crate) path: String,
    allowed: AllowList,
    provider: Arc<CryptoProvider>,
    last: Mutex<Option<LastRead>>,
}

struct LastRead {
    contents: Result<Vec<u8>, Error>,
    /// The CAs of the last contents that were accepted.
    trust: Arc<Trust>,
}

impl CaFile {
    pub(crate) fn new(path: &str, allowed: AllowList, provider: Arc<CryptoProvider>) -> Arc<CaFile> {
        Arc::new(CaFile { path: path.to_owned(), allowed, provider, last: Mutex::default() })
    }

    /// Returns the same pointer until the file has other valid contents. Blocks on disk I/O.
    ///
    /// # Errors
    /// The file has never been valid.
    pub(crate) fn read(&self) -> Result<Arc<Trust>, Error> {
        let trust_in = |cas| Trust::new(cas, &self.path, &self.allowed, &self.provider).map(Arc::new);
        if self.path.is_empty() {
            return trust_in(trust::authorities("")?);
        }

        let mut last = self.last.lock();
        let contents = files::read(&self.path);
        let trust = match &*last {
            None => {
                let file = contents.as_ref().map_err(Error::clone)?;
                let trust = trust_in(pem::authorities(file, &self.path)?)?;
                if !trust.subjects.is_empty() && pem::intact_blocks(file).is_none() {
                    report(Event::SkippedCa { path: &self.path });
                }
                trust
            }
            Some(last) if last.contents == contents => return Ok(last.trust.clone()),
            Some(last) => {
                let reloaded = contents.clone().and_then(|file| trust_in(pem::intact_authorities(&file)?));
                reloaded.unwrap_or_else(|error| {
                    report(Event::UnreadableCas { path: &self.path, error: &error });
                    last.trust.clone()
                })
            }
        };
        *last = Some(LastRead { contents, trust: trust.clone() });
        Ok(trust)
    }
}
