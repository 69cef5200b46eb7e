//! Certificate files, which are read again when they change.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use parking_lot::Mutex;

use crate::{Error, pem};

/// Certificate files of a member for connections with clients or with peers. The fields are named like etcd's flags.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Files {
    /// Certificate chain of the listeners, leaf first.
    pub cert_file: String,
    /// Private key of `cert_file`. With the feature `pkcs11`, this and other keys can also be URIs of keys in a token.
    pub key_file: String,
    /// Certificate chain for outgoing connections; `cert_file` if empty.
    pub client_cert_file: String,
    /// Private key of `client_cert_file`.
    pub client_key_file: String,
    /// CA certificates for verifying the other side; those of the operating system if empty.
    pub trusted_ca_file: String,
    /// Revocation list in DER or PEM.
    pub crl_file: String,
    /// Listeners require client certificates. They also do so if `trusted_ca_file` is set.
    pub client_cert_auth: bool,
    /// Allowed common names in the certificate of the other side. An empty list allows all.
    pub allowed_cn: Vec<String>,
    /// Allowed host names and IP addresses. The certificate of the other side must be valid for at least one of them.
    /// An empty list allows all.
    pub allowed_hostname: Vec<String>,
    /// Accept certificates of peers that are not valid for the address from which the peer connects.
    pub skip_client_san_verification: bool,
}

impl Files {
    /// Returns whether neither a certificate nor a key is configured.
    pub fn is_empty(&self) -> bool {
        self.cert_file.is_empty() && self.key_file.is_empty()
    }

    /// Returns whether listeners require client certificates.
    pub fn requires_client_certificate(&self) -> bool {
        self.client_cert_auth || !self.trusted_ca_file.is_empty()
    }
}

/// Certificate files and names for outgoing connections.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClientFiles {
    /// CA certificates for verifying the server; those of the operating system if empty.
    pub ca_file: String,
    /// Certificate chain to send if the server requests one; none if empty.
    pub cert_file: String,
    /// Private key of `cert_file`.
    pub key_file: String,
    /// Accept all server certificates.
    pub skip_verify: bool,
    /// Name for which the server's certificate must be valid, instead of the dialled host.
    pub server_name: Option<String>,
    /// Allowed common names in the server's certificate. An empty list allows all.
    pub allowed_cn: Vec<String>,
    /// Allowed host names and IP addresses. The server's certificate must be valid for at least one of them. An empty
    /// list allows all.
    pub allowed_hostname: Vec<String>,
}

impl From<&Files> for ClientFiles {
    /// Returns the files for connections from this member to its peers.
    fn from(files: &Files) -> ClientFiles {
        let (cert_file, key_file) = match files.client_cert_file.as_str() {
            "" => (&files.cert_file, &files.key_file),
            _ => (&files.client_cert_file, &files.client_key_file),
        };
        ClientFiles {
            ca_file: files.trusted_ca_file.clone(),
            cert_file: cert_file.clone(),
            key_file: key_file.clone(),
            skip_verify: false,
            server_name: None,
            allowed_cn: files.allowed_cn.clone(),
            allowed_hostname: files.allowed_hostname.clone(),
        }
    }
}

/// Reads a file. Errors have the text of Go.
pub(crate) fn read(path: &str) -> Result<Vec<u8>, Error> {
    std::fs::read(path).map_err(|error| {
        let operation = if error.kind() == std::io::ErrorKind::IsADirectory { "read" } else { "open" };
        Error::new(format!("{operation} {path}: {}", crate::text::io_reason(&error)))
    })
}

/// Metadata that changes when a file is modified or replaced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Stamp {
    modified: SystemTime,
    changed: (i64, i64),
    size: u64,
    inode: u64,
}

impl Stamp {
    /// Returns `None` if the file cannot be accessed, or is not a regular file, such as a pipe.
    fn of(path: &str) -> Option<Stamp> {
        use std::os::unix::fs::MetadataExt;
        let metadata = std::fs::metadata(path).ok().filter(std::fs::Metadata::is_file)?;
        let changed = (metadata.ctime(), metadata.ctime_nsec());
        let modified = metadata.modified().ok()?;
        Some(Stamp { modified, changed, size: metadata.len(), inode: metadata.ino() })
    }
}

/// Resolution of the times in file metadata. Two changes within this time may result in the same metadata.
const STAMP_RESOLUTION: Duration = Duration::from_millis(50);

/// Pauses of a handshake between attempts to read files during their replacement: half a second in total.
const RETRY_PAUSES_MS: [u64; 4] = [10, 40, 150, 300];

/// Timeout of a handshake for reading files, which may be on a network file system that does not respond.
const READ_TIMEOUT: Duration = Duration::from_secs(10);

type Load<T> = Box<dyn Fn() -> Result<T, Error> + Send + Sync>;

/// A value that is loaded from files, and loaded again when one of them changes.
pub(crate) struct Reloadable<T> {
    paths: Vec<String>,
    load: Load<T>,
    loaded: Mutex<Option<Loaded<T>>>,
    /// Held while files are read for a handshake, so that at most one thread blocks if the file system does not
    /// respond.
    reading: Arc<tokio::sync::Mutex<()>>,
}

#[derive(Clone)]
struct Loaded<T> {
    stamps: Vec<Option<Stamp>>,
    /// Whether the files were old enough when the value was loaded that any later change results in different stamps.
    is_settled: bool,
    /// Whether a file was empty or changed while it was read. An incomplete CA file can load without an error.
    may_be_partial: bool,
    value: T,
}

impl<T: Clone + Send + 'static> Reloadable<T> {
    /// Creates a value that is loaded by `load`. Ignores empty paths and PKCS #11 URIs. Does not read the files yet.
    pub(crate) fn new<'a>(
        paths: impl IntoIterator<Item = &'a String>,
        load: impl Fn() -> Result<T, Error> + Send + Sync + 'static,
    ) -> Arc<Reloadable<T>> {
        let is_file = |path: &&String| !path.is_empty() && !path.starts_with(pem::PKCS11);
        let paths = paths.into_iter().filter(is_file).cloned().collect();
        Arc::new(Reloadable {
            paths,
            load: Box::new(load),
            loaded: Mutex::default(),
            reading: Arc::default(),
        })
    }

    /// Returns the value for the current files, without blocking the runtime.
    ///
    /// Waits for a moment if the files are invalid, because they may be half written, or a certificate may have been
    /// replaced before its key. The previous value is never used instead: it may accept a revoked certificate.
    ///
    /// # Errors
    /// The files are still invalid after that, or reading them timed out.
    pub(crate) async fn read(self: &Arc<Self>) -> Result<T, Error> {
        let read = async {
            for pause_ms in RETRY_PAUSES_MS {
                match self.refresh_on_thread().await {
                    Ok(loaded) if !loaded.may_be_partial => return Ok(loaded.value),
                    _ => tokio::time::sleep(Duration::from_millis(pause_ms)).await,
                }
            }
            Ok(self.refresh_on_thread().await?.value)
        };
        let value = tokio::time::timeout(READ_TIMEOUT, read).await;
        value.unwrap_or_else(|_| Err(Error::new(format!("read {}: i/o timeout", self.paths.join(", ")))))
    }

    fn stamps(&self) -> Vec<Option<Stamp>> {
        self.paths.iter().map(|path| Stamp::of(path)).collect()
    }

    /// Returns the value for the current files. Blocks on disk I/O.
    pub(crate) fn get(&self) -> Result<T, Error> {
        Ok(self.refresh()?.value)
    }

    async fn refresh_on_thread(self: &Arc<Self>) -> Result<Loaded<T>, Error> {
        let guard = self.reading.clone().lock_owned().await;
        let this = self.clone();
        let refreshed = crate::blocking::run(move || (this.refresh(), guard)).await;
        refreshed.ok_or_else(|| Error::new("the read was canceled"))?.0
    }

    /// Loads the value unless the files are unchanged.
    fn refresh(&self) -> Result<Loaded<T>, Error> {
        let stamps = self.stamps();
        let mut loaded = self.loaded.lock();
        if let Some(known) = loaded.as_ref().filter(|known| known.is_settled && known.stamps == stamps) {
            return Ok(known.clone());
        }
        let is_old = |stamp: &Stamp| stamp.modified.elapsed().is_ok_and(|age| age > STAMP_RESOLUTION);
        let is_settled = stamps.iter().flatten().all(is_old);
        // Errors are not cached: a PKCS #11 token can become available again without a change of the files.
        let value = (self.load)()?;
        let may_be_partial = stamps.iter().flatten().any(|stamp| stamp.size == 0) || self.stamps() != stamps;
        Ok(loaded.insert(Loaded { stamps, is_settled, may_be_partial, value }).clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Keeps the runtime busy while a thread reads, because a paused clock advances when the runtime is idle.
    async fn read_paused(content: &Arc<Reloadable<Vec<u8>>>) -> Result<Vec<u8>, Error> {
        let mut read = std::pin::pin!(content.read());
        std::future::poll_fn(|cx| {
            let result = read.as_mut().poll(cx);
            if content.reading.try_lock().is_err() {
                cx.waker().wake_by_ref();
            }
            result
        })
        .await
    }

    #[tokio::test(start_paused = true)]
    async fn read_waits_for_a_replacement_and_never_returns_the_previous_value() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file").display().to_string();
        let file = path.clone();
        let content = Reloadable::new([&path], move || match read(&file)?.as_slice() {
            b"invalid" => Err(Error::new("invalid")),
            valid => Ok(valid.to_vec()),
        });
        let write = |text| std::fs::write(&path, text).unwrap();
        for meanwhile in [Some("invalid"), Some(""), None] {
            write("old");
            assert_eq!(read_paused(&content).await.unwrap(), b"old");
            meanwhile.map_or_else(|| std::fs::remove_file(&path).unwrap(), write);
            let complete = async {
                tokio::time::sleep(Duration::from_millis(400)).await;
                write("new");
            };
            assert_eq!(
                tokio::join!(read_paused(&content), complete).0.unwrap(),
                b"new",
                "after {meanwhile:?}"
            );
        }
        write("invalid");
        assert_eq!(read_paused(&content).await, Err(Error::new("invalid")));
        write("");
        assert_eq!(read_paused(&content).await.unwrap(), b"");
    }

    #[tokio::test]
    async fn slow_file_system_blocks_one_thread_but_not_the_runtime() {
        let (sender, values) = std::sync::mpsc::channel();
        let values = Mutex::new(values);
        let watched = Reloadable::new([], move || {
            let value = values.lock().recv_timeout(Duration::from_secs(10));
            value.map_err(|error| Error::new(error.to_string()))
        });
        let mut reads = tokio::task::JoinSet::new();
        for _ in 0..3 {
            let watched = watched.clone();
            reads.spawn(async move { watched.read().await });
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
        assert!(reads.try_join_next().is_none(), "all reads are waiting");
        sender.send(7).unwrap();
        assert_eq!(reads.join_all().await, [Ok(7), Ok(7), Ok(7)]);
    }
}
