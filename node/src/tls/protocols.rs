//! The TLS versions, cipher suites and ALPN protocols of a port.

use std::sync::Arc;

use anyhow::{Result, bail};
use clap::ValueEnum;
use rustls::SupportedProtocolVersion;
use rustls::crypto::CryptoProvider;
use rustls::version::{TLS12, TLS13};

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

impl TlsProtocols {
    /// Returns settings that allow only TLS 1.3, for connections between Quorate's own programs.
    pub(super) fn newest(is_http: bool) -> TlsProtocols {
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        TlsProtocols { alpn: if is_http { HTTP } else { &[] }, versions: &NEWEST, provider }
    }

    /// The versions and cipher suites that the flags allow for clients.
    pub(super) fn with_clients(args: &TlsArgs) -> Result<TlsProtocols> {
        let mut provider = rustls::crypto::ring::default_provider();
        let names = |suite: &rustls::SupportedCipherSuite| format!("{:?}", suite.suite());
        let known: Vec<String> = provider.cipher_suites.iter().filter(|s| s.tls13().is_none()).map(names).collect();
        let asked = &args.cipher_suites;
        let has_suites = asked.is_empty() || asked.iter().any(|asked| known.contains(asked));
        let newest = args.tls_max_version.unwrap_or(Version::Tls13);
        // Allow TLS 1.2 by default, because many clients support no later version. The exception is a --cipher-suites list that has no
        // suite for TLS 1.2.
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
            provider.cipher_suites.retain(|suite| suite.tls13().is_some() || asked.contains(&names(suite)));
        }
        Ok(TlsProtocols { versions, provider: Arc::new(provider), ..TlsProtocols::newest(true) })
    }
}
