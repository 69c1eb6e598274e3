//! The configuration file.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::num::NonZeroU16;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use quorate_client::ClientConfig;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer};
use tokio_postgres::config::SslMode;

/// Coordinators wait ten seconds for a vote.
const TIMEOUT_MAX: Duration = Duration::from_secs(8);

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
    pub url: tokio_postgres::Config,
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
    pub ca: PathBuf,
    pub cert: Option<PathBuf>,
    pub key: Option<PathBuf>,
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

/// A cluster that recovery asks for outcomes.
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
    /// The caller must have one of these roles in the coordinating cluster.
    pub roles: Option<Vec<String>>,
}

fn seconds<const N: u64>() -> Duration {
    Duration::from_secs(N)
}

fn duration<'de, D: Deserializer<'de>>(input: D) -> Result<Duration, D::Error> {
    quorate_duration::parse(&String::deserialize(input)?).map_err(D::Error::custom)
}

fn connection_string<'de, D: Deserializer<'de>>(input: D) -> Result<tokio_postgres::Config, D::Error> {
    // The message omits the value, which may contain a password.
    String::deserialize(input)?.trim().parse().map_err(|error: tokio_postgres::Error| {
        let cause = anyhow::Error::new(error);
        D::Error::custom(format!("url: {cause:#}: write postgres://USER@HOST/DATABASE, and set TLS in database.tls"))
    })
}

impl AdapterConfig {
    pub fn load(path: &Path) -> Result<AdapterConfig> {
        let mut config = AdapterConfig::parse(&crate::text::read(path)?).with_context(|| path.display().to_string())?;
        config.resolve_paths(path.parent().unwrap_or(path));
        Ok(config)
    }

    fn parse(text: &str) -> Result<AdapterConfig> {
        // Unlike a typed map, a Value rejects duplicate keys.
        serde_yaml_ng::from_str::<serde_yaml_ng::Value>(text)?;
        let config: AdapterConfig = serde_yaml_ng::from_str(text)?;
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
            paths.extend([&mut tls.ca].into_iter().chain(&mut tls.cert).chain(&mut tls.key));
        }
        paths.into_iter().for_each(|path| *path = base.join(&path));
    }
}

impl DatabaseConfig {
    fn validate(&self) -> Result<()> {
        for (field, value) in [("lockTimeout", self.lock_timeout), ("statementTimeout", self.statement_timeout)] {
            ensure!(
                (Duration::from_millis(1)..=TIMEOUT_MAX).contains(&value),
                "database.{field} is {value:?}: set 1ms to {TIMEOUT_MAX:?}"
            );
        }
        ensure!(self.url.get_user().is_some(), "database.url has no user: write postgres://USER@HOST/DATABASE");
        let mode = self.url.get_ssl_mode();
        if let Some(tls) = &self.tls {
            ensure!(mode != SslMode::Disable, "database.url has sslmode=disable: remove it or database.tls");
            ensure!(tls.cert.is_some() == tls.key.is_some(), "database.tls: set both cert and key, or neither");
        } else {
            ensure!(mode != SslMode::Require, "database.url has sslmode=require: set database.tls.ca");
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const VALID: &str =
        "listen: 127.0.0.1:1\ndatabase:\n  url: postgres://u:hunter2@h/d\nstatements:\n  a: {sql: SELECT 1}\n";

    #[test]
    fn mistakes_are_named_without_revealing_the_password() {
        AdapterConfig::parse(VALID).unwrap();
        for (from, to, expected) in [
            ("127.0.0.1", "0.0.0.0", "set tls, a loopback address"),
            ("h/d", "h/d?sslmode=require", "set database.tls.ca"),
            ("h/d", "h/d?sslmode=verify-full", "set TLS in database.tls"),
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
    fn the_manual_example_loads_in_windows_encodings() {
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
