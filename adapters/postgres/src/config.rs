//! Parses and validates the adapter's configuration file.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::num::NonZeroU16;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use quorate_client::ClientConfig;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer};
use tokio_postgres::config::SslNegotiation;

use crate::url::{DatabaseUrl, TlsMode};

/// The upper limit for configured timeouts. It is less than the ten seconds that a coordinator waits for a vote.
const TIMEOUT_MAX: Duration = Duration::from_secs(8);
/// The value of `sslrootcert` that selects the CAs of the operating system.
const SYSTEM_ROOTS: &str = "system";

#[derive(Deserialize, Debug)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct AdapterConfig {
    pub listen: SocketAddr,
    pub tls: Option<ListenerTls>,
    #[serde(default)]
    pub insecure: bool,
    pub database: DatabaseConfig,
    #[serde(default)]
    pub clusters: Vec<ClusterAccess>,
    pub statements: BTreeMap<String, NamedStatement>,
}

#[derive(Deserialize, Debug)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct ListenerTls {
    pub cert: PathBuf,
    pub key: PathBuf,
    pub ca: PathBuf,
    pub allowed_names: Vec<String>,
}

#[derive(Deserialize, Debug)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct DatabaseConfig {
    #[serde(deserialize_with = "connection_string")]
    pub url: DatabaseUrl,
    pub password_file: Option<PathBuf>,
    pub tls: Option<DatabaseTls>,
    pub connections: Option<NonZeroU16>,
    #[serde(default)]
    pub isolation: IsolationLevel,
    #[serde(default = "seconds::<1>", deserialize_with = "duration")]
    pub lock_timeout: Duration,
    #[serde(default = "seconds::<5>", deserialize_with = "duration")]
    pub statement_timeout: Duration,
}

#[derive(Deserialize, Debug)]
#[serde(deny_unknown_fields)]
pub struct DatabaseTls {
    pub ca: Option<PathBuf>,
    pub cert: Option<PathBuf>,
    pub key: Option<PathBuf>,
}

#[derive(PartialEq, Eq)]
pub enum TrustedRoots<'a> {
    File(&'a Path),
    System,
}

#[derive(Deserialize, Clone, Copy, Default, Debug)]
pub enum IsolationLevel {
    #[default]
    ReadCommitted,
    RepeatableRead,
    Serializable,
}

impl IsolationLevel {
    pub fn sql(self) -> &'static str {
        match self {
            IsolationLevel::ReadCommitted => "READ COMMITTED",
            IsolationLevel::RepeatableRead => "REPEATABLE READ",
            IsolationLevel::Serializable => "SERIALIZABLE",
        }
    }
}

/// The connection settings of one cluster. The adapter's recovery task asks this cluster for the outcomes of prepared
/// transactions.
#[derive(Deserialize, Debug)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct ClusterAccess {
    #[serde(default)]
    pub endpoints: Vec<String>,
    pub secret_dir: Option<PathBuf>,
}

impl ClusterAccess {
    pub fn client_config(&self) -> ClientConfig {
        ClientConfig {
            endpoints: self.endpoints.clone(),
            secret_dir: self.secret_dir.clone(),
            ..ClientConfig::default()
        }
    }
}

#[derive(Deserialize, Debug)]
#[serde(deny_unknown_fields)]
pub struct NamedStatement {
    pub sql: String,
    /// The number of rows that the statement must affect or return.
    pub rows: Option<u64>,
    /// If set, the caller must have one of these roles in the coordinating cluster to run the statement.
    pub roles: Option<Vec<String>>,
}

fn seconds<const N: u64>() -> Duration {
    Duration::from_secs(N)
}

fn duration<'de, D: Deserializer<'de>>(input: D) -> Result<Duration, D::Error> {
    quorate_units::duration::parse(&String::deserialize(input)?).map_err(D::Error::custom)
}

fn connection_string<'de, D: Deserializer<'de>>(input: D) -> Result<DatabaseUrl, D::Error> {
    // The message omits the value, which may contain a password.
    let parsed = String::deserialize(input)?.trim().parse::<DatabaseUrl>();
    parsed.map_err(|error| D::Error::custom(format!("url: {error:#}: write postgres://USER@HOST/DATABASE")))
}

impl AdapterConfig {
    pub fn load(path: &Path) -> Result<AdapterConfig> {
        let mut config = AdapterConfig::parse(&crate::text::read(path)?).with_context(|| path.display().to_string())?;
        config.resolve_paths(path.parent().unwrap_or(path));
        Ok(config)
    }

    fn parse(text: &str) -> Result<AdapterConfig> {
        let config: AdapterConfig = quorate_yaml::from_str(text)?;
        config.validate()?;
        config.database.validate()?;
        Ok(config)
    }

    fn validate(&self) -> Result<()> {
        ensure!(
            self.tls.is_some() || self.insecure || self.listen.ip().is_loopback(),
            "listen: any client that reaches {} could run statements: set tls, a loopback address, or insecure: true",
            self.listen
        );
        ensure!(
            self.tls.as_ref().is_none_or(|tls| !tls.allowed_names.is_empty()),
            "tls.allowedNames is empty: list the names in the coordinators' certificates"
        );
        ensure!(!self.statements.is_empty(), "statements is empty: define at least one");
        for name in self.statements.keys() {
            ensure!(
                !name.is_empty() && name.chars().all(|c| c.is_alphanumeric() || "_-./".contains(c)),
                "statements: invalid name {name:?}: use letters, digits and the characters _-./"
            );
        }
        for (index, cluster) in self.clusters.iter().enumerate() {
            ensure!(
                !cluster.endpoints.is_empty() || cluster.secret_dir.is_some(),
                "clusters[{index}] is empty: set endpoints or secretDir"
            );
        }
        Ok(())
    }

    fn resolve_paths(&mut self, base: &Path) {
        let mut paths: Vec<&mut PathBuf> = self.database.password_file.iter_mut().collect();
        paths.extend(self.clusters.iter_mut().filter_map(|cluster| cluster.secret_dir.as_mut()));
        if let Some(tls) = &mut self.tls {
            paths.extend([&mut tls.ca, &mut tls.cert, &mut tls.key]);
        }
        if let Some(tls) = &mut self.database.tls {
            paths.extend(tls.ca.iter_mut().chain(&mut tls.cert).chain(&mut tls.key));
        }
        let url = &mut self.database.url;
        let ca = url.sslrootcert.iter_mut().filter(|path| path.as_os_str() != SYSTEM_ROOTS);
        paths.extend(ca.chain(&mut url.sslcert).chain(&mut url.sslkey));
        paths.into_iter().for_each(|path| *path = base.join(&path));
    }
}

impl DatabaseConfig {
    /// Returns the TLS mode for database connections. If `database.tls` is set, TLS is mandatory. Otherwise the
    /// defaults are the same as in libpq.
    pub fn tls_mode(&self) -> TlsMode {
        match (self.url.sslmode, &self.tls) {
            (None | Some(TlsMode::Allow | TlsMode::Prefer), Some(_)) => TlsMode::VerifyFull,
            (Some(mode), _) => mode,
            (None, None) if self.trusted_roots() == Some(TrustedRoots::System) => TlsMode::VerifyFull,
            (None, None) => TlsMode::Prefer,
        }
    }

    pub fn trusted_roots(&self) -> Option<TrustedRoots<'_>> {
        match &self.url.sslrootcert {
            Some(path) if path.as_os_str() == SYSTEM_ROOTS => Some(TrustedRoots::System),
            Some(path) => Some(TrustedRoots::File(path)),
            None => self.tls.as_ref()?.ca.as_deref().map(TrustedRoots::File),
        }
    }

    /// The paths of the client certificate and its key.
    pub fn client_certificate(&self) -> (Option<&Path>, Option<&Path>) {
        let tls = self.tls.as_ref();
        (
            self.url.sslcert.as_deref().or(tls.and_then(|tls| tls.cert.as_deref())),
            self.url.sslkey.as_deref().or(tls.and_then(|tls| tls.key.as_deref())),
        )
    }

    fn validate(&self) -> Result<()> {
        for (field, value) in [("lockTimeout", self.lock_timeout), ("statementTimeout", self.statement_timeout)] {
            ensure!(
                (Duration::from_millis(1)..=TIMEOUT_MAX).contains(&value),
                "database.{field} is {value:?}: set 1ms to {TIMEOUT_MAX:?}"
            );
        }
        let url = &self.url.parameters;
        ensure!(url.get_user().is_some(), "database.url has no user: write postgres://USER@HOST/DATABASE");
        let (names, addresses, ports) = (url.get_hosts().len(), url.get_hostaddrs().len(), url.get_ports().len());
        let hosts = names.max(addresses);
        ensure!(hosts > 0, "database.url has no host: write postgres://USER@HOST/DATABASE");
        ensure!(
            [names, addresses].iter().all(|count| [0, hosts].contains(count)) && [0, 1, hosts].contains(&ports),
            "database.url has {names} host, {addresses} hostaddr and {ports} port values: give one of each for every host"
        );
        self.validate_tls()
    }

    fn validate_tls(&self) -> Result<()> {
        let (url, mode, roots) = (&self.url, self.tls_mode(), self.trusted_roots());
        if let Some(tls) = &self.tls {
            ensure!(mode != TlsMode::Disable, "database.url has sslmode=disable: remove it or database.tls");
            for (parameter, in_url, field, in_file) in [
                ("sslrootcert", &url.sslrootcert, "ca", &tls.ca),
                ("sslcert", &url.sslcert, "cert", &tls.cert),
                ("sslkey", &url.sslkey, "key", &tls.key),
            ] {
                ensure!(
                    in_url.is_none() || in_file.is_none(),
                    "database.url has {parameter}: remove it or database.tls.{field}"
                );
            }
        }
        let (cert, key) = self.client_certificate();
        ensure!(
            cert.is_some() == key.is_some(),
            "database: set both tls.cert and tls.key (sslcert and sslkey), or neither"
        );
        ensure!(
            mode < TlsMode::VerifyCa || roots.is_some(),
            "database: the server's certificate cannot be verified without a CA: set database.tls.ca, or add \
             sslrootcert=system or sslmode=require to database.url"
        );
        ensure!(
            mode == TlsMode::VerifyFull || roots != Some(TrustedRoots::System),
            "database.url has sslrootcert=system, and public CAs issue certificates to anyone: set sslmode=verify-full"
        );
        ensure!(
            mode >= TlsMode::Require || url.parameters.get_ssl_negotiation() != SslNegotiation::Direct,
            "database.url has sslnegotiation=direct: set sslmode to require, verify-ca or verify-full"
        );
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const VALID: &str =
        "listen: 127.0.0.1:1\ndatabase:\n  url: postgres://u:hunter2@h/d\nstatements:\n  a: {sql: SELECT 1}\n";

    #[test]
    fn configuration_errors_name_the_field_and_omit_the_password() {
        AdapterConfig::parse(VALID).unwrap();
        for (from, to, expected) in [
            ("127.0.0.1", "0.0.0.0", "set tls, a loopback address"),
            ("h/d", "h/d?sslmode=verify-ca", "set database.tls.ca"),
            ("h/d", "h/d?sslmode=verify", "is not disable, allow"),
            ("h/d", "h/d?sslmode=require&sslrootcert=system", "set sslmode=verify-full"),
            ("h/d", "h/d?sslrootcert=a\n  tls: {ca: b}", "remove it or database.tls.ca"),
            ("h/d", "h/d?sslcert=a", "set both"),
            ("h/d", "h/d?sslnegotiation=direct", "set sslmode to require"),
            ("@h/d", "@/d", "has no host"),
            ("h/d", "h/d\n  lockTimeout: 0s", "database.lockTimeout is 0ns"),
            ("h/d", "h/d\n  connections: 0", "database.connections"),
            ("u:hunter2@", "", "has no user"),
            ("1}", "1, row: 1}", "unknown field `row`"),
            ("1}", "1}\n  a: {sql: SELECT 2}", "duplicate entry"),
            ("  a:", "  a#1:", "invalid name"),
        ] {
            let message = format!("{:#}", AdapterConfig::parse(&VALID.replace(from, to)).unwrap_err());
            assert!(message.contains(expected) && !message.contains("hunter2"), "{to}: {message}");
        }
    }

    #[test]
    fn the_tls_mode_follows_libpq_but_the_database_tls_setting_never_allows_plain_text() {
        for (suffix, mode) in [
            ("", TlsMode::Prefer),
            ("?sslmode=require", TlsMode::Require),
            ("?sslrootcert=system", TlsMode::VerifyFull),
            ("\n  tls: {ca: a}", TlsMode::VerifyFull),
            ("?sslmode=prefer\n  tls: {ca: a}", TlsMode::VerifyFull),
            ("?sslmode=verify-ca\n  tls: {ca: a}", TlsMode::VerifyCa),
        ] {
            let config = AdapterConfig::parse(&VALID.replace("h/d", &format!("h/d{suffix}"))).unwrap();
            assert_eq!(config.database.tls_mode(), mode, "{suffix}");
        }
    }

    #[test]
    fn the_example_config_from_the_manual_loads_in_windows_text_encodings() {
        let page = include_str!("../../../docs/develop/postgres.md");
        let example = page.split("```yaml\n").nth(1).unwrap().split("```").next().unwrap();
        let text = format!("\u{feff}{}", example.replace('\n', "\r\n"));
        let dir = tempfile::tempdir().unwrap();
        for bytes in [text.clone().into_bytes(), text.encode_utf16().flat_map(u16::to_le_bytes).collect()] {
            std::fs::write(dir.path().join("config.yaml"), bytes).unwrap();
            let config = AdapterConfig::load(&dir.path().join("config.yaml")).unwrap();
            assert_eq!(config.statements["charge"].rows, Some(1));
            assert_eq!(config.database.password_file, Some(dir.path().join("password")));
        }
    }
}
