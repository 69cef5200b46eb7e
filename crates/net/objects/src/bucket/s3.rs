//! The settings of S3, from the variables and files of AWS's tools.
//!
//! `s3://BUCKET/PREFIX` needs `s3:PutObject`, `s3:GetObject`, `s3:ListBucket` and, for retention, `s3:DeleteObject`.
//! SSE-KMS also needs `kms:GenerateDataKey` and `kms:Decrypt`. Names in lower case are settings of the profile.
//!
//! The sources of each setting, in order:
//!
//! - **profile:** `AWS_PROFILE` or `default`, in `AWS_SHARED_CREDENTIALS_FILE` and `AWS_CONFIG_FILE`, by default in
//!   `~/.aws`.
//! - **endpoint:** `AWS_ENDPOINT_URL_S3`, `AWS_ENDPOINT_URL`, `AWS_ENDPOINT`, `endpoint_url` below `s3` in the
//!   profile's `services` section or the profile, `endpoint_url`, Amazon S3.
//! - **region:** `AWS_REGION`, `AWS_DEFAULT_REGION`, `region`, `us-east-1`.
//! - **credentials:** `AWS_ACCESS_KEY_ID`, `AWS_SECRET_ACCESS_KEY` and `AWS_SESSION_TOKEN`; those of the profile; a web
//!   identity; the metadata service.
//! - **web identity:** `AWS_WEB_IDENTITY_TOKEN_FILE` and `AWS_ROLE_ARN`; `web_identity_token_file` and `role_arn`.
//! - **STS, which gets the token of a web identity:** `AWS_ENDPOINT_URL_STS`, `AWS_ENDPOINT_URL`, `AWS_ENDPOINT`,
//!   `endpoint_url` below `sts`, `endpoint_url`; Amazon's only if the bucket is at Amazon.
//! - **bucket in the host name:** `AWS_VIRTUAL_HOSTED_STYLE_REQUEST=true`, `addressing_style = virtual` below `s3`. The
//!   bucket stays in the path by default, for an IP address, and with HTTPS if its name has a dot.
//! - **encryption by the server:** `AWS_SERVER_SIDE_ENCRYPTION` (`AES256`, `aws:kms` or `aws:kms:dsse`),
//!   `AWS_SSE_KMS_KEY_ID` (implies `aws:kms`) and `AWS_SSE_BUCKET_KEY_ENABLED`; the default of the bucket.
//! - **trusted CAs:** `AWS_CA_BUNDLE`, `ca_bundle`, those of the system.
//!
//! Profiles that need `credential_process`, SSO, or `role_arn` without a web identity are refused. For `etcdutl`, run
//! `eval "$(aws configure export-credentials --format env)"` first. Google through `s3://` and S3 directory buckets
//! cannot work.

use object_store::RetryConfig;
use object_store::aws::{AmazonS3Builder as Builder, AmazonS3ConfigKey as Key, Checksum};
use url::Url;

use super::environment::{Environment, METADATA_HINT, Setting, VALUE_BYTES_MAX};
use super::profile::Profile;
use super::transport::Connector;
use super::{BoxError, Client};

struct Sources<'a> {
    environment: &'a Environment,
    profile: Profile,
}

pub fn client(
    bucket: &str,
    environment: &Environment,
    retry: RetryConfig,
    checksum: Option<Checksum>,
) -> Result<Client, BoxError> {
    let sources = Sources { environment, profile: Profile::read(environment)? };
    // The missing profile may have named another server than Amazon's, or another identity.
    if sources.profile.is_missing && environment.get("AWS_ACCESS_KEY_ID").and(sources.s3_endpoint()).is_none()
    {
        let hint = "correct AWS_PROFILE, AWS_CONFIG_FILE or AWS_SHARED_CREDENTIALS_FILE";
        return Err(format!("the AWS profile {} does not exist; {hint}", sources.profile.name).into());
    }

    let (endpoint, is_virtual) = sources.bucket_endpoint(bucket)?;
    let ca_file = sources.get("AWS_CA_BUNDLE", "ca_bundle").map_or("", |file| file.value);
    let mut builder = sources
        .credentials()?
        .with_bucket_name(bucket)
        .with_region(sources.region().identifier()?)
        .with_endpoint(endpoint)
        .with_virtual_hosted_style_request(is_virtual)
        // Not all servers implement DeleteObjects.
        .with_disable_bulk_delete(true)
        .with_retry(retry)
        .with_http_connector(Connector::new(environment, ca_file));

    if let Some(checksum) = checksum {
        builder = builder.with_checksum_algorithm(checksum);
    }
    Ok(Client { store: Box::new(with_encryption(builder, environment)?.build()?), deleter: None })
}

impl Sources<'_> {
    fn get(&self, variable: &str, key: &str) -> Option<Setting<'_>> {
        self.environment.get(variable).or(self.profile.get(key))
    }

    fn region(&self) -> Setting<'_> {
        let region = self.environment.get("AWS_REGION").or(self.get("AWS_DEFAULT_REGION", "region"));
        region.unwrap_or(Setting { name: "AWS_REGION", value: "us-east-1" })
    }

    fn amazon_endpoint(&self, service: &str) -> Result<String, String> {
        let region = self.region().identifier()?;
        let country = if region.starts_with("cn-") { ".cn" } else { "" };
        self.region().derived_endpoint(&format!("https://{service}.{region}.amazonaws.com{country}"))
    }

    fn s3_endpoint(&self) -> Option<Setting<'_>> {
        let keys = ["s3.endpoint_url", "s3api.endpoint_url", "endpoint_url"];
        let variable = self.environment.first(&["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AWS_ENDPOINT"]);
        variable.or(keys.iter().find_map(|key| self.profile.get(key)))
    }

    /// Returns the endpoint, and whether its host includes the bucket.
    fn bucket_endpoint(&self, bucket: &str) -> Result<(String, bool), BoxError> {
        let endpoint = self.s3_endpoint().map_or_else(|| self.amazon_endpoint("s3"), Setting::endpoint)?;
        let variable = self.environment.get("AWS_VIRTUAL_HOSTED_STYLE_REQUEST");
        let is_virtual = match (variable, self.profile.get("s3.addressing_style")) {
            (Some(variable), _) => variable.boolean()?,
            (None, Some(style)) => match style.value.to_lowercase().as_str() {
                "virtual" => true,
                "path" | "auto" => false,
                _ => return Err(style.invalid("path, virtual or auto").into()),
            },
            (None, None) => false,
        };

        match Url::parse(&endpoint)?.domain().filter(|_| is_virtual) {
            None => Ok((endpoint, false)),
            // Other programs that read this variable expect the bucket in the endpoint.
            Some(host) if variable.is_some() && host.starts_with(&format!("{bucket}.")) => {
                Ok((endpoint, true))
            }
            // A wildcard certificate covers only one label.
            Some(_) if bucket.contains('.') && endpoint.starts_with("https:") => Ok((endpoint, false)),
            Some(_) => {
                let value = &endpoint.replacen("://", &format!("://{bucket}."), 1);
                Ok((Setting { name: "virtual host of the bucket", value }.endpoint()?, true))
            }
        }
    }

    /// Returns where the token of a web identity is sent.
    fn sts_endpoint(&self) -> Result<String, String> {
        // At Amazon, an endpoint of S3 does not serve STS.
        let is_elsewhere = |endpoint: &Setting<'_>| {
            let is_amazon = |host: &str| host.trim_end_matches(".cn").ends_with(".amazonaws.com");
            !Url::parse(endpoint.value).is_ok_and(|url| url.domain().is_some_and(is_amazon))
        };
        let endpoints = [
            self.environment.get("AWS_ENDPOINT_URL_STS"),
            self.environment.first(&["AWS_ENDPOINT_URL", "AWS_ENDPOINT"]).filter(is_elsewhere),
            self.profile.get("sts.endpoint_url"),
            self.profile.get("endpoint_url").filter(is_elsewhere),
        ];
        match (endpoints.into_iter().flatten().next(), self.s3_endpoint().filter(is_elsewhere)) {
            (Some(endpoint), _) => endpoint.endpoint(),
            (None, None) => self.amazon_endpoint("sts"),
            (None, Some(Setting { name, .. })) => Err(format!(
                "{name} is not at Amazon; set AWS_ENDPOINT_URL_STS to the server that accepts the web identity token"
            )),
        }
    }

    fn credentials(&self) -> Result<Builder, String> {
        let Sources { environment, profile } = self;
        let names = ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN"];
        let keys = match names.map(|name| environment.get(name)) {
            // The keys in a profile with a role are only meant to assume that role.
            [None, None, _] if profile.get("role_arn").is_none() => {
                names.map(|name| profile.get(&name.to_lowercase()))
            }
            given => given,
        };

        let token_file = self.get("AWS_WEB_IDENTITY_TOKEN_FILE", "web_identity_token_file");
        let web_identity = token_file.zip(self.get("AWS_ROLE_ARN", "role_arn"));
        let unsupported = ["role_arn", "credential_process", "sso_session", "sso_start_url", "login_session"];
        let unsupported = unsupported.into_iter().find(|key| profile.get(key).is_some());

        match (keys, web_identity, unsupported) {
            ([Some(id), Some(secret), token], ..) => {
                let builder =
                    Builder::new().with_access_key_id(id.token()?).with_secret_access_key(secret.value);
                with_optional(builder, Key::Token, token)
            }
            ([None, None, _], Some((file, role)), _) => self.web_identity(file, role),
            ([None, None, _], _, Some(key)) => Err(format!(
                "{key} in the AWS profile {} is not supported; use access keys, for example from 'aws configure \
                 export-credentials', or a role with web_identity_token_file",
                profile.name
            )),
            ([None, None, _], ..) if environment.allows_metadata => metadata_service(environment),
            _ => Err(format!(
                "no credentials for S3; set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or \
                 AWS_SHARED_CREDENTIALS_FILE and AWS_PROFILE, or {METADATA_HINT}"
            )),
        }
    }

    fn web_identity(&self, file: Setting<'_>, role: Setting<'_>) -> Result<Builder, String> {
        // The file may appear after the start.
        let is_token = file.read_file().unwrap_or_default().len() <= VALUE_BYTES_MAX;
        let builder = Builder::new()
            .with_config(Key::WebIdentityTokenFile, file.require(is_token, "a file with only the token")?)
            .with_config(Key::RoleArn, role.token()?)
            .with_config(Key::StsEndpoint, self.sts_endpoint()?);
        with_optional(builder, Key::RoleSessionName, self.get("AWS_ROLE_SESSION_NAME", "role_session_name"))
    }
}

/// Selects the service of an ECS task, an EKS pod or an EC2 instance.
fn metadata_service(environment: &Environment) -> Result<Builder, String> {
    if let Some(path) = environment.get("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI") {
        let is_path = path.token()?.starts_with('/') && path.value.parse::<http::Uri>().is_ok();
        return Ok(Builder::new()
            .with_config(Key::ContainerCredentialsRelativeUri, path.require(is_path, "a path")?));
    }
    let names = ["AWS_CONTAINER_CREDENTIALS_FULL_URI", "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE"];
    let [Some(url), Some(file)] = names.map(|name| environment.get(name)) else { return Ok(Builder::new()) };
    let is_url = url.value.parse::<http::Uri>().is_ok_and(|url| url.scheme().is_some());
    let is_token = http::HeaderValue::try_from(std::fs::read(file.value).unwrap_or_default()).is_ok();
    Ok(Builder::new()
        .with_config(Key::ContainerCredentialsFullUri, url.require(is_url, "a URL")?)
        .with_config(
            Key::ContainerAuthorizationTokenFile,
            file.require(is_token, "a file without line breaks")?,
        ))
}

fn with_encryption(mut builder: Builder, environment: &Environment) -> Result<Builder, BoxError> {
    let key = environment.get("AWS_SSE_KMS_KEY_ID");
    if let Some(key) = key {
        builder = builder.with_sse_kms_encryption(key.token()?);
    }
    if let Some(kind) = environment.get("AWS_SERVER_SIDE_ENCRYPTION") {
        let is_valid = matches!((kind.value, key), ("aws:kms" | "aws:kms:dsse", _) | ("AES256", None));
        let kind = kind.require(is_valid, "aws:kms, aws:kms:dsse, or AES256 without AWS_SSE_KMS_KEY_ID")?;
        builder = builder.with_config("aws_server_side_encryption".parse()?, kind);
    }
    if let Some(is_enabled) = environment.get("AWS_SSE_BUCKET_KEY_ENABLED") {
        builder = builder.with_bucket_key(is_enabled.boolean()?);
    }
    Ok(builder)
}

fn with_optional(builder: Builder, key: Key, setting: Option<Setting<'_>>) -> Result<Builder, String> {
    let Some(setting) = setting else { return Ok(builder) };
    Ok(builder.with_config(key, setting.token()?))
}
