//! How the commands of this package reach a cluster.

use std::error::Error as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use tonic::transport::{Certificate, Channel, ClientTlsConfig, Endpoint, Identity};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const ALIVE_EVERY: Duration = Duration::from_secs(5);

/// Files that a command was given for TLS, all PEM.
#[derive(Clone, Copy, Debug)]
pub struct TlsFiles<'a> {
    cacert: Option<&'a Path>,
    cert: Option<&'a Path>,
    key: Option<&'a Path>,
}

impl<'a> TlsFiles<'a> {
    /// The values of `--cacert`, `--cert` and `--key`. An empty one, as a variable may have, is not set.
    pub fn new([cacert, cert, key]: [&'a Option<PathBuf>; 3]) -> TlsFiles<'a> {
        let set = |path: &'a Option<PathBuf>| path.as_deref().filter(|path| !path.as_os_str().is_empty());
        TlsFiles { cacert: set(cacert), cert: set(cert), key: set(key) }
    }
}

/// A connection to whichever of these members answers, and goes on answering.
///
/// # Errors
/// An endpoint or a file is not what it should be, or none of the endpoints answers.
pub async fn connect(endpoints: &[String], files: TlsFiles<'_>) -> Result<Channel> {
    let endpoints: Vec<Endpoint> = endpoints
        .iter()
        .map(|url| endpoint(url, files).with_context(|| format!("endpoint {url}")))
        .collect::<Result<_>>()?;
    let mut failed = String::new();
    for endpoint in &endpoints {
        match endpoint.connect().await {
            Ok(channel) if endpoints.len() == 1 => return Ok(channel),
            Ok(_) => return Ok(Channel::balance_list(endpoints.into_iter())),
            Err(error) => {
                let cause = std::iter::successors(error.source(), |&error| error.source()).last();
                let cause = cause.map_or_else(|| error.to_string(), ToString::to_string);
                failed = format!("{failed}endpoint {}: {cause}; ", endpoint.uri());
            }
        }
    }
    bail!("{}", failed.trim_end_matches("; "))
}

/// Without a scheme, as etcdctl takes it, it is what the files are for.
fn endpoint(url: &str, files: TlsFiles<'_>) -> Result<Endpoint> {
    let url = match url.split_once("://") {
        Some(("http" | "https", _)) => url.to_owned(),
        Some((scheme, _)) => bail!("{scheme} is no way to reach a member; begin with http:// or https://"),
        None if files.cacert.is_some() => format!("https://{url}"),
        None => format!("http://{url}"),
    };
    let is_secure = url.starts_with("https://");
    let endpoint = Endpoint::from_shared(url)?
        .connect_timeout(CONNECT_TIMEOUT)
        // Who loses power says nothing.
        .http2_keep_alive_interval(ALIVE_EVERY)
        .keep_alive_timeout(ALIVE_EVERY);
    ensure!(endpoint.uri().port().is_some(), "it has no port; members listen on 2379 unless they are told otherwise");
    if !is_secure {
        return Ok(endpoint);
    }
    endpoint.tls_config(credentials(files)?).context(
        "--cacert, --cert, --key: a key must belong to its certificate, and that be of X.509 version 3 (openssl x509 -req -extfile …)",
    )
}

fn credentials(files: TlsFiles<'_>) -> Result<ClientTlsConfig> {
    let read = |flag: &str, path: &Path| {
        let pem = std::fs::read(path).map(|bytes| crate::tls::pem::normalize(&bytes));
        pem.with_context(|| format!("{flag} {}: it cannot be read", path.display()))
    };
    let authorities = files.cacert.context("give the authorities of the members' certificates by --cacert")?;
    let tls = ClientTlsConfig::new().ca_certificate(Certificate::from_pem(read("--cacert", authorities)?));
    Ok(match (files.cert, files.key) {
        (Some(cert), Some(key)) => tls.identity(Identity::from_pem(read("--cert", cert)?, read("--key", key)?)),
        _ => tls,
    })
}
