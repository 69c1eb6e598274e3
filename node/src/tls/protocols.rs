//! The TLS versions, cipher suites and ALPN protocols of a port.

use std::sync::Arc;

use anyhow::{Result, bail};
use clap::ValueEnum;
use rustls::crypto::CryptoProvider;
use rustls::version::{TLS12, TLS13};
use rustls::{SupportedCipherSuite, SupportedProtocolVersion};

use super::TlsArgs;

#[derive(ValueEnum, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Version {
    #[value(name = "TLS1.2")]
    Tls12,
    #[value(name = "TLS1.3")]
    Tls13,
}

/// The ALPN protocols for gRPC and HTTP. Peer connections do not use ALPN.
const HTTP: &[&[u8]] = &[b"h2", b"http/1.1"];

type TlsVersions = &'static [&'static SupportedProtocolVersion];

static NEWEST: [&SupportedProtocolVersion; 1] = [&TLS13];
static BOTH: [&SupportedProtocolVersion; 2] = [&TLS13, &TLS12];
static OLD: [&SupportedProtocolVersion; 1] = [&TLS12];

#[derive(Clone, Debug)]
pub(super) struct TlsProtocols {
    pub alpn: &'static [&'static [u8]],
    pub versions: TlsVersions,
    pub provider: Arc<CryptoProvider>,
}

fn suite_name(suite: &SupportedCipherSuite) -> String {
    format!("{:?}", suite.suite())
}

fn tls_1_2_suites() -> Vec<String> {
    quorate_trust::provider().cipher_suites.iter().filter(|suite| suite.tls13().is_none()).map(suite_name).collect()
}

impl TlsArgs {
    /// Returns `--cipher-suites` under their IANA names. Go also accepts the ChaCha20 suites without the name of their
    /// hash.
    fn standard_suite_names(&self) -> Vec<String> {
        let standard =
            |name: &String| if name.ends_with("_POLY1305") { format!("{name}_SHA256") } else { name.clone() };
        self.cipher_suites.iter().map(standard).collect()
    }

    /// Returns a warning for each name in `--cipher-suites` that is not offered.
    pub(crate) fn remarks(&self) -> Vec<String> {
        const TLS_1_3: [&str; 3] = ["TLS_AES_128_GCM_SHA256", "TLS_AES_256_GCM_SHA384", "TLS_CHACHA20_POLY1305_SHA256"];
        let (known, asked) = (tls_1_2_suites(), self.standard_suite_names());
        let effect = if asked.iter().any(|name| known.contains(name)) { "" } else { ", and TLS 1.2 is off" };
        let skipped = self
            .cipher_suites
            .iter()
            .zip(&asked)
            .filter(|(_, name)| !known.contains(name) && !TLS_1_3.contains(&name.as_str()));
        let choices = known.join(",");
        skipped.map(|(name, _)| format!("--cipher-suites: {name} is unknown or insecure, so it is not offered{effect}; choose from {choices}")).collect()
    }
}

impl TlsProtocols {
    /// Returns settings that allow only TLS 1.3, for connections between Quorate's own programs.
    pub(super) fn newest(is_http: bool) -> TlsProtocols {
        let provider = Arc::new(quorate_trust::provider());
        TlsProtocols { alpn: if is_http { HTTP } else { &[] }, versions: &NEWEST, provider }
    }

    /// The versions and cipher suites that the flags allow for clients.
    pub(super) fn with_clients(args: &TlsArgs) -> Result<TlsProtocols> {
        let mut provider = quorate_trust::provider();
        let (known, asked) = (tls_1_2_suites(), args.standard_suite_names());
        let has_suites = asked.is_empty() || asked.iter().any(|asked| known.contains(asked));
        let newest = args.tls_max_version.unwrap_or(Version::Tls13);
        // Allow TLS 1.2 by default, because many clients support no later version. The exception is a --cipher-suites
        // list that has no suite for TLS 1.2.
        let oldest = args.tls_min_version.unwrap_or(if has_suites { Version::Tls12 } else { newest });
        let versions: TlsVersions = match (oldest, newest) {
            (Version::Tls13, Version::Tls13) => &NEWEST,
            (Version::Tls12, Version::Tls13) => &BOTH,
            (Version::Tls12, Version::Tls12) => &OLD,
            (Version::Tls13, Version::Tls12) => {
                bail!(
                    "--tls-max-version=TLS1.2 is below --tls-min-version=TLS1.3: lower the minimum or raise the maximum"
                )
            }
        };
        if oldest == Version::Tls12 && !has_suites {
            bail!(
                "--cipher-suites {}: none of these is supported with TLS 1.2; choose from {}",
                asked.join(","),
                known.join(",")
            );
        }
        if !asked.is_empty() {
            provider.cipher_suites.retain(|suite| suite.tls13().is_some() || asked.contains(&suite_name(suite)));
        }
        Ok(TlsProtocols { versions, provider: Arc::new(provider), ..TlsProtocols::newest(true) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with_suites(names: &[&str]) -> TlsArgs {
        TlsArgs { cipher_suites: names.iter().map(|name| (*name).to_owned()).collect(), ..TlsArgs::default() }
    }

    #[test]
    fn a_cipher_suite_is_offered_or_named_in_a_warning() {
        let older_name = with_suites(&["TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305", "TLS_AES_128_GCM_SHA256"]);
        let offered = TlsProtocols::with_clients(&older_name).unwrap().provider.cipher_suites.clone();
        assert!(offered.iter().any(|suite| suite_name(suite) == "TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256"));
        assert_eq!(older_name.remarks(), [""; 0]);
        let warnings = with_suites(&["TLS_ECDHE_RSA_WITH_AES128_GCM_SHA256"]).remarks();
        assert!(warnings[0].contains("WITH_AES128") && warnings[0].contains("TLS 1.2 is off"), "{warnings:?}");
    }
}
