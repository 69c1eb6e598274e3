//! Maintains the Secret entries that clients need to connect: `endpoints`, `member-endpoints`, `ca.crt`, `tls.crt` and
//! `tls.key`.

use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;
use kube::{Api, Client};
use quorate_api::names;
use quorate_plan::{CertificateSource, ValidatedCluster};
use rcgen::{KeyPair, PublicKeyData};

use super::contents::{CA, ISSUER, LEAF, SecretData, bundle, certificate, crt, ders, is_by, key};
use super::issuer::CertificateIssuer;
use super::{CertificateFault, Lifetimes, now_seconds};
use crate::kubernetes::client::request::timed;
use crate::kubernetes::render::objects;
use crate::kubernetes::render::objects::CLIENT_PORT;

const ENDPOINTS: &str = "endpoints";
const MEMBER_ENDPOINTS: &str = "member-endpoints";

/// Sets the URLs of the client Service and of the endpoint Services. They stay the same when members are replaced.
pub(super) fn set_endpoints(data: &mut SecretData, cluster: &ValidatedCluster, uses_tls: bool) {
    let url = |host: &String| format!("{}://{host}:{CLIENT_PORT}", if uses_tls { "https" } else { "http" });
    let service = objects::host(&cluster.identity, &names::client_service(&cluster.identity.name));
    data.insert(ENDPOINTS.to_owned(), ByteString(url(&service).into_bytes()));
    let members: Vec<String> = cluster.endpoint_hosts().iter().map(url).collect();
    data.remove(MEMBER_ENDPOINTS);
    data.extend(
        (!members.is_empty()).then(|| (MEMBER_ENDPOINTS.to_owned(), ByteString(members.join(",").into_bytes()))),
    );
}

pub(in crate::kubernetes) struct ConnectionEntries<'a> {
    issuer: CertificateIssuer<'a>,
    /// The Secret entries that are the same for all users.
    shared: SecretData,
    /// The CA, if the operator issues client certificates.
    ca: Option<SecretData>,
}

impl<'a> ConnectionEntries<'a> {
    pub async fn read(
        client: &Client,
        cluster: &'a ValidatedCluster,
        uses_tls: bool,
        lifetimes: Lifetimes,
    ) -> Result<Self, CertificateFault> {
        let identity = &cluster.identity;
        let api = Api::<Secret>::namespaced(client.clone(), &identity.namespace);
        let read = async |name: String| match timed(api.get(&name)).await {
            Ok(secret) => Ok(secret.data.unwrap_or_default()),
            Err(error) => Err(format!("cannot read Secret {name}: {error}")),
        };
        let mut shared = SecretData::new();
        set_endpoints(&mut shared, cluster, uses_tls);
        let mut ca = None;
        match &cluster.tls.client.source {
            _ if !uses_tls => {}
            CertificateSource::Operator => {
                let data = read(names::ca_secret(&identity.name)).await?;
                shared.insert(CA.to_owned(), ByteString(bundle(&data)));
                ca = Some(data);
            }
            CertificateSource::CertManager(_) => {
                let mut data = read(names::client_secret(&identity.name)).await?;
                shared.extend([CA, &crt(LEAF), &key(LEAF)].into_iter().filter_map(|entry| data.remove_entry(entry)));
            }
            // The private key in this Secret belongs to the members, so only the CA is copied.
            CertificateSource::Secret(name) => shared.extend(read(name.clone()).await?.remove_entry(CA)),
        }
        Ok(ConnectionEntries { issuer: CertificateIssuer { cluster, lifetimes }, shared, ca })
    }

    pub fn can_issue(&self) -> bool {
        self.ca.is_some()
    }

    /// Brings the connection entries of a user's Secret up to date. A certificate is kept until it is due for renewal.
    pub fn update(&self, data: &mut SecretData, login: &str) -> Result<(), CertificateFault> {
        match &self.ca {
            Some(ca) if is_current(data, login, ca) == Some(true) => {}
            Some(ca) => data.extend(self.issuer.for_login(login, ca)?),
            None => data.retain(|entry, _| ![CA, &crt(LEAF), &key(LEAF)].contains(&entry.as_str())),
        }
        data.remove(MEMBER_ENDPOINTS);
        data.extend(self.shared.clone());
        Ok(())
    }
}

/// Whether the certificate in the Secret is still valid for `login`. Returns `None` if an entry is missing or
/// malformed.
fn is_current(data: &SecretData, login: &str, ca: &SecretData) -> Option<bool> {
    let (pem, issuer) = (data.get(&crt(LEAF))?, ca.get(&crt(ISSUER))?);
    let pair = KeyPair::from_pem(std::str::from_utf8(&data.get(&key(LEAF))?.0).ok()?).ok()?;
    let der = ders(&pem.0).into_iter().next()?;
    let (_, leaf) = x509_parser::parse_x509_certificate(&der).ok()?;
    let is_for_login = leaf.subject().iter_common_name().next()?.as_str().ok()? == login;
    let is_due = certificate(pem)?.needs_renewal(&certificate(issuer)?, now_seconds());
    Some(is_for_login && !is_due && is_by(pem, issuer) && leaf.public_key().raw == pair.subject_public_key_info())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kubernetes::testing::cluster;

    #[test]
    fn certificate_is_reissued_only_when_stale() {
        let cluster = cluster();
        let with_new_ca = |leaf| {
            let issuer = CertificateIssuer { cluster: &cluster, lifetimes: Lifetimes { leaf, ca: 9_000 } };
            let mut ca = SecretData::new();
            issuer.put_ca(&mut ca, ISSUER).unwrap();
            ConnectionEntries { issuer, shared: SecretData::new(), ca: Some(ca) }
        };
        let changes = |entries: &ConnectionEntries<'_>, data: &mut SecretData, login| {
            let before = data.clone();
            entries.update(data, login).unwrap();
            *data != before
        };
        let (entries, mut data) = (with_new_ca(3_000), SecretData::new());
        assert!(changes(&entries, &mut data, "a") && !changes(&entries, &mut data, "a"));
        let old_key = data[&key(LEAF)].clone();
        assert!(changes(&entries, &mut data, "b"), "another login");
        data.insert(key(LEAF), old_key);
        assert!(changes(&entries, &mut data, "b"), "the key does not match");
        let expiring = with_new_ca(0);
        assert!(changes(&expiring, &mut data, "b"), "another CA");
        assert!(changes(&expiring, &mut data, "b"), "renewal");
    }
}
