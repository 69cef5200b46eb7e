//! Objects in an S3 bucket. `object_store` signs the requests, retries them, and follows the pages of listings.

use std::sync::Arc;
use std::time::Duration;

use backup::{Error, Listed};
use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use object_store::aws::AmazonS3;
use object_store::path::Path;
use object_store::prefix::PrefixStore;
use object_store::{ObjectStore, ObjectStoreExt, PutMode, RetryConfig};
use parking_lot::Mutex;

use crate::credentials::{Environment, is_name};
use crate::transport::Connector;

const RETRIES_MAX: usize = 4;
const RETRY_TIMEOUT: Duration = Duration::from_secs(90);

pub struct Bucket {
    name: String,
    prefix: Path,
    environment: Environment,
    /// Dropped after an error, so that renewed credentials are read.
    client: Mutex<Option<Arc<PrefixStore<AmazonS3>>>>,
}

impl Bucket {
    /// Prepares the access to `BUCKET/PREFIX`.
    pub fn new(path: &str, environment: Environment) -> Result<Bucket, Error> {
        let (name, prefix) = path.split_once('/').unwrap_or((path, ""));
        let prefix = Path::parse(prefix).ok().filter(|_| is_name(name));
        let prefix =
            prefix.ok_or_else(|| Error::Failed("invalid bucket or prefix; use s3://BUCKET/PREFIX".into()))?;
        let bucket = Bucket { name: name.into(), prefix, environment, client: Mutex::default() };
        bucket.client()?;
        Ok(bucket)
    }

    fn client(&self) -> Result<Arc<PrefixStore<AmazonS3>>, Error> {
        if let Some(client) = &*self.client.lock() {
            return Ok(client.clone());
        }
        let ca_file = self.environment.get("AWS_CA_BUNDLE").unwrap_or_default().into();
        let retry =
            RetryConfig { max_retries: RETRIES_MAX, retry_timeout: RETRY_TIMEOUT, ..Default::default() };
        let builder = self.environment.builder().map_err(Error::Failed)?.with_bucket_name(&self.name);
        let client = builder.with_retry(retry).with_http_connector(Connector { ca_file }).build();
        let client = PrefixStore::new(client.map_err(|error| self.fail(&error))?, self.prefix.clone());
        Ok(self.client.lock().insert(Arc::new(client)).clone())
    }

    fn fail(&self, error: &object_store::Error) -> Error {
        *self.client.lock() = None;
        // The query of a request for credentials contains a token.
        let text = error.to_string();
        let words = Vec::from_iter(text.split_whitespace().filter_map(|word| word.split('?').next()));
        Error::Failed(format!("{}; check the endpoint, region, bucket and credentials", words.join(" ")))
    }

    pub async fn create(&self, name: &str, object: Bytes) -> Result<bool, Error> {
        match self.client()?.put_opts(&name.into(), object.into(), PutMode::Create.into()).await {
            Ok(_) => Ok(true),
            // Status 412, or 409 while another upload of the name is running.
            Err(object_store::Error::AlreadyExists { .. }) => Ok(false),
            Err(error) => Err(self.fail(&error)),
        }
    }

    pub async fn get(&self, name: &str) -> Result<Option<Bytes>, Error> {
        match self.client()?.get(&name.into()).await {
            Ok(found) => found.bytes().await.map(Some).map_err(|error| self.fail(&error)),
            Err(object_store::Error::NotFound { .. }) => Ok(None),
            Err(error) => Err(self.fail(&error)),
        }
    }

    pub async fn list(&self, dir: &str, after: &str) -> Result<Vec<Listed>, Error> {
        let objects = match after {
            "" => self.client()?.list(Some(&dir.into())),
            _ => self.client()?.list_with_offset(Some(&dir.into()), &after.into()),
        };
        let names = objects.map_ok(|object| Listed { name: object.location.into(), stamp: object.size });
        // The consoles of object stores create an empty object for a folder.
        let names = names.try_filter(|object| std::future::ready(!object.name.is_empty()));
        names.try_collect().await.map_err(|error| self.fail(&error))
    }

    pub async fn delete(&self, names: &[String]) -> Result<(), Error> {
        let paths = Vec::from_iter(names.iter().map(|name| Ok(Path::from(name.as_str()))));
        let deleted = self.client()?.delete_stream(stream::iter(paths).boxed());
        deleted.map_ok(drop).try_collect().await.map_err(|error| self.fail(&error))
    }
}
