//! The I/O of backups: directories and buckets as [`backup::Objects`], and the files with keys and credentials.

mod bucket;
mod directory;
mod mount;
mod text_file;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use backup::{Error, Keys, Listed, Objects};
use bytes::Bytes;
use futures_util::future::join_all;
use nonblocking::blocking::{Pool, is_lack_of_threads};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::{Semaphore, watch};

use bucket::Bucket;
pub use bucket::Environment;
pub use mount::missing_mount;

/// Larger objects are not read. Only a single entry can make an object larger than a few megabytes.
const OBJECT_BYTES_MAX: usize = 1 << 30;
/// Time after which a thread that hangs in a file system is left behind.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(1);
/// Limit on one access to a directory.
const DIRECTORY_TIMEOUT: Duration = Duration::from_secs(60);
/// Threads that access a directory, including those that hang.
const DIRECTORY_THREADS_MAX: usize = 16;

/// A directory or bucket. Its methods block, and must not be called within an async runtime.
pub struct Remote {
    /// Whether new objects are encrypted, so that any user who may write the directory may also read them.
    pub is_encrypted: bool,
    place: Place,
    runtime: Option<Runtime>,
    canceled: watch::Sender<bool>,
    threads: Arc<Semaphore>,
    pool: Pool,
}

enum Place {
    Directory(PathBuf),
    Bucket(Box<Bucket>),
}

/// Reads a key file. An empty path stands for an unencrypted backup.
pub fn read_keys(path: &str) -> Result<Keys, Error> {
    if path.is_empty() {
        return Ok(Keys::default());
    }
    let keys = text_file::read(path).map_err(|error| error.to_string()).and_then(|text| Keys::parse(&text));
    keys.map_err(|what| {
        Error::Failed(format!("key file {path}: {what}; give a file from 'etcdutl backup keygen'"))
    })
}

/// Reads the content of a key file from a stream.
pub fn read_keys_from(input: impl io::Read) -> Result<Keys, String> {
    Keys::parse(&text_file::read_from(input).map_err(|error| error.to_string())?)
}

impl Remote {
    /// Checks the URL and looks for credentials. Sends no request.
    pub fn open(url: &str, environment: Environment) -> Result<Remote, Error> {
        let place = match url.split_once("://") {
            Some(("file", path)) if path.starts_with('/') => Place::Directory(path.into()),
            _ => Place::Bucket(Box::new(Bucket::new(url, environment)?)),
        };

        let pool = Pool::new("backup-io", || {});
        if matches!(place, Place::Directory(_)) {
            pool.reserve_thread().map_err(|error| {
                let text = error.to_string();
                if is_lack_of_threads(&error) { Error::LackOfThreads(text) } else { Error::Failed(text) }
            })?;
        }

        let runtime = Builder::new_current_thread().enable_all().build();
        let runtime =
            runtime.map_err(|error| Error::Failed(format!("{error}; raise the limit of open files")))?;
        let threads = Arc::new(Semaphore::new(DIRECTORY_THREADS_MAX));
        Ok(Remote {
            is_encrypted: false,
            place,
            runtime: Some(runtime),
            canceled: watch::Sender::new(false),
            threads,
            pool,
        })
    }

    /// Returns the mount point of a directory, if it is known.
    pub fn mount_point(&self) -> Result<Option<PathBuf>, Error> {
        let Place::Directory(root) = &self.place else { return Ok(None) };
        self.run(self.access(root.clone(), |root| Ok(mount::mount_point(root))))
    }

    /// Fails if the system's configuration puts a directory on a file system that is not mounted.
    pub fn check_configured_mount(&self) -> Result<(), Error> {
        let Place::Directory(root) = &self.place else { return Ok(()) };
        if let Some(point) =
            self.run(self.access(root.clone(), |root| Ok(mount::missing_backup_mount(root))))?
        {
            return Err(Error::Failed(format!(
                "{} is in /etc/fstab or a mount unit, but is not mounted",
                point.display()
            )));
        }
        Ok(())
    }

    /// Fails if a directory seems to belong to a file system that is not mounted.
    pub fn check_mounted(&self) -> Result<(), Error> {
        let Place::Directory(root) = &self.place else { return Ok(()) };
        self.check_configured_mount()?;
        let Some(bare) = self.run(self.access(root.clone(), mount::bare_mount_point))? else {
            return Ok(());
        };
        Err(Error::Failed(format!(
            "{} is empty, and nothing is mounted there; if that is intended, create {}",
            bare.display(),
            root.display()
        )))
    }

    /// Makes running and later calls fail at once.
    pub fn cancel(&self) {
        self.canceled.send_replace(true);
    }

    /// Blocks until `work` completes or [`Remote::cancel`] is called.
    pub fn run<T>(&self, work: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
        let mut canceled = self.canceled.subscribe();
        self.runtime.as_ref().expect("the runtime exists until the drop").block_on(async {
            tokio::select! {
                biased;
                _ = canceled.wait_for(|is_canceled| *is_canceled) => {
                    Err(Error::Failed("canceled by the stop; the backup continues after the next start".into()))
                }
                result = work => result,
            }
        })
    }

    /// Accesses a directory on another thread, because a network file system can block without end.
    async fn access<T: Send + 'static>(
        &self,
        path: PathBuf,
        work: impl FnOnce(&Path) -> io::Result<T> + Send + 'static,
    ) -> Result<T, Error> {
        let shown = path.display().to_string();
        let access = async {
            let permit = self.threads.clone().acquire_owned().await;
            self.pool.run(move || (work(&path), permit).0).await.ok_or(io::ErrorKind::Interrupted)?
        };
        match tokio::time::timeout(DIRECTORY_TIMEOUT, access).await {
            Ok(Err(error)) if error.kind() == io::ErrorKind::PermissionDenied => Err(Error::Denied(format!(
                "{shown}: {error}; check the directory's permissions and mount. Members with different user ids need a \
                 common group that may write the whole backup"
            ))),
            Ok(result) => result.map_err(|error| {
                Error::Failed(format!("{shown}: {error}; check the directory's permissions and free space"))
            }),
            Err(_) => Err(Error::Failed(format!("{shown} does not respond; check its mount and its server"))),
        }
    }

    async fn fetch(&self, name: &str) -> Result<Option<Bytes>, Error> {
        match &self.place {
            Place::Directory(root) => self.access(root.join(name), directory::get).await,
            Place::Bucket(bucket) => bucket.get(name).await,
        }
    }
}

impl Objects for Remote {
    fn create(&self, name: &str, object: Bytes) -> Result<bool, Error> {
        match &self.place {
            Place::Directory(root) => {
                let path = root.join(name);
                let root = root.clone();
                let is_encrypted = self.is_encrypted;
                self.run(self.access(path, move |path| directory::create(&root, path, &object, is_encrypted)))
            }
            Place::Bucket(bucket) => self.run(bucket.create(name, object)),
        }
    }

    fn get(&self, name: &str) -> Result<Option<Bytes>, Error> {
        self.run(self.fetch(name))
    }

    fn get_many(&self, names: &[String]) -> Vec<Result<Option<Bytes>, Error>> {
        let objects = self.run(async { Ok(join_all(names.iter().map(|name| self.fetch(name))).await) });
        objects.unwrap_or_else(|error| vec![Err(error); names.len()])
    }

    fn list(&self, dir: &str, after: &str) -> Result<Vec<Listed>, Error> {
        match &self.place {
            Place::Directory(root) => {
                let dir = PathBuf::from(dir);
                let after = after.to_owned();
                self.run(self.access(root.clone(), move |root| directory::list(root, dir, &after)))
            }
            Place::Bucket(bucket) => self.run(bucket.list(dir, after)),
        }
    }

    fn delete(&self, names: &[String]) -> Result<(), Error> {
        match &self.place {
            Place::Directory(root) => {
                names.iter().try_for_each(|name| self.run(self.access(root.join(name), directory::delete)))
            }
            Place::Bucket(bucket) => self.run(bucket.delete(names)),
        }
    }
}

impl Drop for Remote {
    fn drop(&mut self) {
        let Some(runtime) = self.runtime.take() else { return };
        // A plain drop of a runtime panics within another runtime.
        runtime.shutdown_background();
        self.pool.drain(SHUTDOWN_TIMEOUT);
    }
}
