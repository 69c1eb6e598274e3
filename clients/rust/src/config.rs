//! Connection options, and the files that they refer to.

use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fmt, io};

use http::Uri;

use crate::{Error, Result};

const DEFAULT_PORT: u16 = 2379;

/// How to reach a cluster. Files are read again for each new connection and each login.
#[derive(Clone)]
pub struct ClientConfig {
    /// Client URLs, tried in order. `HOST:PORT` means `https` if any TLS option is set, and `http` otherwise.
    /// The default port is 2379.
    pub endpoints: Vec<String>,
    /// A mounted Secret with any of `endpoints`, `ca.crt`, `tls.crt`, `tls.key`, `username` and `password`.
    /// The other fields take precedence.
    pub secret_dir: Option<PathBuf>,
    /// Trusted CAs. The default is the system's trust store.
    pub ca: Option<Pem>,
    pub cert: Option<Pem>,
    pub key: Option<Pem>,
    /// The name to expect in members' certificates, instead of the endpoint's host.
    pub server_name: Option<String>,
    /// Accepts any server certificate, which allows the connection to be intercepted.
    pub insecure_skip_verify: bool,
    /// Makes `HOST:PORT` mean `https` even if no other TLS option is set.
    pub default_to_tls: bool,
    pub username: Option<String>,
    pub password: Option<String>,
    pub dial_timeout: Duration,
    /// The client pings a member from which it has received nothing for this long.
    pub keepalive_time: Duration,
    /// The client fails over if it then receives nothing for this long, neither the answer nor other data.
    pub keepalive_timeout: Duration,
}

/// Certificates or a private key in PEM format.
#[derive(Clone)]
pub enum Pem {
    File(PathBuf),
    Bytes(Vec<u8>),
}

impl Default for ClientConfig {
    fn default() -> ClientConfig {
        ClientConfig {
            endpoints: Vec::new(),
            secret_dir: None,
            ca: None,
            cert: None,
            key: None,
            server_name: None,
            insecure_skip_verify: false,
            default_to_tls: false,
            username: None,
            password: None,
            dial_timeout: Duration::from_secs(5),
            keepalive_time: Duration::from_secs(2),
            keepalive_timeout: Duration::from_secs(3),
        }
    }
}

/// A client configuration together with the contents of the files that it refers to.
#[derive(PartialEq, Eq)]
pub(crate) struct LoadedConfig {
    pub endpoints: Vec<Uri>,
    pub ca: Option<LoadedPem>,
    /// The certificate and its key.
    pub identity: Option<(LoadedPem, LoadedPem)>,
    /// The user name and password.
    pub login: Option<(String, String)>,
}

#[derive(PartialEq, Eq)]
pub(crate) struct LoadedPem {
    /// Identifies the file in error messages.
    pub label: String,
    pub text: String,
}

impl ClientConfig {
    pub fn new(endpoints: impl IntoIterator<Item = impl Into<String>>) -> ClientConfig {
        ClientConfig { endpoints: endpoints.into_iter().map(Into::into).collect(), ..ClientConfig::default() }
    }

    pub fn from_secret(directory: impl Into<PathBuf>) -> ClientConfig {
        ClientConfig { secret_dir: Some(directory.into()), ..ClientConfig::default() }
    }

    /// Reads `QUORATE_SECRET_DIR` and `QUORATE_ENDPOINTS`.
    pub fn from_env() -> ClientConfig {
        ClientConfig::from_variables(variable)
    }

    fn from_variables(variable: impl Fn(&str) -> Option<String>) -> ClientConfig {
        let secret_dir = variable("QUORATE_SECRET_DIR").map(PathBuf::from);
        ClientConfig { secret_dir, ..ClientConfig::new(variable("QUORATE_ENDPOINTS")) }
    }

    /// Like [`ClientConfig::from_env`], but also reads the variables that `quoratectl lock` sets for its child process.
    /// Those variables are ignored if `QUORATE_ENDPOINTS` is set, or if `QUORATE_SECRET_DIR` is set without
    /// `QUORATE_FENCE`, because they may be meant for etcdctl.
    pub(crate) fn inherited(variable: impl Fn(&str) -> Option<String>) -> ClientConfig {
        let own = ClientConfig::from_variables(&variable);
        if !own.endpoints.is_empty() || (own.secret_dir.is_some() && variable("QUORATE_FENCE").is_none()) {
            return own;
        }
        let (username, password) = match (variable("ETCDCTL_USER"), variable("ETCDCTL_PASSWORD")) {
            (Some(ref user), None) if let Some((name, password)) = user.split_once(':') => {
                (Some(name.into()), Some(password.into()))
            }
            separate => separate,
        };
        let file = |name| variable(name).map(|path| Pem::File(path.into()));
        ClientConfig {
            endpoints: variable("ETCDCTL_ENDPOINTS").into_iter().collect(),
            ca: file("ETCDCTL_CACERT"),
            cert: file("ETCDCTL_CERT"),
            key: file("ETCDCTL_KEY"),
            server_name: variable("QUORATE_TLS_SERVER_NAME"),
            insecure_skip_verify: variable("ETCDCTL_INSECURE_SKIP_TLS_VERIFY").is_some_and(|value| value == "true"),
            default_to_tls: variable("ETCDCTL_INSECURE_TRANSPORT").is_some_and(|value| value == "false"),
            username,
            password,
            ..own
        }
    }

    /// The URLs that a connection would try now.
    pub fn urls(&self) -> Result<Vec<String>> {
        Ok(self.load()?.endpoints.iter().map(url).collect())
    }

    pub(crate) fn load(&self) -> Result<LoadedConfig> {
        let Some(directory) = &self.secret_dir else { return self.load_files() };
        std::fs::read_dir(directory).map_err(|error| unreadable("Secret directory", directory, &error))?;
        // The kubelet replaces all files at once by switching the symbolic link `..data`. Read the files again if the
        // link changes meanwhile, so that they all come from one version of the Secret.
        let version = || std::fs::read_link(directory.join("..data")).ok();
        loop {
            let (before, loaded) = (version(), self.load_files());
            if version() == before {
                return loaded;
            }
        }
    }

    fn load_files(&self) -> Result<LoadedConfig> {
        let ca = self.pem("CA certificate", self.ca.as_ref(), "ca.crt")?;
        let cert = self.pem("client certificate", self.cert.as_ref(), "tls.crt")?;
        let identity = match (cert, self.pem("client key", self.key.as_ref(), "tls.key")?) {
            (Some(only), None) | (None, Some(only)) => {
                return Err(Error::configuration(format!("{}: set both the certificate and its key", only.label)));
            }
            (cert, key) => cert.zip(key),
        };
        let text = |given: Option<String>, name| given.map_or_else(|| self.secret(name), |given| Ok(Some(given)));
        let login = match (text(self.username.clone(), "username")?, text(self.password.clone(), "password")?) {
            (None, Some(_)) => return Err(Error::configuration("a password is set without a username; set both")),
            (Some(name), None) if identity.is_none() || self.username.is_some() => {
                return Err(Error::configuration(format!("username {name:?} is set without a password; set both")));
            }
            (name, password) => name.zip(password),
        };
        let list = text(Some(self.endpoints.join(",")).filter(|list| !list.is_empty()), "endpoints")?;
        let uses_tls = ca.is_some() || identity.is_some() || self.insecure_skip_verify || self.server_name.is_some();
        let endpoints = parse_endpoints(&list.unwrap_or_default(), uses_tls || self.default_to_tls)?;
        Ok(LoadedConfig { endpoints, ca, identity, login })
    }

    fn secret(&self, name: &str) -> Result<Option<String>> {
        let Some(path) = self.secret_dir.as_ref().map(|directory| directory.join(name)) else { return Ok(None) };
        match std::fs::read(&path) {
            Ok(bytes) => {
                Ok(Some(decode_text(&bytes).trim_end_matches(['\r', '\n']).to_owned()).filter(|text| !text.is_empty()))
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(unreadable("Secret key", &path, &error)),
        }
    }

    fn pem(&self, what: &str, given: Option<&Pem>, name: &str) -> Result<Option<LoadedPem>> {
        let (label, text) = match (given, &self.secret_dir) {
            (Some(Pem::Bytes(bytes)), _) => (what.to_owned(), Some(decode_text(bytes))),
            (Some(Pem::File(path)), _) => {
                let bytes = std::fs::read(path).map_err(|error| unreadable(what, path, &error))?;
                (format!("{what} {}", path.display()), Some(decode_text(&bytes)))
            }
            (None, Some(directory)) => {
                let (path, text) = (directory.join(name), self.secret(name)?);
                let label = format!("{what} {}", path.display());
                // Reject an empty `ca.crt`. Ignoring it would silently select plain text or the system's trust store.
                if name == "ca.crt" && text.as_deref().is_none_or(|text| text.trim().is_empty()) && path.exists() {
                    return Err(Error::configuration(format!("{label} is empty")));
                }
                (label, text)
            }
            (None, None) => return Ok(None),
        };
        Ok(text.map(|text| LoadedPem { label, text: normalize_pem(&text) }))
    }
}

/// Reads an environment variable. An empty value counts as unset.
pub(crate) fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

fn unreadable(what: &str, path: &Path, error: &io::Error) -> Error {
    Error::configuration(format!("{what} {} cannot be read: {error}", path.display()))
}

/// Decodes UTF-8, or UTF-16 with a byte order mark, and removes the mark.
#[doc(hidden)]
pub fn decode_text(bytes: &[u8]) -> String {
    let utf16 = |bytes: &[u8], unit: fn([u8; 2]) -> u16| {
        String::from_utf16_lossy(&bytes.as_chunks().0.iter().copied().map(unit).collect::<Vec<_>>())
    };
    match bytes {
        [0xff, 0xfe, rest @ ..] => utf16(rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => utf16(rest, u16::from_be_bytes),
        [0xef, 0xbb, 0xbf, rest @ ..] | rest => String::from_utf8_lossy(rest).into_owned(),
    }
}

fn normalize_pem(text: &str) -> String {
    String::from_utf8_lossy(&quorate_trust::normalize_pem(text.as_bytes())).into_owned()
}

/// The host name suffix that marks a Unix socket. A `Uri` cannot hold a socket path, so the path is hex-encoded as a
/// host name with this suffix. The suffix is reserved and never resolves.
const UNIX_HOST_SUFFIX: &str = ".unix.invalid";

/// The path of the socket, if the endpoint is a Unix socket.
pub(crate) fn socket_path(endpoint: &Uri) -> Option<String> {
    let hex = endpoint.host()?.strip_suffix(UNIX_HOST_SUFFIX)?;
    let bytes = (0..hex.len()).step_by(2).map(|at| u8::from_str_radix(hex.get(at..at + 2)?, 16).ok());
    String::from_utf8(bytes.collect::<Option<_>>()?).ok()
}

fn unix_endpoint(scheme: &str, path: &str) -> Option<Uri> {
    let hex: String = path
        .bytes()
        .flat_map(|byte| [byte >> 4, byte & 15])
        .filter_map(|digit| char::from_digit(digit.into(), 16))
        .collect();
    format!("{scheme}://{hex}{UNIX_HOST_SUFFIX}").parse().ok().filter(|_| !path.is_empty())
}

pub(crate) fn url(endpoint: &Uri) -> String {
    if let Some(path) = socket_path(endpoint) {
        return format!("{}://{path}", if endpoint.scheme_str() == Some("https") { "unixs" } else { "unix" });
    }
    endpoint.to_string().trim_end_matches('/').to_owned()
}

fn parse_endpoints(list: &str, uses_tls: bool) -> Result<Vec<Uri>> {
    let words = list.split(|c: char| c == ',' || c.is_whitespace()).filter(|word| !word.is_empty());
    let endpoints: Vec<Uri> = words.map(|word| parse_endpoint(word, uses_tls)).collect::<Result<_>>()?;
    if endpoints.is_empty() {
        return Err(Error::configuration(
            "no endpoints are configured; set them, or use a Secret with the key \"endpoints\"",
        ));
    }
    Ok(endpoints)
}

fn parse_endpoint(text: &str, uses_tls: bool) -> Result<Uri> {
    if let Some((scheme @ ("unix" | "unixs"), path)) = text.split_once("://") {
        return unix_endpoint(if scheme == "unix" { "http" } else { "https" }, path).ok_or_else(|| {
            Error::configuration(format!("endpoint {text}: name the socket, as in unix:///run/quorate.sock"))
        });
    }
    if let Some((_, host)) = text.rsplit_once('@') {
        return Err(Error::configuration(format!("endpoint {host}: set the username and password outside the URL")));
    }
    let invalid = |why: &str| Error::configuration(format!("endpoint {text}: {why}"));
    let (scheme, rest) = text.split_once("://").unwrap_or((if uses_tls { "https" } else { "http" }, text));
    let malformed = || invalid("invalid URL; use http://HOST:PORT or https://HOST:PORT");
    let uri: Uri = format!("{scheme}://{rest}").parse().map_err(|_| malformed())?;
    let host = uri.host().unwrap_or_default();
    if !matches!(uri.scheme_str(), Some("http" | "https")) {
        Err(invalid(
            "unsupported scheme; begin with http:// or https://, or with unix:// or unixs:// for a Unix socket",
        ))
    } else if uri.port_u16().is_some() {
        Ok(uri)
    } else if rest.trim_end_matches('/') == host {
        format!("{scheme}://{host}:{DEFAULT_PORT}").parse::<Uri>().map_err(|_| malformed())
    } else {
        Err(invalid("invalid port or path; use HOST or HOST:PORT"))
    }
}

impl fmt::Debug for ClientConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut fields = f.debug_struct("ClientConfig");
        fields.field("endpoints", &self.endpoints).field("secret_dir", &self.secret_dir).finish_non_exhaustive()
    }
}

impl fmt::Debug for Pem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Pem::File(path) => f.debug_tuple("File").field(path).finish(),
            Pem::Bytes(_) => f.write_str("Bytes(..)"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn inherited_quoratectl_variables_are_ignored_if_the_process_configures_its_own_cluster() {
        let exported = [("ETCDCTL_ENDPOINTS", "lock:1"), ("ETCDCTL_USER", "shop:a:b")];
        let (secret, fence) = (("QUORATE_SECRET_DIR", "/secret"), ("QUORATE_FENCE", "l/1@1.2"));
        for (own, endpoints) in [
            (&[][..], &["lock:1"][..]),
            (&[secret, fence], &["lock:1"]),
            (&[secret], &[]),
            (&[("QUORATE_ENDPOINTS", "own:1"), fence], &["own:1"]),
        ] {
            let variable = |name: &str| {
                exported.iter().chain(own).find(|(known, _)| *known == name).map(|(_, value)| (*value).to_owned())
            };
            let config = ClientConfig::inherited(variable);
            assert_eq!(config.endpoints, endpoints, "{own:?}");
            assert_eq!(config.password.as_deref(), (endpoints == ["lock:1"]).then_some("a:b"), "{own:?}");
        }
    }

    #[test]
    fn secret_files_may_use_common_text_encodings() {
        let dir = tempfile::tempdir().unwrap();
        let utf16: Vec<u8> = "\u{feff}shop\r\n".encode_utf16().flat_map(u16::to_le_bytes).collect();
        std::fs::write(dir.path().join("username"), utf16).unwrap();
        for (name, text) in
            [("endpoints", "\u{feff}a:1, HTTPS://[::1]:2/,\r\n"), ("password", " p \n"), ("tls.crt", "")]
        {
            std::fs::write(dir.path().join(name), text).unwrap();
        }
        let config = ClientConfig::from_secret(dir.path());
        assert_eq!(config.urls().unwrap(), ["http://a:1", "https://[::1]:2"]);
        assert_eq!(config.load().unwrap().login, Some(("shop".into(), " p ".into())));
        assert_eq!(ClientConfig { endpoints: vec!["b:3".into()], ..config }.urls().unwrap(), ["http://b:3"]);
    }

    #[test]
    fn an_empty_ca_in_a_secret_is_an_error() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("ca.crt");
        let config = ClientConfig { secret_dir: Some(dir.path().to_owned()), ..ClientConfig::new(["a:1"]) };
        for text in ["", "\u{feff} \r\n"] {
            std::fs::write(&path, text).unwrap();
            let message = config.urls().unwrap_err().to_string();
            assert!(message.contains(&format!("{} is empty", path.display())), "{message}");
        }
    }

    #[test]
    fn the_default_port_is_2379() {
        let urls = ClientConfig::new(["a", "https://b/", "[::1]", "c:80"]).urls().unwrap();
        assert_eq!(urls, ["http://a:2379", "https://b:2379", "http://[::1]:2379", "http://c:80"]);
    }

    #[test]
    fn an_invalid_endpoint_error_names_the_cause_and_omits_the_password() {
        for (text, cause) in [
            ("", "no endpoints"),
            ("a:", "invalid port"),
            ("a:99999", "invalid port"),
            ("a/v3", "path"),
            ("ftp://a:1", "scheme"),
            ("http://u:hunter2@a:1", "outside"),
        ] {
            let message = parse_endpoints(text, false).unwrap_err().to_string();
            assert!(message.contains(cause) && !message.contains("hunter2"), "{message}");
        }
    }
}
