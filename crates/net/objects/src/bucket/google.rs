//! The settings of Google Cloud Storage, from the variables and files of Google's tools and of `object_store`.
//!
//! `gs://BUCKET/PREFIX` needs `storage.objects.create`, `.get`, `.list` and, for retention, `.delete`.
//!
//! The sources of each setting, in order:
//!
//! - **credentials:** a token in `GOOGLE_BEARER_TOKEN` or `GOOGLE_OAUTH_ACCESS_TOKEN`; a JSON key in
//!   `GOOGLE_SERVICE_ACCOUNT_KEY`; a file in `GOOGLE_SERVICE_ACCOUNT`, `GOOGLE_SERVICE_ACCOUNT_PATH` or
//!   `GOOGLE_APPLICATION_CREDENTIALS`; the file of `gcloud auth application-default login` in `CLOUDSDK_CONFIG` or
//!   `~/.config/gcloud`; the metadata service, also for workload identity in GKE.
//! - **endpoint:** `STORAGE_EMULATOR_HOST`, which gets no credentials; `GOOGLE_BASE_URL`; Google.
//!
//! Files must be of type `service_account` or `authorized_user`. Federation (`external_account`) and impersonation are
//! refused.

use object_store::gcp::GoogleCloudStorageBuilder as Builder;
use object_store::{ClientOptions, RetryConfig};
use serde_json::Value;

use super::environment::{Environment, METADATA_HINT, Setting, with_scheme};
use super::transport::Connector;
use super::{BoxError, Client};

pub fn client(bucket: &str, environment: &Environment, retry: RetryConfig) -> Result<Client, BoxError> {
    let builder = match (environment.get("STORAGE_EMULATOR_HOST"), environment.get("GOOGLE_BASE_URL")) {
        // As with Google's libraries, an emulator does not get real credentials.
        (Some(host), _) => Builder::new()
            .with_bearer_token("emulator")
            .with_base_url(&host.derived_endpoint(&with_scheme(host.value))?),
        (None, Some(url)) => credentials(environment)?.with_base_url(&url.endpoint()?),
        (None, None) => credentials(environment)?,
    };

    let builder = builder
        .with_bucket_name(bucket)
        // With the default options of this builder, the connector would take each server for a metadata service.
        .with_client_options(ClientOptions::new())
        // Not all emulators and proxies implement batches.
        .with_disable_bulk_delete(true)
        .with_retry(retry)
        .with_http_connector(Connector::new(environment, ""));

    // The error of the PEM parser can quote the private key.
    let invalid =
        "invalid credentials for Google Cloud Storage; use the JSON file unchanged, as Google issued it";
    Ok(Client { store: Box::new(builder.build().map_err(|_| invalid)?), deleter: None })
}

fn credentials(environment: &Environment) -> Result<Builder, String> {
    if let Some(token) = environment.first(&["GOOGLE_BEARER_TOKEN", "GOOGLE_OAUTH_ACCESS_TOKEN"]) {
        return Ok(Builder::new().with_bearer_token(token.token()?));
    }
    if let Some(key) = environment.get("GOOGLE_SERVICE_ACCOUNT_KEY") {
        return from_json(key.name, key.value, None);
    }

    let gcloud_file = gcloud_file(environment).unwrap_or_default();
    let names = ["GOOGLE_SERVICE_ACCOUNT", "GOOGLE_SERVICE_ACCOUNT_PATH", "GOOGLE_APPLICATION_CREDENTIALS"];
    if let Some(file) = environment.first(&names).or(Setting::new(&gcloud_file, &gcloud_file)) {
        return from_json(file.value, &file.read_file()?, Some(file.value));
    }

    if !environment.allows_metadata {
        return Err(format!(
            "no credentials for Google Cloud Storage; set GOOGLE_APPLICATION_CREDENTIALS, or {METADATA_HINT}"
        ));
    }
    let names = ["GCE_METADATA_HOST", "GCE_METADATA_ROOT", "GCE_METADATA_IP"];
    for host in names.iter().filter_map(|name| environment.raw(name)) {
        host.require(host.token()?.parse::<http::uri::Authority>().is_ok(), "HOST[:PORT]")?;
    }
    Ok(Builder::new())
}

/// Returns the file of `gcloud auth application-default login`, if it exists.
fn gcloud_file(environment: &Environment) -> Option<String> {
    let dir = match environment.get("CLOUDSDK_CONFIG") {
        Some(dir) => dir.value.into(),
        None => format!("{}/.config/gcloud", environment.get("HOME")?.value),
    };
    Some(format!("{dir}/application_default_credentials.json"))
        .filter(|path| std::path::Path::new(path).exists())
}

fn from_json(source: &str, text: &str, path: Option<&str>) -> Result<Builder, String> {
    let hint = "use the JSON key of a service account";
    // Unlike the errors of typed parsing, those of `Value` do not quote the input.
    let json: Value = serde_json::from_str(text).map_err(|error| format!("{source}: {error}; {hint}"))?;
    match (json["type"].as_str(), path) {
        (Some("authorized_user"), Some(path)) => Ok(Builder::new().with_application_credentials(path)),
        (Some("service_account") | None, _) if json["private_key"].is_string() => {
            let builder = Builder::new().with_service_account_key(text);
            let Some(value) = json["gcs_base_url"].as_str() else { return Ok(builder) };
            Ok(builder.with_base_url(&Setting { name: "gcs_base_url", value }.endpoint()?))
        }
        (Some("service_account") | None, _) => Err(format!("{source}: private_key is missing; {hint}")),
        (Some(kind), _) => Err(format!("{source}: credentials of type {kind} are not supported; {hint}")),
    }
}
