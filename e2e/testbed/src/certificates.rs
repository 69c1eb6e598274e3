//! A temporary certificate authority.

use std::path::PathBuf;
use std::time::SystemTime;

use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, KeyUsagePurpose,
};
use tempfile::TempDir;

#[derive(Debug)]
pub struct TempCa {
    dir: TempDir,
    issuer: Issuer<'static, KeyPair>,
    /// When the certificates that are issued from now on expire. By default, they do not.
    pub not_after: Option<SystemTime>,
}

/// The PEM files of one certificate. They exist until their `TempCa` is dropped.
#[derive(Debug, Clone)]
pub struct TestIdentity {
    pub cert: PathBuf,
    pub key: PathBuf,
}

impl TempCa {
    pub fn generate() -> TempCa {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, "test CA");
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key");
        let pem = params.self_signed(&key).expect("a CA certificate").pem();
        let dir = tempfile::tempdir().expect("a temporary directory");
        let test_ca = TempCa { dir, issuer: Issuer::new(params, key), not_after: None };
        std::fs::write(test_ca.ca(), pem).expect("the CA certificate is written");
        test_ca
    }

    pub fn ca(&self) -> PathBuf {
        self.dir.path().join("ca.pem")
    }

    /// Issues a certificate for both client and server use. It is valid for `localhost`, `127.0.0.1` and `s3`, which is
    /// the Service name of the S3 test server in kind.
    pub fn issue(&self, common_name: &str) -> TestIdentity {
        let mut params =
            CertificateParams::new(["localhost".into(), "127.0.0.1".into(), "s3".into()]).expect("valid names");
        params.distinguished_name.push(DnType::CommonName, common_name);
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        params.not_after = self.not_after.map_or(params.not_after, Into::into);
        params.use_authority_key_identifier_extension = true;
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key");
        let cert = params.signed_by(&key, &self.issuer).expect("a certificate");
        let path = |extension| self.dir.path().join(format!("{common_name}.{extension}"));
        let identity = TestIdentity { cert: path("crt"), key: path("key") };
        std::fs::write(&identity.cert, cert.pem()).expect("the certificate is written");
        std::fs::write(&identity.key, key.serialize_pem()).expect("the key is written");
        identity
    }
}
