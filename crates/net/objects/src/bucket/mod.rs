//! Objects in a bucket of S3 or Google Cloud Storage, or in a container of Azure Blob Storage.
//!
//! `object_store` signs the requests, retries them, and follows the pages of listings. It panics on settings that are
//! invalid in a header or a URL, and asks a metadata service if it has no credentials. The module of each cloud
//! therefore passes on only the settings that it has checked.

mod azure;
mod environment;
mod google;
mod profile;
mod proxy;
mod response;
mod s3;
mod transport;

use std::collections::BTreeSet;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;
use std::time::Duration;

use backup::{Error, Listed};
use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use object_store::Error::{AlreadyExists, NotFound, NotModified};
use object_store::aws::Checksum;
use object_store::path::Path;
use object_store::prefix::PrefixStore;
use object_store::{GetOptions, ObjectMeta, ObjectStore, PutMode, RetryConfig};
use parking_lot::Mutex;

pub use environment::Environment;
use environment::is_name;
use response::{is_archived, is_bucket_missing, is_unsupported};

const RETRIES_MAX: usize = 4;
const RETRY_TIMEOUT: Duration = Duration::from_secs(90);
/// No cloud permits longer names of objects.
const URL_BYTES_MAX: usize = 1024;

/// An error whose text never contains credentials.
type BoxError = Box<dyn std::error::Error + Send + Sync>;

pub struct Bucket {
    cloud: Cloud,
    name: String,
    prefix: Path,
    environment: Environment,
    /// Dropped after an error, so that renewed credentials are read.
    client: Mutex<Option<Arc<Client>>>,
    /// A member reads its last log object before each upload. With this copy, the response needs no body.
    last_log: Mutex<Option<Cached>>,
}

struct Client {
    store: Box<dyn ObjectStore>,
    /// Replaces the deletes of `store`.
    deleter: Option<azure::Deleter>,
}

#[derive(PartialEq)]
enum Cloud {
    S3,
    Google,
    Azure,
}

#[derive(Clone)]
struct Cached {
    name: String,
    e_tag: String,
    object: Bytes,
}

impl Bucket {
    /// Checks the URL and looks for credentials. Sends no request.
    pub fn new(url: &str, environment: Environment) -> Result<Bucket, Error> {
        // The URL is not quoted, because it may contain a password.
        let invalid = "invalid backup URL; use file:///ABSOLUTE/DIR, s3://BUCKET/PREFIX, gs://BUCKET/PREFIX or \
                       az://CONTAINER/PREFIX, with the endpoint and the credentials in environment variables \
                       (docs/backup.md)";
        let (cloud, name, prefix) = parse_url(url).ok_or_else(|| Error::Failed(invalid.into()))?;
        let bucket = Bucket {
            cloud,
            name: name.into(),
            prefix,
            environment,
            client: Mutex::default(),
            last_log: Mutex::default(),
        };
        bucket.client()?;
        Ok(bucket)
    }

    pub async fn create(&self, name: &str, object: Bytes) -> Result<bool, Error> {
        let put = async |client: Arc<Client>| {
            client.store.put_opts(&name.into(), object.clone().into(), PutMode::Create.into()).await
        };
        let result = match put(self.client()?).await {
            // Object Lock requires the checksum header, but some other implementations of S3 refuse it.
            Err(error) if self.cloud == Cloud::S3 && is_unsupported(&error) => {
                let result = put(self.replace_client(None)?).await;
                result.map_err(|second| if is_unsupported(&second) { error } else { second })
            }
            result => result,
        };

        match result {
            Ok(created) => {
                self.remember(name, created.e_tag, &object);
                Ok(true)
            }
            // Status 412 or 409. In S3, 409 means that another upload of the name is running, and has outlasted the retries.
            Err(error @ AlreadyExists { .. }) if !is_bucket_missing(&error) => Ok(false),
            Err(error) => Err(self.fail(&error)),
        }
    }

    pub async fn get(&self, name: &str) -> Result<Option<Bytes>, Error> {
        let cached = self.last_log.lock().clone().filter(|cached| cached.name == name);
        let (if_none_match, cached) = cached.map(|cached| (cached.e_tag, cached.object)).unzip();
        let options = GetOptions { if_none_match, ..Default::default() };
        match self.client()?.store.get_opts(&name.into(), options).await {
            Ok(found) => {
                let e_tag = found.meta.e_tag.clone();
                let object = found.bytes().await.map_err(|error| self.fail(&error))?;
                self.remember(name, e_tag, &object);
                Ok(Some(object))
            }
            Err(NotModified { .. }) if cached.is_some() => Ok(cached),
            Err(error @ NotFound { .. }) if !is_bucket_missing(&error) => Ok(None),
            Err(error) if is_archived(&error) => Err(Error::Archived(name.into())),
            Err(error) => Err(self.fail(&error)),
        }
    }

    pub async fn list(&self, dir: &str, after: &str) -> Result<Vec<Listed>, Error> {
        let objects = match after {
            "" => self.client()?.store.list(Some(&dir.into())),
            _ => self.client()?.store.list_with_offset(Some(&dir.into()), &after.into()),
        };
        let objects: Vec<ObjectMeta> = objects.try_collect().await.map_err(|error| self.fail(&error))?;

        // Azure's tools mark a folder with an empty object of the same name.
        let folders = BTreeSet::from_iter(objects.iter().flat_map(|object| {
            let name = object.location.as_ref();
            name.match_indices('/').map(|(end, _)| &name[..end])
        }));

        let listed =
            objects.iter().filter_map(|ObjectMeta { location, size, e_tag, last_modified, .. }| {
                let name = location.as_ref();
                let is_folder = *size == 0 && folders.contains(name);
                let stamp = BuildHasherDefault::<DefaultHasher>::new().hash_one((size, e_tag, last_modified));
                // Some servers ignore the offset.
                (name > after && !is_folder).then(|| Listed { name: name.into(), stamp, size_bytes: *size })
            });
        Ok(listed.collect())
    }

    pub async fn delete(&self, names: &[String]) -> Result<(), Error> {
        let client = self.client()?;
        if let Some(deleter) = &client.deleter {
            return deleter.delete(&self.prefix, names).await.map_err(|error| self.fail(&error));
        }

        let paths = Vec::from_iter(names.iter().map(|name| Ok(Path::from(name.as_str()))));
        let results = client.store.delete_stream(stream::iter(paths).boxed());
        let results = results.map(|result| match result {
            Err(error @ NotFound { .. }) if !is_bucket_missing(&error) => Ok(()),
            result => result.map(drop),
        });
        results.try_collect().await.map_err(|error| self.fail(&error))
    }

    fn client(&self) -> Result<Arc<Client>, Error> {
        let client = self.client.lock().clone();
        client.map_or_else(|| self.replace_client(Some(Checksum::SHA256)), Ok)
    }

    fn replace_client(&self, checksum: Option<Checksum>) -> Result<Arc<Client>, Error> {
        let retry =
            RetryConfig { max_retries: RETRIES_MAX, retry_timeout: RETRY_TIMEOUT, ..Default::default() };
        let client = match self.cloud {
            Cloud::S3 => s3::client(&self.name, &self.environment, retry, checksum),
            Cloud::Google => google::client(&self.name, &self.environment, retry),
            Cloud::Azure => azure::client(&self.name, &self.environment, retry),
        };
        let client = client.map_err(|error| Error::Failed(error.to_string()))?;
        let store = Box::new(PrefixStore::new(client.store, self.prefix.clone()));
        Ok(self.client.lock().insert(Arc::new(Client { store, ..client })).clone())
    }

    fn remember(&self, name: &str, e_tag: Option<String>, object: &Bytes) {
        if name.contains("/log/") {
            *self.last_log.lock() =
                e_tag.map(|e_tag| Cached { name: name.into(), e_tag, object: object.clone() });
        }
    }

    fn fail(&self, error: &object_store::Error) -> Error {
        *self.client.lock() = None;
        let text = match error {
            // These variants blame the object, although the bucket is at fault.
            NotFound { source, .. } | AlreadyExists { source, .. } => source.to_string(),
            _ => error.to_string(),
        };

        // The query of a request can contain a token.
        let words = Vec::from_iter(text.split_whitespace().filter_map(|word| word.split('?').next()));
        let settings = match self.cloud {
            Cloud::S3 => "endpoint, region, bucket",
            Cloud::Google => "bucket",
            Cloud::Azure => "account, container",
        };
        let text = format!("{}; check the {settings} and credentials", words.join(" "));

        match error {
            object_store::Error::PermissionDenied { .. } | object_store::Error::Unauthenticated { .. } => {
                Error::Denied(text)
            }
            _ => Error::Failed(text),
        }
    }
}

/// Returns the cloud, the bucket and the prefix.
fn parse_url(url: &str) -> Option<(Cloud, &str, Path)> {
    let (cloud, path) = match url.split_once("://")? {
        ("s3", path) => (Cloud::S3, path),
        ("gs", path) => (Cloud::Google, path),
        ("az", path) => (Cloud::Azure, path),
        _ => return None,
    };
    let (name, prefix) = path.split_once('/').unwrap_or((path, ""));
    let is_valid = is_name(name) && !prefix.contains(['@', '?']) && url.len() <= URL_BYTES_MAX;
    is_valid.then_some((cloud, name, Path::parse(prefix).ok()?))
}
