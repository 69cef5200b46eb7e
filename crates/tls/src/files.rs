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
    /// Returns `None` if the file cannot be accessed.
    fn of(path: &str) -> Option<Stamp> {
        use std::os::unix::fs::MetadataExt;
        let metadata = std::fs::metadata(path).ok()?;
        let changed = (metadata.ctime(), metadata.ctime_nsec());
        let modified = metadata.modified().ok()?;
        Some(Stamp { modified, changed, size: metadata.len(), inode: metadata.ino() })
    }

    /// Returns the time since the last change. Uses `ctime`, since copied files can have an old modification time.
    fn age(&self, now: SystemTime) -> Duration {
        let (seconds, nanoseconds) = self.changed;
        let changed = u64::try_from(seconds).ok().zip(u32::try_from(nanoseconds).ok());
        let changed = changed.map(|(seconds, nanoseconds)| Duration::new(seconds, nanoseconds));
        let now = now.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        now.saturating_sub(changed.unwrap_or_default())
    }
}

/// Resolution of the times in file metadata. Two changes within this time may result in the same metadata.
const STAMP_RESOLUTION: Duration = Duration::from_millis(50);

/// Time after a change for which invalid files are tolerated. Certificate and key are replaced one after the other, and
/// meanwhile handshakes use the previous pair.
const REPLACEMENT_TIME: Duration = Duration::from_millis(500);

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

struct Loaded<T> {
    stamps: Vec<Option<Stamp>>,
    /// Whether the files were old enough when the value was loaded that any later change results in different stamps.
    is_settled: bool,
    value: Result<T, Error>,
}

impl<T> Loaded<T> {
    /// Returns whether one of the files, which now have the stamps `current`, is changing or has just changed.
    fn is_being_replaced(&self, current: &[Option<Stamp>], now: SystemTime) -> bool {
        // While ext4 truncates a file, the file is already empty but still has its old times.
        let is_truncating = |(known, current): (&Option<Stamp>, &Option<Stamp>)| {
            known.is_some_and(|known| known.size > 0 && *current == Some(Stamp { size: 0, ..known }))
        };
        current.iter().flatten().any(|stamp| stamp.age(now) < REPLACEMENT_TIME)
            || (self.is_settled && self.stamps.iter().zip(current).any(is_truncating))
    }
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

    /// Returns the same value as [`get`](Self::get), without blocking the runtime.
    ///
    /// # Errors
    /// The files are invalid, or reading them timed out.
    pub(crate) async fn read(self: &Arc<Self>) -> Result<T, Error> {
        let read = async {
            let guard = self.reading.clone().lock_owned().await;
            let watched = self.clone();
            let get = move || {
                let _guard = guard;
                watched.get()
            };
            tokio::task::spawn_blocking(get).await.unwrap_or_else(|error| Err(Error::new(error.to_string())))
        };
        let value = tokio::time::timeout(READ_TIMEOUT, read).await;
        value.unwrap_or_else(|_| Err(Error::new(format!("read {}: i/o timeout", self.paths.join(", ")))))
    }

    fn stamps(&self) -> Vec<Option<Stamp>> {
        self.paths.iter().map(|path| Stamp::of(path)).collect()
    }

    /// Returns the value for the current files. If the files have just changed and are invalid, returns the previous
    /// value.
    pub(crate) fn get(&self) -> Result<T, Error> {
        let stamps = self.stamps();
        let mut loaded = self.loaded.lock();
        // Errors are not cached: a PKCS #11 token can become available again without a change of the files.
        let is_current =
            |known: &&Loaded<T>| known.is_settled && known.value.is_ok() && known.stamps == stamps;
        if let Some(known) = loaded.as_ref().filter(is_current) {
            return known.value.clone();
        }
        let now = SystemTime::now();
        let is_old =
            |stamp: &Stamp| now.duration_since(stamp.modified).is_ok_and(|age| age > STAMP_RESOLUTION);
        let is_settled = stamps.iter().flatten().all(is_old);
        let value = (self.load)();
        if value.is_err()
            && let Some(known) = loaded.as_ref().filter(|known| known.value.is_ok())
            // A replacement may have begun since the stamps were taken.
            && known.is_being_replaced(&self.stamps(), now)
        {
            return known.value.clone();
        }
        *loaded = Some(Loaded { stamps, is_settled, value: value.clone() });
        value
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn previous_value_is_used_if_a_replacement_begins_just_before_the_file_is_read() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file").display().to_string();
        let file = path.clone();
        let watched = Reloadable::new([&path], move || match read(&file)?.as_slice() {
            b"second" => {
                std::fs::write(&file, "").unwrap();
                Err(Error::new("truncated"))
            }
            valid => Ok(valid.to_vec()),
        });
        std::fs::write(&path, "first").unwrap();
        watched.get().unwrap();
        std::fs::write(&path, "second").unwrap();
        std::thread::sleep(REPLACEMENT_TIME * 2);
        assert_eq!(watched.get().unwrap(), b"first");
    }

    #[test]
    fn empty_file_with_unchanged_times_is_being_replaced() {
        let known = Stamp { modified: SystemTime::UNIX_EPOCH, changed: (0, 0), size: 900, inode: 1 };
        let loaded = Loaded { stamps: vec![Some(known)], is_settled: true, value: Ok(()) };
        let is_being_replaced = |current| loaded.is_being_replaced(&[Some(current)], SystemTime::now());
        assert!(is_being_replaced(Stamp { size: 0, ..known }));
        assert!(!is_being_replaced(Stamp { size: 0, changed: (1, 0), ..known }), "emptied long ago");
        assert!(!is_being_replaced(known));
    }

    #[test]
    fn previous_value_is_used_while_files_are_being_replaced() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file").display().to_string();
        let file = path.clone();
        let watched = Reloadable::new([&path], move || match read(&file)?.as_slice() {
            b"invalid" => Err(Error::new("invalid")),
            valid => Ok(valid.to_vec()),
        });
        std::fs::write(&path, "one").unwrap();
        assert_eq!(watched.get().unwrap(), b"one");
        std::fs::write(&path, "invalid").unwrap();
        assert_eq!(watched.get().unwrap(), b"one");
        std::fs::write(&path, "two").unwrap();
        assert_eq!(watched.get().unwrap(), b"two");
        std::fs::write(&path, "invalid").unwrap();
        std::thread::sleep(REPLACEMENT_TIME * 2);
        assert_eq!(watched.get(), Err(Error::new("invalid")));
        std::fs::write(&path, "three").unwrap();
        assert_eq!(watched.get().unwrap(), b"three");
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
