//! The flags that identify the source cluster. The ordinary connection flags identify the replica cluster.

use anyhow::Result;
use clap::Args;
use quorate_client::ClientConfig;

use crate::ConnectionArgs;
use crate::usage::UsageError;

const HEADING: &str = "Source cluster";

#[derive(Args, Clone, Default)]
pub struct ReplicaSourceArgs {
    /// Client URLs of the source, comma-separated
    #[arg(long, help_heading = HEADING, env = "QUORATE_SOURCE_ENDPOINTS", value_name = "URLS", value_delimiter = ',')]
    source_endpoints: Vec<String>,
    /// Directory with any of the files endpoints, ca.crt, tls.crt, tls.key, username and password for the source
    #[arg(long, help_heading = HEADING, env = "QUORATE_SOURCE_SECRET_DIR", value_name = "DIRECTORY")]
    source_secret_dir: Option<String>,
    /// CA certificates of the source in PEM format [default: the system's]
    #[arg(long, help_heading = HEADING, env = "QUORATE_SOURCE_CACERT", value_name = "FILE")]
    source_cacert: Option<String>,
    /// Client certificate for the source in PEM format
    #[arg(long, help_heading = HEADING, env = "QUORATE_SOURCE_CERT", value_name = "FILE")]
    source_cert: Option<String>,
    /// Private key of --source-cert
    #[arg(long, help_heading = HEADING, env = "QUORATE_SOURCE_KEY", value_name = "FILE")]
    source_key: Option<String>,
    /// Name to expect in the source's certificates [default: the endpoint's host]
    #[arg(long, help_heading = HEADING, env = "QUORATE_SOURCE_TLS_SERVER_NAME", value_name = "NAME")]
    source_tls_server_name: Option<String>,
    /// A user that has the root role on the source cluster
    #[arg(long, help_heading = HEADING, env = "QUORATE_SOURCE_USER", hide_env_values = true, value_name = "NAME[:PASSWORD]")]
    source_user: Option<String>,
    /// Password of --source-user
    #[arg(long, help_heading = HEADING, env = "QUORATE_SOURCE_PASSWORD", hide_env_values = true, value_name = "PASSWORD")]
    source_password: Option<String>,
    /// Connection settings that replace the flags. The kubectl plugin builds them from a Secret.
    #[arg(skip)]
    prepared: Option<Box<ConnectionArgs>>,
}

impl From<ConnectionArgs> for ReplicaSourceArgs {
    fn from(connection: ConnectionArgs) -> ReplicaSourceArgs {
        ReplicaSourceArgs { prepared: Some(Box::new(connection)), ..ReplicaSourceArgs::default() }
    }
}

impl ReplicaSourceArgs {
    pub fn is_given(&self) -> bool {
        self.prepared.is_some()
            || self.source_endpoints.iter().chain(&self.source_secret_dir).any(|text| !text.is_empty())
    }

    /// Validates the `--source-*` flags and reads the files that they name. Unlike the ordinary connection flags, these
    /// flags have no default endpoint.
    pub fn config(&self) -> Result<ClientConfig> {
        if !self.is_given() {
            return Err(UsageError::new("the source is missing: set --source-endpoints or --source-secret-dir").into());
        }
        let connection = self.prepared.as_deref().cloned().unwrap_or_else(|| ConnectionArgs {
            endpoints: self.source_endpoints.clone(),
            secret_dir: self.source_secret_dir.clone(),
            cacert: self.source_cacert.clone(),
            cert: self.source_cert.clone(),
            key: self.source_key.clone(),
            tls_server_name: self.source_tls_server_name.clone(),
            user: self.source_user.clone(),
            password: self.source_password.clone(),
            ..ConnectionArgs::default()
        });
        // Use only the endpoints given for the source. `ConnectionArgs::config` would fall back to QUORATE_ENDPOINTS,
        // which names the replica cluster.
        let endpoints = connection.endpoints.iter().filter(|url| !url.is_empty()).cloned().collect();
        let config = ClientConfig { endpoints, ..connection.config()? };
        config.urls().map_err(|error| UsageError::new(format!("source: {error}")))?;
        Ok(config)
    }
}

/// Returns the configuration of the replica cluster that follows `source`. If no credentials are given for the replica,
/// the source's user name and password are used, because a replica has the same users as its source.
pub(crate) fn replica_config(connection: &ConnectionArgs, source: Option<&ClientConfig>) -> Result<ClientConfig> {
    let mut config = connection.config()?;
    config.urls().map_err(UsageError::new)?;
    let has_credentials = config.username.is_some() || config.cert.is_some() || config.secret_dir.is_some();
    if let Some(source) =
        source.filter(|source| !has_credentials && source.username.is_some() && source.password.is_some())
    {
        (config.username, config.password) = (source.username.clone(), source.password.clone());
    }
    Ok(config)
}

impl std::fmt::Debug for ReplicaSourceArgs {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ReplicaSourceArgs").field("endpoints", &self.source_endpoints).finish_non_exhaustive()
    }
}
