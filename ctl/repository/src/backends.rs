//! Builds the client of each storage service.

use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey};
use object_store::azure::{AzureConfigKey, MicrosoftAzureBuilder};
use object_store::gcp::{GoogleCloudStorageBuilder, GoogleConfigKey};
use object_store::local::LocalFileSystem;
use object_store::{BackoffConfig, Certificate, ClientOptions, ObjectStore, RetryConfig};
use url::Url;

use crate::error::FailureReason::{BucketNotFound, InvalidConfiguration};
use crate::error::{Result, describe};
use crate::options::{RepositoryOptions, StorageLocation, given, invalid, is_plain_name, trim};

pub(crate) fn build(
    options: &RepositoryOptions,
    location: &StorageLocation<'_>,
    timeout: Duration,
) -> Result<Arc<dyn ObjectStore>> {
    // This fails only if a provider is installed already.
    let _ = rustls::crypto::ring::default_provider().install_default();
    // Retries end before the timeout, so that the error names the cause.
    let max_backoff = (timeout / 8).clamp(Duration::from_millis(200), Duration::from_secs(5));
    let backoff = BackoffConfig { max_backoff, ..BackoffConfig::default() };
    let retry = RetryConfig { backoff, max_retries: 20, retry_timeout: timeout / 2 };
    match location {
        StorageLocation::Directory(path) if path.is_dir() => {
            shared(LocalFileSystem::new_with_prefix(path).map(|store| store.with_fsync(true)))
        }
        StorageLocation::Directory(path) => {
            Err(BucketNotFound.error(format!("--repository {path:?} is not a directory: create or mount it")))
        }
        StorageLocation::S3(bucket) => shared(s3(options, bucket)?.with_retry(retry).build()),
        StorageLocation::Google(bucket) => shared(google(options, bucket)?.with_retry(retry).build()),
        StorageLocation::Azure(container) => shared(azure(options, container)?.with_retry(retry).build()),
    }
}

fn shared(built: object_store::Result<impl ObjectStore>) -> Result<Arc<dyn ObjectStore>> {
    Ok(Arc::new(built.map_err(|error| {
        let text = describe(&error);
        let remedy = if text.contains("CA certificates") {
            "set --storage-cacert, or install the system's CA bundle"
        } else {
            "check the credentials and the --storage flags"
        };
        InvalidConfiguration.error(format!("cannot configure the storage client: {text}; {remedy}"))
    })?))
}

fn s3(options: &RepositoryOptions, bucket: &str) -> Result<AmazonS3Builder> {
    use AmazonS3ConfigKey::{AccessKeyId, Endpoint, Region, S3Endpoint, SecretAccessKey, Token};
    let mut builder = variables("AWS_").fold(AmazonS3Builder::new(), |all, (key, value)| all.with_config(key, value));
    let value = |key| builder.get_config_value(&key);
    require_credentials(
        options,
        value(AccessKeyId).and(value(SecretAccessKey)).is_some(),
        "AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY",
    )?;
    if [AccessKeyId, Token].into_iter().filter_map(value).any(|text| text.contains(|c: char| !c.is_ascii_graphic())) {
        return Err(InvalidConfiguration
            .error("AWS_ACCESS_KEY_ID and AWS_SESSION_TOKEN must each be one word of ASCII characters"));
    }
    let region = given(&options.storage_region).map(str::to_owned).or(value(Region));
    let endpoint = endpoint(options, value(S3Endpoint).or(value(Endpoint)))?;
    if let Some(region) = region {
        if !is_plain_name(&region) {
            return Err(invalid("storage-region", &region, "use a name such as eu-west-1"));
        }
        builder = builder.with_region(region);
    }
    let is_virtual = match given(&options.storage_addressing) {
        // A wildcard certificate does not match a bucket name with dots.
        None => endpoint.is_none() && !bucket.contains('.'),
        Some("path") => false,
        Some("virtual") => true,
        Some(other) => return Err(invalid("storage-addressing", other, "use path or virtual")),
    };
    if let Some(endpoint) = &endpoint {
        let url = if is_virtual { endpoint.replacen("://", &format!("://{bucket}."), 1) } else { endpoint.clone() };
        Url::parse(&url).map_err(|_| invalid("storage-addressing", "virtual", "use path with an IP address"))?;
        builder = builder.with_config(S3Endpoint, url);
    }
    // Bulk deletion needs checksum headers on which compatible services disagree.
    let builder = builder.with_bucket_name(bucket).with_disable_bulk_delete(true);
    Ok(builder.with_virtual_hosted_style_request(is_virtual).with_client_options(client(options, endpoint.as_deref())?))
}

fn google(options: &RepositoryOptions, bucket: &str) -> Result<GoogleCloudStorageBuilder> {
    use GoogleConfigKey::{ApplicationCredentials, BaseUrl, ServiceAccount, ServiceAccountKey};
    let mut builder =
        variables("GOOGLE_").fold(GoogleCloudStorageBuilder::new(), |all, (key, value)| all.with_config(key, value));
    let is_static = [ServiceAccount, ServiceAccountKey, ApplicationCredentials]
        .iter()
        .any(|key| builder.get_config_value(key).is_some());
    require_credentials(options, is_static, "GOOGLE_SERVICE_ACCOUNT_KEY or GOOGLE_APPLICATION_CREDENTIALS")?;
    let endpoint = endpoint(options, builder.get_config_value(&BaseUrl))?;
    if let Some(endpoint) = &endpoint {
        builder = builder.with_base_url(endpoint);
    }
    Ok(builder.with_bucket_name(bucket).with_client_options(client(options, endpoint.as_deref())?))
}

fn azure(options: &RepositoryOptions, container: &str) -> Result<MicrosoftAzureBuilder> {
    use AzureConfigKey::{AccessKey, AccountName, ClientSecret, Endpoint, SasKey};
    let mut builder =
        variables("AZURE_").fold(MicrosoftAzureBuilder::new(), |all, (key, value)| all.with_config(key, value));
    if !builder.get_config_value(&AccountName).is_some_and(|name| is_plain_name(&name)) {
        return Err(InvalidConfiguration.error("set AZURE_STORAGE_ACCOUNT_NAME to the name of the storage account"));
    }
    let kinds = [(AccessKey, "access_key"), (SasKey, "sas_token"), (ClientSecret, "client_secret")];
    let kind = kinds.into_iter().find(|(key, _)| builder.get_config_value(key).is_some());
    require_credentials(options, kind.is_some(), "AZURE_STORAGE_ACCOUNT_KEY or AZURE_STORAGE_SAS_KEY")?;
    if let Some((_, kind)) = kind {
        builder = builder.with_credential_type(kind);
    }
    let endpoint = endpoint(options, builder.get_config_value(&Endpoint))?;
    if let Some(endpoint) = &endpoint {
        builder = builder.with_endpoint(endpoint.clone());
    }
    Ok(builder.with_container_name(container).with_client_options(client(options, endpoint.as_deref())?))
}

/// The provider's environment variables, trimmed. Empty ones count as unset.
fn variables<K: FromStr>(prefix: &str) -> impl Iterator<Item = (K, String)> {
    std::env::vars_os().filter_map(move |(name, value)| {
        let key = name.to_str().filter(|name| name.starts_with(prefix))?.to_ascii_lowercase().parse().ok()?;
        let value = trim(value.to_str()?);
        (!value.is_empty()).then(|| (key, value.to_owned()))
    })
}

/// Without this check, a misspelled Secret key would silently select the identity of the machine.
fn require_credentials(options: &RepositoryOptions, is_static: bool, names: &str) -> Result<()> {
    if is_static || options.workload_identity {
        return Ok(());
    }
    Err(InvalidConfiguration
        .error(format!("there are no storage credentials: set {names}, or use --workload-identity")))
}

fn endpoint(options: &RepositoryOptions, from_provider: Option<String>) -> Result<Option<String>> {
    let Some(text) = given(&options.storage_endpoint).or(from_provider.as_deref()) else { return Ok(None) };
    let url = if text.contains("://") { Url::parse(text) } else { Url::parse(&format!("https://{text}")) };
    let is_usable = |url: &Url| {
        matches!(url.scheme(), "http" | "https")
            && url.domain().is_none_or(is_plain_name)
            && url.query().or(url.fragment()).is_none()
            && url.username().is_empty()
    };
    match url {
        Ok(url) if is_usable(&url) => Ok(Some(url.as_str().trim_end_matches('/').to_owned())),
        _ => Err(invalid("storage-endpoint", text, "use https://HOST[:PORT] or http://HOST[:PORT]")),
    }
}

fn client(options: &RepositoryOptions, endpoint: Option<&str>) -> Result<ClientOptions> {
    let is_plain = endpoint.is_some_and(|url| url.starts_with("http://"));
    let client = ClientOptions::new().with_timeout_disabled().with_allow_http(is_plain);
    let client = client.with_no_system_certificates(is_plain && !options.workload_identity);
    let Some(path) = given(&options.storage_cacert) else { return Ok(client) };
    let pem = std::fs::read(path).map_err(|error| invalid("storage-cacert", path, error))?;
    let pem = String::from_utf8_lossy(&pem).split(['\n', '\r']).map(trim).collect::<Vec<_>>().join("\n");
    let certificates = Certificate::from_pem_bundle(pem.as_bytes()).unwrap_or_default();
    if certificates.is_empty() {
        return Err(invalid("storage-cacert", path, "the file must contain certificates in PEM format"));
    }
    Ok(certificates.into_iter().fold(client, ClientOptions::with_root_certificate))
}
