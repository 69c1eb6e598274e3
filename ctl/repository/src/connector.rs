//! The HTTP clients for storage services and their identity providers, with Quorate's TLS trust policy.

use std::sync::Arc;
use std::time::Duration;

use object_store::client::{HttpClient, HttpConnector};
use object_store::{ClientConfigKey, ClientOptions};
use quorate_trust::{ServerCheck, ServerVerifier, TrustStore, parse_certificates};

use crate::error::FailureReason::InvalidConfiguration;
use crate::error::Result;
use crate::options::{RepositoryOptions, given, invalid};
use crate::store::CheckedResponses;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Clone, Debug)]
pub(crate) struct StorageConnector {
    tls: rustls::ClientConfig,
    pub options: ClientOptions,
}

impl StorageConnector {
    pub fn new(options: &RepositoryOptions, endpoint: Option<&str>) -> Result<StorageConnector> {
        let is_plain = endpoint.is_some_and(|url| url.starts_with("http://"));
        let mut trusted = TrustStore::default();
        if let Some(path) = given(&options.storage_cacert) {
            let pem = std::fs::read(path).map_err(|error| invalid("storage-cacert", path, error))?;
            let malformed = || invalid("storage-cacert", path, "the file must contain certificates in PEM format");
            trusted = trusted.with_bundle(parse_certificates(&pem).ok_or_else(malformed)?);
        }
        // Workload identity needs the system's CAs even for storage on plain HTTP, because the identity provider uses
        // TLS.
        if !is_plain || options.workload_identity {
            trusted = trusted.with_system_roots();
        }
        if trusted.is_empty() && !is_plain {
            return Err(InvalidConfiguration
                .error("no CA certificates were found: set --storage-cacert, or install the system's CA bundle"));
        }
        let tls = rustls::ClientConfig::builder_with_provider(quorate_trust::provider().into())
            .with_safe_default_protocol_versions()
            .map_err(|error| InvalidConfiguration.error(error.to_string()))?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(ServerVerifier::new(trusted, ServerCheck::Full)))
            .with_no_client_auth();
        Ok(StorageConnector { tls, options: ClientOptions::new().with_allow_http(is_plain) })
    }
}

impl HttpConnector for StorageConnector {
    /// Builds an HTTP client. It applies only the two options that `object_store` changes for cloud metadata services:
    /// the connect timeout and whether plain HTTP is allowed. The repository enforces request timeouts itself.
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let value = |key| options.get_config_value(&key).unwrap_or_default();
        let connect_timeout = quorate_units::duration::parse(&value(ClientConfigKey::ConnectTimeout));
        let client = reqwest::Client::builder()
            .tls_backend_preconfigured(self.tls.clone())
            .https_only(value(ClientConfigKey::AllowHttp) != "true")
            .connect_timeout(connect_timeout.unwrap_or(CONNECT_TIMEOUT))
            .user_agent(concat!("quorate/", env!("CARGO_PKG_VERSION")))
            .http1_only()
            .build();
        client
            .map(|client| HttpClient::new(CheckedResponses(HttpClient::new(client))))
            .map_err(|error| object_store::Error::Generic { store: "HTTP", source: error.into() })
    }
}
