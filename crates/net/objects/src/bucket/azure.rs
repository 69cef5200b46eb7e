//! Azure Blob Storage: its settings, from the variables of Azure's tools and of `object_store`, and deletes.
//!
//! `az://CONTAINER/PREFIX` needs the role Storage Blob Data Contributor, or a SAS with the permissions read, write,
//! list and, for retention, delete. `AZURE_STORAGE_CONNECTION_STRING` replaces the variables for account, endpoint, key
//! and SAS.
//!
//! The sources of each setting, in order:
//!
//! - **account:** `AZURE_STORAGE_ACCOUNT`, `AZURE_STORAGE_ACCOUNT_NAME`.
//! - **credentials:** `AZURE_STORAGE_KEY` or `AZURE_STORAGE_ACCOUNT_KEY`; `AZURE_STORAGE_SAS_TOKEN`; `AZURE_CLIENT_ID`
//!   and `AZURE_TENANT_ID` with `AZURE_CLIENT_SECRET` or `AZURE_FEDERATED_TOKEN_FILE`; the metadata service, for a
//!   managed identity.
//! - **endpoint:** `AZURE_STORAGE_ENDPOINT`; with `AZURE_STORAGE_USE_EMULATOR=true`, `AZURITE_BLOB_STORAGE_URL` or
//!   `http://127.0.0.1:10000`; `https://ACCOUNT.blob.core.windows.net`.
//! - **Entra ID:** `AZURE_AUTHORITY_HOST`, that of the public cloud.
//!
//! Client certificates, passwords and `az login` are not supported.

use futures_util::{StreamExt, TryStreamExt, stream};
use object_store::azure::{
    AzureAccessKey, AzureAuthorizer, AzureCredentialProvider, MicrosoftAzureBuilder as Builder, split_sas,
};
use object_store::client::{HttpClient, HttpConnector, HttpRequestBody};
use object_store::path::Path;
use object_store::{ClientOptions, RetryConfig};
use url::Url;

use super::environment::{Environment, METADATA_HINT, Setting};
use super::transport::Connector;
use super::{BoxError, Client};

/// The account of the emulator Azurite. Its key is public.
const EMULATOR_ACCOUNT: &str = "devstoreaccount1";
const EMULATOR_KEY: &str =
    "Eby8vdM02xNOcqFlqUwJPLlmEtlCDXJ1OUzFT50uSRZ6IFsuFq2UVErCz4I6tq/K1SZFPTOtr/KBHBeksoGMGw==";
const EMULATOR_URL: &str = "http://127.0.0.1:10000";

const CONCURRENT_DELETES_MAX: usize = 16;

/// Deletes blobs with one request each. `object_store` sends only batches, which Azurite refuses with a SAS, and it
/// panics on some responses to them.
pub struct Deleter {
    account: String,
    container: Url,
    credentials: AzureCredentialProvider,
    http: HttpClient,
    retry: RetryConfig,
}

#[derive(Default)]
struct Account<'a> {
    name: Option<Setting<'a>>,
    key: Option<Setting<'a>>,
    sas: Option<Setting<'a>>,
    endpoint: Option<Setting<'a>>,
    suffix: Option<Setting<'a>>,
    is_emulator: bool,
}

pub fn client(container: &str, environment: &Environment, retry: RetryConfig) -> Result<Client, BoxError> {
    let mut account = match environment.get("AZURE_STORAGE_CONNECTION_STRING") {
        Some(text) => Account::from_connection_string(text)?,
        None => Account::from_variables(environment)?,
    };
    if account.is_emulator {
        account.name = account.name.or(Setting::new("AccountName", EMULATOR_ACCOUNT));
        account.key =
            account.key.or(Setting::new("AccountKey", EMULATOR_KEY).filter(|_| account.sas.is_none()));
    }

    let endpoint = account.endpoint(environment)?;
    // Only signatures with the account key need the name.
    let name = account.name.map_or(Ok(""), Setting::identifier)?;
    let store = account
        .credentials(environment)?
        .with_account(name)
        .with_endpoint(endpoint.clone())
        .with_container_name(container)
        .with_retry(retry.clone())
        .with_http_connector(Connector::new(environment, ""))
        .build()?;

    let deleter = Deleter {
        account: name.into(),
        container: format!("{endpoint}/{container}").parse()?,
        credentials: store.credentials().clone(),
        http: Connector::new(environment, "").connect(&ClientOptions::new())?,
        retry,
    };
    Ok(Client { store: Box::new(store), deleter: Some(deleter) })
}

impl Deleter {
    pub async fn delete(&self, prefix: &Path, names: &[String]) -> object_store::Result<()> {
        let deletes = stream::iter(names).map(|name| async move {
            let start = tokio::time::Instant::now();
            let mut pauses =
                (0..self.retry.max_retries).map(|retry| self.retry.backoff.init_backoff * (1 << retry));
            loop {
                match (self.delete_one(prefix, name).await, pauses.next()) {
                    (Err(_), Some(pause)) if start.elapsed() < self.retry.retry_timeout => {
                        tokio::time::sleep(pause).await
                    }
                    (result, _) => return result,
                }
            }
        });
        let result = deletes.buffer_unordered(CONCURRENT_DELETES_MAX).try_collect::<()>().await;
        result.map_err(|source| object_store::Error::Generic { store: "MicrosoftAzure", source })
    }

    async fn delete_one(&self, prefix: &Path, name: &str) -> Result<(), BoxError> {
        let mut url = self.container.clone();
        url.path_segments_mut()
            .map_err(|()| "invalid URL")?
            .extend(prefix.parts())
            .extend(Path::from(name).parts());

        let mut request = http::Request::delete(url.as_str()).body(HttpRequestBody::empty())?;
        let credential = self.credentials.get_credential().await?;
        AzureAuthorizer::new(&credential, &self.account).try_authorize(&mut request)?;

        let (head, body) = self.http.execute(request).await?.into_parts();
        let code = body.bytes().await?;
        if head.status.is_success() || code == "BlobNotFound" {
            return Ok(());
        }
        Err(format!("DELETE {url}: {}: {}", head.status, code.escape_ascii()).into())
    }
}

impl<'a> Account<'a> {
    fn from_variables(environment: &'a Environment) -> Result<Account<'a>, String> {
        Ok(Account {
            name: environment.first(&["AZURE_STORAGE_ACCOUNT", "AZURE_STORAGE_ACCOUNT_NAME"]),
            key: environment.first(&[
                "AZURE_STORAGE_KEY",
                "AZURE_STORAGE_ACCOUNT_KEY",
                "AZURE_STORAGE_ACCESS_KEY",
            ]),
            sas: environment.first(&["AZURE_STORAGE_SAS_TOKEN", "AZURE_STORAGE_SAS_KEY"]),
            endpoint: environment.first(&[
                "AZURE_STORAGE_ENDPOINT",
                "AZURE_STORAGE_SERVICE_ENDPOINT",
                "AZURE_ENDPOINT",
            ]),
            suffix: None,
            is_emulator: environment.get("AZURE_STORAGE_USE_EMULATOR").map_or(Ok(false), Setting::boolean)?,
        })
    }

    fn from_connection_string(text: Setting<'a>) -> Result<Account<'a>, String> {
        let mut account = Account::default();
        for field in text.value.trim_matches(['"', '\'']).split(';').filter(|field| !field.trim().is_empty())
        {
            let (name, value) = field.split_once('=').ok_or_else(|| text.invalid("NAME=VALUE;NAME=VALUE"))?;
            let setting = Setting::new(name.trim(), value);
            match name.trim().to_lowercase().as_str() {
                "accountname" => account.name = setting,
                "accountkey" => account.key = setting,
                "sharedaccesssignature" => account.sas = setting,
                "blobendpoint" => account.endpoint = setting,
                "endpointsuffix" => account.suffix = setting,
                "usedevelopmentstorage" => {
                    account.is_emulator = setting.map_or(Ok(false), Setting::boolean)?
                }
                _ => {}
            }
        }
        Ok(account)
    }

    fn required_name(&self) -> Result<Setting<'a>, &'static str> {
        self.name.ok_or(
            "no storage account for Azure; set AZURE_STORAGE_ACCOUNT, or AZURE_STORAGE_CONNECTION_STRING with an \
             AccountName",
        )
    }

    fn endpoint(&self, environment: &Environment) -> Result<String, String> {
        if let Some(endpoint) = self.endpoint {
            return endpoint.endpoint();
        }
        let name = self.required_name()?;
        if self.is_emulator {
            let url = environment
                .get("AZURITE_BLOB_STORAGE_URL")
                .map_or(Ok(EMULATOR_URL.into()), Setting::endpoint)?;
            return Ok(format!("{url}/{}", name.identifier()?));
        }
        let suffix = self.suffix.map_or(Ok("core.windows.net"), Setting::identifier)?;
        name.derived_endpoint(&format!("https://{}.blob.{suffix}", name.identifier()?))
    }

    fn credentials(&self, environment: &Environment) -> Result<Builder, String> {
        if let Some(key) = self.key {
            self.required_name()?;
            let is_valid = AzureAccessKey::try_new(key.value).is_ok();
            return Ok(Builder::new().with_access_key(key.require(is_valid, "the account key in base64")?));
        }
        let Some(sas) = self.sas else { return identity(environment) };
        // The portal shows the token both alone and as the query of a URL.
        let query = sas.token()?.split_once('?').map_or(sas.value, |(_, query)| query);
        let pairs = split_sas(query).ok().filter(|pairs| pairs.iter().any(|(name, _)| name == "sig"));
        Ok(Builder::new()
            .with_sas_authorization(pairs.ok_or_else(|| sas.invalid("a SAS token like sv=...&sig=..."))?))
    }
}

/// Selects an identity of Microsoft Entra ID.
fn identity(environment: &Environment) -> Result<Builder, String> {
    let get = |name| environment.first(&[&format!("AZURE_STORAGE_{name}"), &format!("AZURE_{name}")]);
    let mut builder = Builder::new();
    if let Some(id) = get("CLIENT_ID") {
        builder = builder.with_client_id(id.token()?);
    }

    builder = match (get("CLIENT_SECRET"), get("FEDERATED_TOKEN_FILE")) {
        (Some(secret), _) => builder.with_client_secret(secret.value),
        (None, Some(file)) => builder.with_federated_token_file(file.value),
        (None, None) => return managed_identity(builder, environment),
    };

    if let Some(host) = get("AUTHORITY_HOST") {
        builder = builder.with_authority_host(host.endpoint()?);
    }
    let incomplete = "incomplete credentials for Azure; set AZURE_CLIENT_ID and AZURE_TENANT_ID";
    Ok(builder.with_tenant_id(get("CLIENT_ID").and(get("TENANT_ID")).ok_or(incomplete)?.identifier()?))
}

fn managed_identity(builder: Builder, environment: &Environment) -> Result<Builder, String> {
    let hint =
        "set AZURE_STORAGE_KEY, AZURE_STORAGE_SAS_TOKEN, AZURE_CLIENT_SECRET or AZURE_FEDERATED_TOKEN_FILE";
    let cli = environment.get("AZURE_USE_AZURE_CLI").filter(|cli| cli.boolean() != Ok(false));
    if let Some(unsupported) = environment.first(&["AZURE_CLIENT_CERTIFICATE_PATH", "AZURE_USERNAME"]).or(cli)
    {
        return Err(format!("{} is not supported; {hint}", unsupported.name));
    }

    if !environment.allows_metadata {
        return Err(format!("no credentials for Azure; {hint}, or {METADATA_HINT}"));
    }

    environment.raw("IDENTITY_HEADER").map(Setting::token).transpose()?;
    let Some(endpoint) = environment.get("IDENTITY_ENDPOINT") else { return Ok(builder) };
    Ok(builder.with_msi_endpoint(endpoint.endpoint()?))
}
