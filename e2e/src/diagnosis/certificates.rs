//! Issues peer certificates through an intermediate CA, with or without a flaw.

use std::path::{Path, PathBuf};

use anyhow::Result;
use quorate_testbed::LOOPBACK;
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, KeyUsagePurpose};
use time::{Duration, OffsetDateTime};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ChainFlaw {
    OtherMachine,
    OtherCa,
    ExpiringLeaf,
    ExpiringIntermediate,
}

pub struct PeerChains {
    root: Issuer<'static, KeyPair>,
    /// All members share one key, so that a renewal replaces a single file.
    key: KeyPair,
    dir: PathBuf,
}

/// The parameters of a certificate for `host`, or of a CA if there is none.
fn params(name: &str, host: Option<&str>, is_expiring: bool) -> Result<CertificateParams> {
    let mut params = CertificateParams::new(Vec::from_iter(host.map(str::to_owned)))?;
    params.distinguished_name.push(DnType::CommonName, name);
    params.not_before = OffsetDateTime::now_utc() - Duration::days(365);
    params.not_after = OffsetDateTime::now_utc() + if is_expiring { Duration::hours(12) } else { Duration::days(365) };
    if host.is_none() {
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    }
    Ok(params)
}

impl PeerChains {
    pub fn new(dir: &Path) -> Result<PeerChains> {
        let (root, root_key, key) = (params("root", None, false)?, KeyPair::generate()?, KeyPair::generate()?);
        std::fs::write(dir.join("peer-ca.crt"), root.self_signed(&root_key)?.pem())?;
        std::fs::write(dir.join("peer.key"), key.serialize_pem())?;
        Ok(PeerChains { root: Issuer::new(root, root_key), key, dir: dir.to_owned() })
    }

    pub fn flags(&self, at: usize) -> [String; 3] {
        [("cert", format!("peer{at}.crt").as_str()), ("key", "peer.key"), ("trusted-ca", "peer-ca.crt")]
            .map(|(flag, file)| format!("--peer-{flag}-file={}", self.dir.join(file).display()))
    }

    /// Replaces a member's certificate file atomically.
    pub fn install(&self, at: usize, flaw: Option<ChainFlaw>) -> Result<()> {
        let other_root = Issuer::new(params("another root", None, false)?, KeyPair::generate()?);
        let root = if flaw == Some(ChainFlaw::OtherCa) { &other_root } else { &self.root };
        let (ca, ca_key) =
            (params("intermediate", None, flaw == Some(ChainFlaw::ExpiringIntermediate))?, KeyPair::generate()?);
        let ca_pem = ca.signed_by(&ca_key, root)?.pem();
        let host = if flaw == Some(ChainFlaw::OtherMachine) { "other.invalid" } else { LOOPBACK };
        let leaf = params("peer", Some(host), flaw == Some(ChainFlaw::ExpiringLeaf))?;
        let staged = self.dir.join("staged.crt");
        std::fs::write(&staged, leaf.signed_by(&self.key, &Issuer::new(ca, ca_key))?.pem() + &ca_pem)?;
        Ok(std::fs::rename(staged, self.dir.join(format!("peer{at}.crt")))?)
    }
}
