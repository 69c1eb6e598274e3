//! Validates `spec.tls`, and changes TLS modes in steps that all running members support.

use quorate_api::{IssuerRef, SecretRef, TlsListener, TlsMode};

use super::pods::is_name;
use crate::certificates::mode_now;
use crate::model::defaults::Defaults;
use crate::model::intent::{CertificateSource, ListenerIntent, TlsIntent};
use crate::model::member::{Running, TlsModes};
use crate::model::observation::Observation;

impl TlsIntent {
    /// Whether clients should connect with TLS. This is true if every member accepts TLS now, and the spec does not
    /// disable TLS.
    pub fn serves_clients(&self, observed: &Observation) -> bool {
        let mut pods = observed.records.iter().filter_map(|record| record.pod.as_ref());
        self.client.goal != TlsMode::Disabled && pods.all(|pod| pod.tls_modes.client != TlsMode::Disabled)
    }

    pub(crate) fn apply_defaults(&mut self, defaults: Defaults, observed: &Observation) {
        let records = observed.records.iter();
        // Consider only members that are started or still have a pod.
        let started = records.clone().filter(|r| r.running == Running::Started).map(|r| r.tls_modes);
        let member_modes: Vec<TlsModes> =
            started.chain(records.filter_map(|r| Some(r.pod.as_ref()?.tls_modes))).collect();
        self.client.apply_defaults(defaults, member_modes.iter().map(|s| s.client));
        self.peer.apply_defaults(defaults, member_modes.iter().map(|s| s.peer));
    }
}

impl ListenerIntent {
    fn apply_defaults(&mut self, defaults: Defaults, member_modes: impl Iterator<Item = TlsMode>) {
        self.goal = self.asked.unwrap_or(defaults.mode());
        self.mode = mode_now(self.goal, member_modes);
    }

    pub(crate) fn of(which: &str, listener: &TlsListener, problems: &mut Vec<String>) -> ListenerIntent {
        let TlsListener {
            mode,
            operator_issued,
            cert_manager,
            secret_ref,
            extra_names,
            revocation_list_secret_ref,
            additional_ca_secret_ref,
        } = listener;
        let given = [operator_issued.is_some(), cert_manager.is_some(), secret_ref.is_some()];
        if given.into_iter().filter(|given| *given).count() > 1 {
            problems.push(format!(
                "spec.tls.{which} has more than one of operatorIssued, certManager and secretRef; keep only one"
            ));
        }
        let source = certificate_source(which, listener, problems);
        for name in extra_names.iter().filter(|name| !is_host(name)) {
            problems.push(format!(
                "spec.tls.{which}.extraNames has {name:?}; write a name such as db.example.com or *.example.com, or an address"
            ));
        }
        if let (CertificateSource::Secret(secret), false) = (&source, extra_names.is_empty()) {
            problems.push(format!(
                "spec.tls.{which}.extraNames has no effect together with secretRef; remove it, and put the names into the certificate \
                 in the Secret {secret}"
            ));
        }
        if which != "client" && additional_ca_secret_ref.is_some() {
            problems.push(format!(
                "spec.tls.{which}.additionalCASecretRef is only for clients; move it to spec.tls.client"
            ));
        }
        let [revocation_list, additional_ca] = [
            ("revocationListSecretRef", revocation_list_secret_ref),
            ("additionalCASecretRef", additional_ca_secret_ref),
        ]
        .map(|(field, secret)| {
            Some(mounted_secret(&format!("spec.tls.{which}.{field}"), secret.as_ref()?, *mode, problems))
        });
        let asked = *mode;
        // This mode is provisional. `apply_defaults` sets the final mode.
        let known = asked.unwrap_or_default();
        let key_algorithm = cert_manager.as_ref().and_then(|source| source.private_key_algorithm).unwrap_or_default();
        let extra_names = extra_names.clone();
        ListenerIntent {
            asked,
            key_algorithm,
            goal: known,
            mode: known,
            source,
            extra_names,
            revocation_list,
            additional_ca,
        }
    }
}

fn certificate_source(which: &str, listener: &TlsListener, problems: &mut Vec<String>) -> CertificateSource {
    let name_is_off = |name: &str| name.is_empty() || name.len() > 253;
    match (&listener.cert_manager, &listener.secret_ref) {
        (Some(cert_manager), _) => {
            let IssuerRef { name, kind, group } = &cert_manager.issuer_ref;
            if let Some(off) = [name, kind, group].into_iter().find(|text| name_is_off(text)) {
                problems.push(format!(
                        "spec.tls.{which}.certManager.issuerRef has the invalid value {off:?}; specify a valid issuer name, kind and group"
                    ));
            }
            CertificateSource::CertManager(cert_manager.issuer_ref.clone())
        }
        (None, Some(secret)) => {
            let name = &secret.name;
            if name_is_off(name) {
                problems.push(format!("spec.tls.{which}.secretRef.name is {name:?}; name a Secret of this namespace"));
            }
            CertificateSource::Secret(name.clone())
        }
        (None, None) => CertificateSource::Operator,
    }
}

/// Validates a reference to a Secret that members need only for TLS.
fn mounted_secret(field: &str, secret: &SecretRef, mode: Option<TlsMode>, problems: &mut Vec<String>) -> String {
    let name = &secret.name;
    if !is_name(name) {
        problems.push(format!("{field}.name is {name:?}; name a Secret of this namespace"));
    }
    if mode == Some(TlsMode::Disabled) {
        problems.push(format!("{field} has no effect with mode Disabled; remove it, or set the mode to Required"));
    }
    name.clone()
}

/// Whether `text` is valid in a certificate: a DNS name with an optional wildcard prefix, or an IP address.
fn is_host(text: &str) -> bool {
    text.parse::<core::net::IpAddr>().is_ok() || is_name(text.strip_prefix("*.").unwrap_or(text))
}
