//! Stops a rolling update before the stricter certificate rules of release 0.6 cut off a peer or all clients.
//!
//! A member that refused one follower would still catch up with the leader, and the update would go on. The member
//! therefore fetches the chain of every peer before it joins the cluster, and exits if only older releases accept one.
//! Once the cluster version rules out a rollback, exiting would not help, so nothing is checked.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures::future::join_all;
use quorate_datadir::small_files::SmallFile;
use quorate_datadir::versions;
use quorate_raft::types::{MemberId, Recovered};
use quorate_state::ClusterVersion;
use quorate_trust::{ChainFault, Purpose, TrustEffect, common_name, former_common_name, presented_chain};
use rustls::pki_types::{CertificateDer, UnixTime};

use super::{ListenerGroup, Role, Tls};

/// The longest time for which unresponsive peers delay the start.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);

impl Tls {
    /// Fails if the member `own` has run below cluster version 0.6 with certificates that this release refuses.
    pub async fn check_upgrade(&self, version_file: &SmallFile, own: MemberId, log: &Recovered) -> Result<()> {
        let is_new = log.snapshot.index == 0 && log.entries.is_empty();
        if is_new || versions::kept(version_file)? >= Some(ClusterVersion::V0_6) {
            return Ok(());
        }
        let mut faults = Vec::from_iter([&self.client, &self.admin].into_iter().filter_map(|group| group.own_fault()));
        let peers = log.newest_config().members.iter().filter(|(id, _)| **id != own);
        let urls: Vec<_> = peers.flat_map(|(_, peer)| peer.peer_urls.iter().map(|url| (&peer.name, url))).collect();
        if self.peer.verifies_callers() && !urls.is_empty() {
            faults.extend(self.peer.own_fault());
            faults.extend(
                join_all(urls.iter().map(|(name, url)| self.peer.peer_fault(name, url))).await.into_iter().flatten(),
            );
        }
        ensure!(
            faults.is_empty(),
            "this member did not start, because it would refuse certificates that releases before 0.6 accept. {}. \
             Upgrade no other member. Replace these certificates and start this member again, or run its previous \
             release. `quoratectl check-certificates` checks the whole cluster",
            faults.join(". ")
        );
        Ok(())
    }
}

impl ListenerGroup {
    fn own_fault(&self) -> Option<String> {
        let (paths, loaded) = (&self.source.as_ref()?.paths, self.loaded().ok()?);
        let trusted = paths.named("trusted-ca-file", paths.trusted.as_ref()?);
        let effects = loaded.trusted.review(UnixTime::now());
        if let [TrustEffect::Unusable(fault), others @ ..] = &effects[..]
            && others.iter().all(|effect| matches!(effect, TrustEffect::Unusable(_)))
        {
            return Some(format!("{trusted}: {fault}"));
        }
        Some(format!("{} with {trusted}: {}", paths.named("cert-file", &paths.cert), self.new_fault(&loaded.chain)?))
    }

    async fn peer_fault(&self, name: &str, url: &str) -> Option<String> {
        let chain = fetch(url.to_owned()).await.inspect_err(|error| {
            tracing::info!("cannot check the certificate of member {name:?} at {url} before starting: {error:#}");
        });
        Some(format!("Member {name:?} at {url}: {}", self.new_fault(&chain.ok()?)?))
    }

    /// Explains why this release refuses a member's chain, if older releases accept it.
    fn new_fault(&self, chain: &[CertificateDer<'_>]) -> Option<String> {
        let (loaded, (leaf, intermediates)) = (self.loaded().ok()?, chain.split_first()?);
        let fault = |purpose| {
            let error = loaded.trusted.verify(leaf, intermediates, purpose, UnixTime::now()).err()?;
            ChainFault::of(&error).map(ToString::to_string)
        };
        if self.role != Role::Peer {
            return fault(Purpose::Server);
        }
        fault(Purpose::Server).or_else(|| fault(Purpose::Client)).or_else(|| {
            let (allowed, name) = (&self.source.as_ref()?.rule.common_names, common_name(leaf)?);
            (allowed.contains(&former_common_name(leaf)?) && !allowed.contains(&name)).then(|| {
                format!("the last common name {name:?} is not in --peer-cert-allowed-cn: reissue it with one name")
            })
        })
    }
}

async fn fetch(url: String) -> Result<Vec<CertificateDer<'static>>> {
    let probe = tokio::task::spawn_blocking(move || presented_chain(&url, PROBE_TIMEOUT));
    Ok(tokio::time::timeout(PROBE_TIMEOUT, probe).await.context("no response")???)
}

#[cfg(test)]
mod tests {
    use quorate_raft::types::MemberInfo;
    use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair, date_time_ymd};

    use super::super::{ListenUrls, Mode, TlsArgs, is_silence};
    use super::*;

    /// Two members with a CA each, who trust both CAs. The second CA has expired.
    fn members(dir: &std::path::Path) -> [Tls; 2] {
        let cas = [2099, 2020].map(|year| {
            let mut ca = CertificateParams::default();
            (ca.is_ca, ca.not_after) = (IsCa::Ca(BasicConstraints::Unconstrained), date_time_ymd(year, 1, 1));
            CertifiedIssuer::self_signed(ca, KeyPair::generate().unwrap()).unwrap()
        });
        let file = |name: &str, text: String| std::fs::write(dir.join(name), text).ok().map(|()| dir.join(name));
        cas.each_ref().map(|ca| {
            let (key, url) = (KeyPair::generate().unwrap(), "https://127.0.0.1:1".to_owned());
            let args = TlsArgs {
                peer_cert_file: file("crt", CertificateParams::default().signed_by(&key, ca).unwrap().pem()),
                peer_key_file: file("key", key.serialize_pem()),
                peer_trusted_ca_file: file("ca", cas[0].pem() + &cas[1].pem()),
                ..TlsArgs::default()
            };
            let urls = ListenUrls { client: vec![], peer: vec![&url], admin: vec![], advertised: vec![] };
            Tls::open(&args, urls, dir).unwrap()
        })
    }

    #[tokio::test]
    async fn a_refused_chain_stops_only_an_existing_member_below_version_0_6() {
        let dir = tempfile::tempdir().unwrap();
        let [good, bad] = members(dir.path());
        let socket = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let peer_urls = vec![format!("https://[127.0.0.1]:{}", socket.local_addr().unwrap().port())];
        let mut log = Recovered::default();
        log.snapshot
            .config
            .members
            .insert(MemberId(2), MemberInfo { name: "b".into(), peer_urls, client_urls: vec![] });
        let version_file = SmallFile::at(quorate_log::DiskPath::real(&dir).join("cluster-version"));
        let check = async |tls: &Tls, log: &Recovered| tls.check_upgrade(&version_file, MemberId(1), log).await;
        check(&bad, &log).await.expect("the member is new");

        log.snapshot.index = 1;
        let serve = async move |tls: &Tls| tls.peer.accepted(socket.accept().await?.0, Mode::Required).await.map(drop);
        let (checked, served) = tokio::join!(check(&good, &log), serve(&bad));
        assert!(checked.unwrap_err().to_string().contains("Member \"b\""));
        assert!(is_silence(&served.unwrap_err()), "the peer logs no rejection");

        log.snapshot.config.members.values_mut().for_each(|peer| peer.peer_urls = vec!["unreachable".into()]);
        check(&good, &log).await.expect("the peer is unreachable");
        assert!(check(&bad, &log).await.unwrap_err().to_string().contains("--peer-cert-file"));
        versions::keep(&version_file, ClusterVersion::V0_6).unwrap();
        check(&bad, &log).await.expect("the upgrade is complete");
    }
}
