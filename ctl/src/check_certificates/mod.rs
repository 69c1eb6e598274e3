//! `check-certificates`: applies the trust policy to certificate files and to the certificates of running members.

mod verdicts;

use std::io::ErrorKind;
use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use clap::Args;
use futures::future::join_all;
use quorate_client::{ClientConfig, Pem};
use quorate_trust::{TrustStore, parse_certificates, presented_chain};
use quorate_units::counted;
use rustls::pki_types::{CertificateDer, UnixTime};
use serde_json::{Value, json};

use crate::changes::text::printable;
use crate::invocation::Invocation;
use crate::members;
use crate::usage::UsageError;
use verdicts::{CertificateVerdict, Holder};

const HELP: &str = "\
Checks the CA files, --cert, and the certificates that all members present on their client and peer ports. Members do not
store the certificates of clients, so name those with --client-cert. Host names, roles and revocation are not checked.
Exits with 1 if a check fails or a member is unreachable.";

#[derive(Args, Debug)]
#[command(after_help = HELP)]
pub(crate) struct CertificateArgs {
    /// The CAs that members trust for clients [default: --cacert]
    #[arg(long, value_name = "FILE")]
    client_cacert: Option<PathBuf>,
    /// The CAs that members trust for each other [default: --cacert]
    #[arg(long, value_name = "FILE")]
    peer_cacert: Option<PathBuf>,
    /// Certificates of clients to check, each with its intermediates
    #[arg(long, value_name = "FILE", num_args = 1..)]
    client_cert: Vec<PathBuf>,
    /// Certificates that members present to clients
    #[arg(long, value_name = "FILE", num_args = 1..)]
    server_cert: Vec<PathBuf>,
    /// Certificates that members present to each other
    #[arg(long, value_name = "FILE", num_args = 1..)]
    peer_cert: Vec<PathBuf>,
    /// Check only the files, and contact no member
    #[arg(long)]
    offline: bool,
}

/// The trusted certificates for each use, and the results so far.
#[derive(Default)]
struct Checks {
    clients: TrustStore,
    servers: TrustStore,
    peers: TrustStore,
    /// The kind of certificate, its source and the verdict.
    results: Vec<(&'static str, String, CertificateVerdict)>,
}

impl CertificateArgs {
    pub async fn run(self, invocation: &Invocation) -> Result<()> {
        let config = invocation.connection.config()?;
        let mut checks = self.check_files(&config).map_err(UsageError::new)?;
        if !self.offline {
            checks.check_members(invocation, &config).await?;
        }
        ensure!(!checks.results.is_empty(), UsageError::new("there is nothing to check: name a file with --cacert"));
        let (mut lines, mut objects) = (Vec::new(), Vec::<Value>::new());
        for (kind, source, verdict) in &checks.results {
            let (result, message) = verdict.name_and_message();
            lines.push(format!("{result:9}  {kind:6}  {}", printable(source.as_bytes())));
            lines.extend((!message.is_empty()).then(|| format!("  {}", printable(message.as_bytes()))));
            objects.push(json!({"result": result, "kind": kind, "source": source, "message": message}));
        }
        let failed = checks.results.iter().filter(|(_, _, verdict)| !verdict.passes()).count();
        invocation.format.print_lines(lines, &json!({"passed": failed == 0, "checks": objects}))?;
        ensure!(failed == 0, "{failed} of {} did not pass", counted(checks.results.len(), "check"));
        Ok(())
    }

    fn check_files(&self, config: &ClientConfig) -> Result<Checks> {
        let in_secret = |name| Some(config.secret_dir.as_ref()?.join(name)).filter(|path| path.exists()).map(Pem::File);
        let mut checks = Checks::default();
        let servers =
            checks.check_trusted(config.ca.clone().or_else(|| in_secret("ca.crt")))?.unwrap_or_else(TrustStore::system);
        checks.clients =
            checks.check_trusted(self.client_cacert.clone().map(Pem::File))?.unwrap_or_else(|| servers.clone());
        checks.peers =
            checks.check_trusted(self.peer_cacert.clone().map(Pem::File))?.unwrap_or_else(|| servers.clone());
        checks.servers = servers;
        let own = config.cert.clone().or_else(|| in_secret("tls.crt")).map(|pem| (Holder::Client, pem));
        let named =
            [(Holder::Client, &self.client_cert), (Holder::Server, &self.server_cert), (Holder::Peer, &self.peer_cert)];
        let named = named
            .into_iter()
            .flat_map(|(holder, paths)| paths.iter().map(move |path| (holder, Pem::File(path.clone()))));
        for (holder, pem) in own.into_iter().chain(named) {
            let (source, chain) = read(pem)?;
            checks.results.push((holder.name(), source, checks.verdict(&chain, holder)));
        }
        Ok(checks)
    }
}

impl Checks {
    fn verdict(&self, chain: &[CertificateDer<'_>], holder: Holder) -> CertificateVerdict {
        let trusted = match holder {
            Holder::Client => &self.clients,
            Holder::Server => &self.servers,
            Holder::Peer => &self.peers,
        };
        CertificateVerdict::of_chain(chain, holder, trusted, UnixTime::now())
    }

    fn check_trusted(&mut self, pem: Option<Pem>) -> Result<Option<TrustStore>> {
        let Some((source, certificates)) = pem.map(read).transpose()? else { return Ok(None) };
        let store = TrustStore::new(certificates).with_context(|| format!("{source} has an invalid CA certificate"))?;
        for (number, effect) in (1..).zip(store.review(UnixTime::now())) {
            self.results.push((
                "ca",
                format!("{source}, certificate {number}"),
                CertificateVerdict::of_trusted(effect),
            ));
        }
        Ok(Some(store))
    }

    async fn check_members(&mut self, invocation: &Invocation, config: &ClientConfig) -> Result<()> {
        let mut ports: Vec<_> = config.urls()?.into_iter().map(|url| (Holder::Server, url)).collect();
        // The connection is verified as usual, because it may carry a password.
        match async { members::list(invocation.client().await?, false).await }.await {
            Ok(cluster) => {
                for member in cluster.members {
                    ports.extend(member.client_ur_ls.into_iter().map(|url| (Holder::Server, url)));
                    ports.extend(member.peer_ur_ls.into_iter().map(|url| (Holder::Peer, url)));
                }
            }
            Err(error) => self.results.push((
                "peer",
                "the list of members".into(),
                CertificateVerdict::Unchecked(format!("{error:#}")),
            )),
        }
        ports.retain(|(_, url)| !url.starts_with("unix://"));
        ports.sort_by_key(|(holder, url)| (*holder == Holder::Peer, url.clone()));
        ports.dedup();
        let timeout = config.dial_timeout;
        // A mode flag can enable TLS on a port whose URL begins with http://, so try every port.
        let probes = ports.iter().map(|(_, url)| {
            let url = url.clone();
            tokio::task::spawn_blocking(move || presented_chain(&url, timeout))
        });
        for (chain, (holder, url)) in join_all(probes).await.into_iter().zip(ports) {
            let is_plain =
                |kind| matches!(kind, ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset | ErrorKind::InvalidData);
            let verdict = match chain? {
                Ok(chain) => self.verdict(&chain, holder),
                Err(error) if url.starts_with("http://") && is_plain(error.kind()) => {
                    CertificateVerdict::Note("the port does not use TLS".into())
                }
                Err(error) => {
                    CertificateVerdict::Unchecked(format!("{error}: check the member's files with --offline"))
                }
            };
            self.results.push((holder.name(), url, verdict));
        }
        Ok(())
    }
}

/// Returns the name of the source and its certificates.
fn read(pem: Pem) -> Result<(String, Vec<CertificateDer<'static>>)> {
    let (source, bytes) = match pem {
        Pem::Bytes(bytes) => ("the cluster's Secret".to_owned(), bytes),
        Pem::File(path) => (
            path.display().to_string(),
            std::fs::read(&path).with_context(|| format!("cannot read {}", path.display()))?,
        ),
    };
    let certificates =
        parse_certificates(&bytes).with_context(|| format!("{source}: expected complete PEM CERTIFICATE blocks"))?;
    Ok((source, certificates))
}
