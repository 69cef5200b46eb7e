//! Values that are read from files, and read again when those change.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use parking_lot::Mutex;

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

type Load<T, E> = Box<dyn Fn() -> Result<T, E> + Send + Sync>;

/// A value that is loaded from files, and loaded again when one of them changes.
pub struct Reloadable<T, E> {
    paths: Vec<String>,
    load: Load<T, E>,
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

impl<T: Clone + Send + 'static, E: From<String> + Send + 'static> Reloadable<T, E> {
    /// Creates a value that is loaded by `load`. Does not read the files yet.
    pub fn new(paths: Vec<String>, load: impl Fn() -> Result<T, E> + Send + Sync + 'static) -> Arc<Self> {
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
    pub async fn read(self: &Arc<Self>) -> Result<T, E> {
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
        value.unwrap_or_else(|_| Err(format!("read {}: i/o timeout", self.paths.join(", ")).into()))
    }

    fn stamps(&self) -> Vec<Option<Stamp>> {
        self.paths.iter().map(|path| Stamp::of(path)).collect()
    }

    /// Returns the value for the current files. Blocks on disk I/O.
    pub fn get(&self) -> Result<T, E> {
        Ok(self.refresh()?.value)
    }

    async fn refresh_on_thread(self: &Arc<Self>) -> Result<Loaded<T>, E> {
        let this = self.clone();
        let refreshed = crate::task::run(async move {
            let guard = this.reading.clone().lock_owned().await;
            Some(crate::blocking::run(move || (this.refresh(), guard)).await?.0)
        });
        refreshed.await.flatten().ok_or_else(|| "the read was canceled".to_owned())?
    }

    /// Loads the value unless the files are unchanged.
    fn refresh(&self) -> Result<Loaded<T>, E> {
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
    async fn read_paused(content: &Arc<Reloadable<Vec<u8>, String>>) -> Result<Vec<u8>, String> {
        let mut read = std::pin::pin!(content.read());
        std::future::poll_fn(|cx| {
            let result = read.as_mut().poll(cx);
            let has_task = Arc::strong_count(content) > 1;
            if has_task || content.reading.try_lock().is_err() {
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
        let content = Reloadable::new(vec![path.clone()], move || {
            match std::fs::read(&file).map_err(|error| error.to_string())?.as_slice() {
                b"invalid" => Err("invalid".to_owned()),
                valid => Ok(valid.to_vec()),
            }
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
        assert_eq!(read_paused(&content).await, Err("invalid".to_owned()));
        write("");
        assert_eq!(read_paused(&content).await.unwrap(), b"");
    }

    #[tokio::test]
    async fn read_that_is_not_polled_does_not_block_others() {
        let (sender, values) = std::sync::mpsc::channel();
        let values = Mutex::new(values);
        let watched =
            Reloadable::new(Vec::new(), move || values.lock().recv().map_err(|error| error.to_string()));
        let mut first = Box::pin(watched.read());
        let mut neglected = Box::pin(watched.read());
        assert!(futures_util::FutureExt::now_or_never(&mut first).is_none());
        assert!(futures_util::FutureExt::now_or_never(&mut neglected).is_none());

        sender.send(7).unwrap();
        assert_eq!(first.await, Ok(7));
        assert_eq!(watched.read().await, Ok(7));
    }

    #[tokio::test]
    async fn slow_file_system_blocks_one_thread_but_not_the_runtime() {
        let (sender, values) = std::sync::mpsc::channel();
        let values = Mutex::new(values);
        let watched = Reloadable::new(Vec::new(), move || {
            let value = values.lock().recv_timeout(Duration::from_secs(10));
            value.map_err(|error| error.to_string())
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
