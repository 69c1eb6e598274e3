//! Requests certificates from cert-manager and reports their status. The types model only the fields of
//! `cert-manager.io/v1` that the operator uses. This module never reads the Secrets that hold the keys.

use kube::api::{ApiResource, Object, Patch, PatchParams, TypeMeta};
use kube::core::GroupVersionKind;
use kube::{Api, Client, ResourceExt};
use quorate_api::{IssuerRef, PrivateKeyAlgorithm, names};
use quorate_plan::certificates::CertificateHolder;
use quorate_plan::{CertificateSource, ClusterIdentity, TlsIntent};
use serde::{Deserialize, Serialize};

use crate::kubernetes::act::orphans;
use crate::kubernetes::client::request::{MANAGER, timed};
use crate::kubernetes::render::objects;

/// The spec of a cert-manager Certificate. Lifetime and renewal are left to cert-manager and its issuer.
#[derive(Serialize, Deserialize, Debug, Clone, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct CertificateSpec {
    pub secret_name: String,
    pub issuer_ref: IssuerRef,
    pub common_name: String,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub dns_names: Vec<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ip_addresses: Vec<String>,
    pub uris: Vec<String>,
    pub usages: Vec<String>,
    pub private_key: PrivateKey,
}

#[derive(Serialize, Deserialize, Debug, Clone, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct PrivateKey {
    pub algorithm: String,
    pub encoding: String,
    pub rotation_policy: String,
}

#[derive(Serialize, Deserialize, Debug, Clone, PartialEq, Eq, Default)]
#[serde(rename_all = "camelCase")]
pub struct CertificateStatus {
    #[serde(default)]
    pub conditions: Vec<CertificateCondition>,
}

#[derive(Serialize, Deserialize, Debug, Clone, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct CertificateCondition {
    #[serde(rename = "type")]
    pub kind: String,
    pub status: String,
    #[serde(default)]
    pub message: String,
}

type CertificateObject = Object<CertificateSpec, CertificateStatus>;

fn resource() -> ApiResource {
    ApiResource::from_gvk_with_plural(&GroupVersionKind::gvk("cert-manager.io", "v1", "Certificate"), "certificates")
}

/// A certificate that the cluster needs from cert-manager.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RequestedCertificate {
    /// The name of both the Certificate and its Secret.
    pub name: String,
    /// The name of the member that uses the certificate. `None` for the client certificate.
    pub record: Option<String>,
    pub spec: CertificateSpec,
}

/// Lists the certificates that cert-manager must issue for a cluster.
pub fn wanted(identity: &ClusterIdentity, tls: &TlsIntent, records: &[String]) -> Vec<RequestedCertificate> {
    let mut all = Vec::new();
    if let CertificateSource::CertManager(issuer) = &tls.peer.source {
        let usages = &["digital signature", "server auth", "client auth"];
        all.extend(records.iter().map(|record| {
            let holder = CertificateHolder::Member(record.clone());
            let asked =
                one(identity, issuer, tls.peer.key_algorithm, names::peer_certificate(record), &holder, "peer", usages);
            with_extra_names(asked, &tls.peer.extra_names)
        }));
    }
    if let CertificateSource::CertManager(issuer) = &tls.client.source {
        all.extend(records.iter().map(|record| {
            let (name, holder) = (names::server_certificate(record), CertificateHolder::Member(record.clone()));
            let asked = one(
                identity,
                issuer,
                tls.client.key_algorithm,
                name,
                &holder,
                "server",
                &["digital signature", "server auth"],
            );
            with_extra_names(asked, &tls.client.extra_names)
        }));
        let name = names::client_secret(&identity.name);
        all.push(one(
            identity,
            issuer,
            tls.client.key_algorithm,
            name,
            &CertificateHolder::Client,
            "client",
            &["digital signature", "client auth"],
        ));
    }
    all
}

/// Adds the spec's extra DNS names and IP addresses to the certificate.
fn with_extra_names(mut wanted: RequestedCertificate, extra: &[String]) -> RequestedCertificate {
    for name in extra {
        let is_address = name.parse::<std::net::IpAddr>().is_ok();
        let names = if is_address { &mut wanted.spec.ip_addresses } else { &mut wanted.spec.dns_names };
        if !names.contains(name) {
            names.push(name.clone());
        }
    }
    wanted
}

fn one(
    identity: &ClusterIdentity,
    issuer: &IssuerRef,
    algorithm: PrivateKeyAlgorithm,
    name: String,
    holder: &CertificateHolder,
    role: &str,
    usages: &[&str],
) -> RequestedCertificate {
    let record = match holder {
        CertificateHolder::Member(record) => Some(record.clone()),
        CertificateHolder::Admin | CertificateHolder::Client => None,
    };
    let hosts = record.as_ref().map_or_else(Vec::new, |record| objects::certificate_names(identity, record));
    let (addresses, hosts): (Vec<String>, Vec<String>) =
        hosts.into_iter().partition(|host| host.parse::<std::net::IpAddr>().is_ok());
    let spec = CertificateSpec {
        secret_name: name.clone(),
        issuer_ref: issuer.clone(),
        common_name: role.to_owned(),
        dns_names: hosts,
        ip_addresses: addresses,
        uris: vec![objects::role_uri(identity, role)],
        usages: usages.iter().map(|usage| (*usage).to_owned()).collect(),
        private_key: PrivateKey {
            algorithm: objects::as_written(&algorithm),
            encoding: "PKCS8".to_owned(),
            rotation_policy: "Always".to_owned(),
        },
    };
    RequestedCertificate { name, record, spec }
}

/// Creates or updates the Certificates, and returns a message about the first one that is not ready. `owner_of` returns
/// the UID of a member record.
///
/// # Errors
/// Fails if an API request fails or a Certificate does not belong to this cluster.
pub(crate) async fn ask(
    client: &Client,
    identity: &ClusterIdentity,
    wanted: &[RequestedCertificate],
    owner_of: impl Fn(&str) -> Option<String>,
) -> Result<Option<String>, String> {
    let api = Api::<CertificateObject>::namespaced_with(client.clone(), &identity.namespace, &resource());
    let mut waits = None;
    for one in wanted {
        let explain = |error: &kube::Error| refusal(error, &one.name);
        let live = timed(api.get_opt(&one.name)).await.map_err(|error| explain(&error))?;
        if let Some(live) = &live
            && live.labels().get(names::LABEL_CLUSTER_UID) != Some(&identity.lineage)
            && !orphans::is_own_without_labels(&live.metadata, identity)
        {
            return Err(format!(
                "Certificate {} exists but does not belong to this cluster; {}",
                one.name,
                orphans::remedy(&live.metadata)
            ));
        }
        if live.as_ref().is_none_or(|live| live.spec != one.spec || live.owner_references().is_empty()) {
            let owner = one.record.as_deref().and_then(&owner_of);
            let certificate = rendered(identity, one, owner.as_deref());
            let params = PatchParams::apply(MANAGER).force();
            timed(api.patch(&one.name, &params, &Patch::Apply(&certificate))).await.map_err(|error| explain(&error))?;
        }
        waits = waits.or_else(|| not_ready(&one.name, live.as_ref().and_then(|live| live.status.as_ref())));
    }
    Ok(waits)
}

fn rendered(identity: &ClusterIdentity, wanted: &RequestedCertificate, owner: Option<&str>) -> CertificateObject {
    let mut metadata = objects::owned_meta(identity, wanted.name.clone());
    if let (Some(record), Some(uid)) = (&wanted.record, owner) {
        metadata.owner_references = Some(vec![objects::record_owner(record, uid)]);
    }
    Object {
        types: Some(TypeMeta { api_version: resource().api_version, kind: resource().kind }),
        metadata,
        spec: wanted.spec.clone(),
        status: None,
    }
}

/// Explains why a Certificate is not ready. Returns `None` if it is ready.
fn not_ready(name: &str, status: Option<&CertificateStatus>) -> Option<String> {
    let ready = status.and_then(|status| status.conditions.iter().find(|c| c.kind == "Ready"));
    match ready {
        Some(ready) if ready.status == "True" => None,
        Some(ready) => Some(format!("Certificate {name} is not ready: {}; check its issuer", ready.message)),
        None => Some(format!(
            "Certificate {name} has no status yet; check that cert-manager is running and that the issuer exists"
        )),
    }
}

fn refusal(error: &kube::Error, name: &str) -> String {
    match error {
        kube::Error::Api(status) if status.code == 404 => {
            "spec.tls asks for certManager, and the API server does not know \
             cert-manager.io/v1 Certificate; install cert-manager, or use operatorIssued or secretRef"
                .to_owned()
        }
        kube::Error::Api(status) if status.code == 403 => format!(
            "Certificate {name}: {}; to give the operator this permission, install the chart with the value certManager=true",
            status.message
        ),
        other => format!("Certificate {name}: {other}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kubernetes::testing::identity;

    fn issuer() -> IssuerRef {
        IssuerRef { name: "house".to_owned(), kind: "Issuer".to_owned(), group: "cert-manager.io".to_owned() }
    }

    #[test]
    fn each_listener_gets_its_own_certificate_that_names_exactly_one_role() {
        let records = ["orders-b7xk2".to_owned(), "orders-k4m2p".to_owned()];
        let mut tls = TlsIntent::default();
        assert_eq!(wanted(&identity(), &tls, &records), []);
        tls.peer.source = CertificateSource::CertManager(issuer());
        let names =
            |tls: &TlsIntent| wanted(&identity(), tls, &records).into_iter().map(|w| w.name).collect::<Vec<_>>();
        assert_eq!(names(&tls), ["orders-b7xk2-peer-tls", "orders-k4m2p-peer-tls"]);
        tls.client.source = CertificateSource::CertManager(issuer());
        for one in wanted(&identity(), &tls, &records) {
            let [uri] = one.spec.uris.as_slice() else { panic!("{one:?}") };
            let role = uri.strip_prefix("quorate://2f1c/").expect("the URI identifies the cluster");
            assert_eq!(role, one.spec.common_name);
            assert_eq!(one.record.is_none(), role == "client", "{one:?}");
            assert_eq!(one.spec.dns_names.is_empty(), role == "client", "clients have no address");
            assert_eq!(one.spec.usages.contains(&"server auth".to_owned()), role != "client");
            assert_eq!(one.spec.usages.contains(&"client auth".to_owned()), role != "server");
        }
    }

    #[test]
    fn extra_names_apply_only_to_their_listener() {
        let mut tls = TlsIntent::default();
        (tls.peer.source, tls.client.source) =
            (CertificateSource::CertManager(issuer()), CertificateSource::CertManager(issuer()));
        tls.client.extra_names = vec!["db.example.com".to_owned(), "192.0.2.7".to_owned(), "orders".to_owned()];
        for one in wanted(&identity(), &tls, &["orders-b7xk2".to_owned()]) {
            let is_server = one.spec.common_name == "server";
            assert_eq!(one.spec.dns_names.contains(&"db.example.com".to_owned()), is_server, "{one:?}");
            assert_eq!(one.spec.ip_addresses.contains(&"192.0.2.7".to_owned()), is_server, "{one:?}");
            assert!(one.spec.dns_names.iter().filter(|name| *name == "orders").count() <= 1, "{one:?}");
        }
    }

    /// The test's lists of allowed names are copied from cert-manager's published CRD. The API server would prune or
    /// reject any other name.
    #[test]
    fn rendered_certificate_matches_the_cert_manager_crd() {
        const FIELDS: [&str; 8] =
            ["secretName", "issuerRef", "commonName", "dnsNames", "ipAddresses", "uris", "usages", "privateKey"];
        const USAGES: [&str; 3] = ["digital signature", "server auth", "client auth"];
        let mut tls = TlsIntent::default();
        tls.peer.source = CertificateSource::CertManager(issuer());
        let asked = &wanted(&identity(), &tls, &["orders-b7xk2".to_owned()])[0];
        let sent =
            serde_json::to_value(rendered(&identity(), asked, Some("uid-1"))).expect("the Certificate serializes");
        assert_eq!((&sent["apiVersion"], &sent["kind"]), (&"cert-manager.io/v1".into(), &"Certificate".into()));
        let spec = sent["spec"].as_object().expect("the Certificate has a spec");
        let unknown: Vec<_> = spec.keys().filter(|key| !FIELDS.contains(&key.as_str())).collect();
        assert!(unknown.is_empty(), "{unknown:?}");
        assert!(asked.spec.usages.iter().all(|usage| USAGES.contains(&usage.as_str())));
        assert_eq!(
            spec["privateKey"],
            serde_json::json!({"algorithm": "ECDSA", "encoding": "PKCS8", "rotationPolicy": "Always"})
        );
        assert_eq!(
            spec["issuerRef"],
            serde_json::json!({"name": "house", "kind": "Issuer", "group": "cert-manager.io"})
        );
        assert_eq!(
            sent["metadata"]["ownerReferences"][0]["uid"], "uid-1",
            "the member's StatefulSet must own the Certificate"
        );
        assert!(asked.spec.common_name.len() <= 64);
        tls.peer.key_algorithm = PrivateKeyAlgorithm::Rsa;
        assert_eq!(wanted(&identity(), &tls, &["orders-b7xk2".to_owned()])[0].spec.private_key.algorithm, "RSA");
    }

    #[test]
    fn cert_manager_errors_include_a_remedy() {
        let answer = |code| kube::Error::Api(Box::new(kube::core::Status { code, ..kube::core::Status::default() }));
        assert!(refusal(&answer(404), "a").contains("install cert-manager"));
        assert!(refusal(&answer(403), "a").contains("certManager=true"));
        let status = |status: &str| CertificateStatus {
            conditions: vec![CertificateCondition {
                kind: "Ready".to_owned(),
                status: status.to_owned(),
                message: "no CA".to_owned(),
            }],
        };
        assert_eq!(not_ready("a", Some(&status("True"))), None);
        assert!(not_ready("a", Some(&status("False"))).is_some_and(|text| text.contains("no CA")));
        assert!(not_ready("a", None).is_some_and(|text| text.contains("cert-manager is running")));
    }
}
