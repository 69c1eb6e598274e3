//! Parses libpq connection strings. tokio-postgres lacks some of libpq's parameters, so they are extracted here first.

use std::path::PathBuf;
use std::str::FromStr;

use anyhow::{Context, Result, bail, ensure};
use percent_encoding::percent_decode_str;
use tokio_postgres::config::TargetSessionAttrs;

/// Parameters of libpq, with the values that describe what the adapter does anyway.
const WITHOUT_EFFECT: [(&str, &[&str]); 5] = [
    ("client_encoding", &["UTF8", "UTF-8", "auto"]),
    ("gssencmode", &["disable", "prefer"]),
    ("ssl_min_protocol_version", &["TLSv1.2"]),
    ("sslcompression", &["0"]),
    ("sslsni", &["1"]),
];

/// libpq's `sslmode`, from the weakest to the strongest.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum TlsMode {
    Disable,
    Allow,
    Prefer,
    Require,
    VerifyCa,
    VerifyFull,
}

impl FromStr for TlsMode {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> Result<TlsMode> {
        Ok(match text {
            "disable" => TlsMode::Disable,
            "allow" => TlsMode::Allow,
            "prefer" => TlsMode::Prefer,
            "require" => TlsMode::Require,
            "verify-ca" => TlsMode::VerifyCa,
            "verify-full" => TlsMode::VerifyFull,
            _ => bail!("sslmode {text:?} is not disable, allow, prefer, require, verify-ca or verify-full"),
        })
    }
}

#[derive(Default, Debug)]
pub struct DatabaseUrl {
    /// The connection parameters, except for the TLS parameters in the fields below.
    pub parameters: tokio_postgres::Config,
    pub sslmode: Option<TlsMode>,
    pub sslrootcert: Option<PathBuf>,
    pub sslcert: Option<PathBuf>,
    pub sslkey: Option<PathBuf>,
    requires_primary: bool,
    keepalives_count: Option<u32>,
    fallback_application_name: Option<String>,
}

impl DatabaseUrl {
    /// Handles a parameter that tokio-postgres lacks. Returns false for any other parameter.
    fn take(&mut self, key: &str, value: &str) -> Result<bool> {
        let path = || (!value.is_empty()).then(|| PathBuf::from(value));
        match key {
            "sslmode" => self.sslmode = Some(value.parse()?),
            "sslrootcert" => self.sslrootcert = path(),
            "sslcert" => self.sslcert = path(),
            "sslkey" => self.sslkey = path(),
            "target_session_attrs" if value == "primary" => self.requires_primary = true,
            "target_session_attrs" if !["any", "read-write"].contains(&value) => {
                bail!("target_session_attrs is {value:?}, but the adapter writes: use primary, read-write or any")
            }
            "keepalives_count" => {
                let count: u32 =
                    value.parse().with_context(|| format!("keepalives_count is {value:?}: use a number"))?;
                self.keepalives_count = Some(count).filter(|count| *count > 0);
            }
            "fallback_application_name" => self.fallback_application_name = Some(value.to_owned()),
            _ => {
                let Some((_, accepted)) = WITHOUT_EFFECT.iter().find(|(name, _)| *name == key) else {
                    return Ok(false);
                };
                let is_accepted = accepted.iter().any(|accepted| accepted.eq_ignore_ascii_case(value));
                ensure!(
                    is_accepted,
                    "{key} is {value:?}, which is not supported: remove it, or use {}",
                    accepted.join(" or ")
                );
            }
        }
        Ok(true)
    }

    /// Takes those parameters from a URL's query, and returns the rest of the URL.
    fn take_from_url(&mut self, text: &str) -> Result<String> {
        // A password may contain a question mark.
        let (credentials, location) = text.split_at(text.find('@').unwrap_or(0));
        let (location, query) = location.split_once('?').unwrap_or((location, ""));
        let mut kept = Vec::new();
        for pair in query.split('&').filter(|pair| !pair.is_empty()) {
            let (key, value) = pair.split_once('=').unwrap_or((pair, ""));
            if !self.take(key, &percent_decode_str(value).decode_utf8_lossy())? {
                kept.push(pair);
            }
        }
        Ok(format!("{credentials}{location}?{}", kept.join("&")))
    }

    /// Takes those parameters from a `key=value` string, and returns the other pairs.
    fn take_from_pairs(&mut self, mut text: &str) -> Result<String> {
        let mut kept = String::new();
        while let Some((key, rest)) = text.split_once('=') {
            let (value, rest) = split_value(rest.trim_start());
            if !self.take(key.trim(), &value)? {
                kept.push_str(&text[..text.len() - rest.len()]);
            }
            text = rest;
        }
        Ok(kept + text)
    }
}

/// Splits off a value that is either in single quotes or ends at white space. A backslash escapes the next character.
fn split_value(text: &str) -> (String, &str) {
    let is_quoted = text.starts_with('\'');
    let (mut value, mut characters) = (String::new(), text.char_indices().skip(usize::from(is_quoted)));
    while let Some((at, character)) = characters.next() {
        match character {
            '\\' => value.extend(characters.next().map(|(_, escaped)| escaped)),
            '\'' if is_quoted => return (value, &text[at + 1..]),
            _ if character.is_whitespace() && !is_quoted => return (value, &text[at..]),
            _ => value.push(character),
        }
    }
    (value, "")
}

impl FromStr for DatabaseUrl {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> Result<DatabaseUrl> {
        let mut url = DatabaseUrl::default();
        let is_url = text.starts_with("postgres://") || text.starts_with("postgresql://");
        let rest = if is_url { url.take_from_url(text)? } else { url.take_from_pairs(text)? };
        url.parameters = rest.parse()?;
        if url.requires_primary {
            url.parameters.target_session_attrs(TargetSessionAttrs::ReadWrite);
        }
        if let Some(count) = url.keepalives_count {
            url.parameters.keepalives_retries(count);
        }
        if let Some(name) =
            url.fallback_application_name.as_ref().filter(|_| url.parameters.get_application_name().is_none())
        {
            url.parameters.application_name(name);
        }
        Ok(url)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn libpq_parameters_are_translated_or_refused_by_name() {
        let url: DatabaseUrl =
            "host=h target_session_attrs=primary keepalives_count=4 gssencmode=disable".parse().unwrap();
        assert_eq!(url.parameters.get_target_session_attrs(), TargetSessionAttrs::ReadWrite);
        assert_eq!(url.parameters.get_keepalives_retries(), Some(4));
        for (key, value) in [("gssencmode", "require"), ("target_session_attrs", "standby"), ("keepalives_count", "x")]
        {
            let error = format!("postgres://h/d?{key}={value}").parse::<DatabaseUrl>().unwrap_err().to_string();
            assert!(error.contains(key) && error.contains(value), "{error}");
        }
    }

    #[test]
    fn url_and_key_value_forms_parse_to_the_same_parameters() {
        for text in [
            "postgres://u:a?%20sslmode=x@h/d?sslmode=verify-ca&connect_timeout=2&sslrootcert=my%20ca.pem",
            r"sslmode = verify-ca user=u password='a? sslmode=x' host=h sslrootcert=my\ ca.pem connect_timeout=2",
        ] {
            let url: DatabaseUrl = text.parse().unwrap();
            assert_eq!((url.sslmode, url.sslrootcert), (Some(TlsMode::VerifyCa), Some("my ca.pem".into())), "{text}");
            assert_eq!(url.parameters.get_password(), Some(&b"a? sslmode=x"[..]), "{text}");
            assert_eq!(url.parameters.get_connect_timeout().unwrap().as_secs(), 2, "{text}");
        }
    }
}
