//! The flags that locate a repository.

use std::path::PathBuf;

use crate::error::FailureReason::InvalidConfiguration;
use crate::error::{RepositoryError, Result};

const HEADING: &str = "Repository";

// The values are validated by `open` and not by the argument parser, so that an invalid value is reported in the result
// file of a Kubernetes Job.
#[derive(clap::Args, Clone, Default, Debug)]
pub struct RepositoryOptions {
    /// s3://BUCKET/PREFIX, gs://BUCKET/PREFIX, az://CONTAINER/PREFIX, or an existing directory
    #[arg(long, env = "QUORATE_REPOSITORY", value_name = "URL", help_heading = HEADING)]
    pub repository: Option<String>,
    /// Folder of this cluster within --repository. It need not exist
    #[arg(long, env = "QUORATE_REPOSITORY_PREFIX", value_name = "PATH", help_heading = HEADING)]
    pub prefix: Option<String>,
    /// URL of the storage service, if it is not the provider's
    #[arg(long, env = "QUORATE_STORAGE_ENDPOINT", value_name = "URL", help_heading = HEADING)]
    pub storage_endpoint: Option<String>,
    /// S3 region [default: AWS_REGION, or us-east-1]
    #[arg(long, env = "QUORATE_STORAGE_REGION", value_name = "REGION", help_heading = HEADING)]
    pub storage_region: Option<String>,
    /// CA certificates or a self-signed certificate in PEM format, trusted in addition to the system's
    #[arg(long, env = "QUORATE_STORAGE_CACERT", value_name = "FILE", help_heading = HEADING)]
    pub storage_cacert: Option<String>,
    /// S3 addressing style [default: path with a custom endpoint, otherwise virtual]
    #[arg(long, env = "QUORATE_STORAGE_ADDRESSING", value_name = "path|virtual", help_heading = HEADING)]
    pub storage_addressing: Option<String>,
    /// Time limit for one request of up to 8 MiB, including retries [default: 60s]
    #[arg(long, env = "QUORATE_STORAGE_TIMEOUT", value_name = "DURATION", help_heading = HEADING)]
    pub storage_timeout: Option<String>,
    /// Use the identity of the pod or machine if the environment has no static credentials
    #[arg(long, env = "QUORATE_WORKLOAD_IDENTITY", value_parser = clap::builder::FalseyValueParser::new(), help_heading = HEADING)]
    pub workload_identity: bool,
    /// File with encryption keys, one per line. The first key encrypts new objects, and any key can decrypt
    #[arg(long, env = "QUORATE_ENCRYPTION_KEY_FILE", value_name = "FILE", help_heading = HEADING)]
    pub encryption_key_file: Option<String>,
}

#[derive(PartialEq, Eq, Debug)]
pub(crate) enum StorageLocation<'a> {
    Directory(PathBuf),
    S3(&'a str),
    Google(&'a str),
    Azure(&'a str),
}

impl RepositoryOptions {
    /// Returns the storage location and the path prefix within it. The prefix is empty or ends with a slash.
    pub(crate) fn location(&self) -> Result<(StorageLocation<'_>, String)> {
        const FORMS: &str = "use s3://BUCKET/PREFIX, gs://BUCKET/PREFIX, az://CONTAINER/PREFIX or a directory";
        let url = given(&self.repository);
        let url = url.ok_or_else(|| InvalidConfiguration.error(format!("--repository is required: {FORMS}")))?;
        let (scheme, rest) = url.split_once("://").unwrap_or(("file", url));
        let (bucket, path) = rest.split_once('/').unwrap_or((rest, ""));
        let (location, path) = match scheme.to_ascii_lowercase().as_str() {
            "file" => (StorageLocation::Directory(rest.into()), ""),
            "s3" if is_plain_name(bucket) => (StorageLocation::S3(bucket), path),
            "gs" if is_plain_name(bucket) => (StorageLocation::Google(bucket), path),
            "az" if is_plain_name(bucket) => (StorageLocation::Azure(bucket), path),
            _ => return Err(invalid("repository", url, format!("{FORMS}; a host belongs in --storage-endpoint"))),
        };
        let prefix = given(&self.prefix).unwrap_or_default();
        Ok((location, folders("repository", path)? + &folders("prefix", prefix)?))
    }
}

fn folders(flag: &str, path: &str) -> Result<String> {
    let folder = |name: &str| {
        if matches!(name, "." | "..") || name.contains(|c: char| c.is_control() || "?#".contains(c)) {
            return Err(invalid(flag, path, "remove `.`, `..`, `?`, `#` and control characters from the path"));
        }
        Ok(format!("{name}/"))
    };
    path.split('/').filter(|name| !name.is_empty()).map(folder).collect()
}

/// Whether a name is safe as a host label, a folder and a part of a URL.
pub(crate) fn is_plain_name(name: &str) -> bool {
    name.starts_with(|c: char| c.is_ascii_alphanumeric())
        && name.chars().all(|c| c.is_ascii_alphanumeric() || "._-".contains(c))
}

/// Removes the byte order marks and line endings that editors and `echo` add to Secrets.
pub(crate) fn trim(text: &str) -> &str {
    text.trim_matches(|c: char| c.is_whitespace() || c == '\u{feff}')
}

pub(crate) fn given(value: &Option<String>) -> Option<&str> {
    value.as_deref().map(trim).filter(|value| !value.is_empty())
}

pub(crate) fn invalid(flag: &str, value: &str, why: impl std::fmt::Display) -> RepositoryError {
    InvalidConfiguration.error(format!("--{flag} {value:?}: {why}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn options(url: &str, prefix: &str) -> RepositoryOptions {
        RepositoryOptions { repository: Some(url.into()), prefix: Some(prefix.into()), ..Default::default() }
    }

    #[test]
    fn redundant_slashes_do_not_change_the_location() {
        for (url, prefix) in [("s3://b/x/y", ""), ("S3://b//x/y/\n", "/"), ("s3://b", "/x/y/"), ("s3://b/x/", "y")] {
            assert_eq!(options(url, prefix).location().unwrap(), (StorageLocation::S3("b"), "x/y/".to_owned()));
        }
    }

    #[test]
    fn malformed_locations_are_refused() {
        for url in ["", "s3://", "s3://host:9000/b", "https://host/b", "s3://b/../x", "s3://b/x?region=eu"] {
            assert!(options(url, "").location().unwrap_err().message.starts_with("--repository"), "{url}");
        }
    }
}
