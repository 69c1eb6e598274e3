//! Computes hashes of the inputs from which Kubernetes objects are rendered. The hashes are stored on the objects of
//! running clusters, and a changed hash restarts members. A hash must therefore not depend on Rust type names or on the
//! number of fields in a type.
//!
//! The fields that existed in the first release are hashed in their original text form, which the module `first`
//! defines. A newer field is hashed under its name in the spec, and only if it is set; see `Text::field`.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use quorate_api::{FailureDomainKey, PodAntiAffinity, PodTemplate, TlsMode, names};
use serde_json::{Value, json};

use crate::model::defaults::Defaults;
use crate::model::intent::ValidatedCluster;

impl ValidatedCluster {
    /// Returns a hash of everything that affects a member's pod, such as the image, timing and resources. Labels,
    /// disruption budgets and volume sizes are excluded, so changing them restarts nothing.
    pub fn template_hash(&self) -> String {
        let apart = match self.apart {
            // For the default value, hash the same text as releases without `podAntiAffinity` did, so that existing
            // members do not restart.
            PodAntiAffinity::Preferred => "template/1",
            PodAntiAffinity::Required => "template/1/apart",
        };
        let mut text = Text::default();
        text.part(apart).part(&self.image);
        text.part(&self.timing.heartbeat_ms.to_string()).part(&self.timing.election_ms.to_string());
        text.part(&first::amounts(&self.requests)).part(&first::amounts(&self.limits));
        // Hash the TLS settings only if TLS is enabled, so that members created by releases without TLS support do not
        // restart.
        if self.tls.admin() != TlsMode::Disabled {
            text.part(&first::tls(&self.tls));
        }
        if let Some(bytes) = self.quota_bytes {
            text.part(&format!("quota/{bytes}"));
        }
        let PodTemplate { node_selector, tolerations, priority_class_name, .. } = &self.pods;
        if !node_selector.is_empty() || !tolerations.is_empty() || priority_class_name.is_some() {
            text.part(&first::placement(node_selector, tolerations, priority_class_name.as_deref()));
        }
        if self.domains != FailureDomainKey::all() {
            text.part(&first::domains(&self.domains));
        }
        text.field("imagePullPolicy", &json!(self.image_pull_policy))
            .field("imagePullSecrets", &json!(self.image_pull_secrets));
        text.field("maxClusterVersion", &json!(self.max_cluster_version));
        text.field("resources.requests.ephemeral-storage", &json!(self.requests.ephemeral_storage));
        text.field("resources.limits.ephemeral-storage", &json!(self.limits.ephemeral_storage));
        text.field("tls.client.revocationListSecretRef", &json!(self.tls.client.revocation_list));
        text.field("tls.peer.revocationListSecretRef", &json!(self.tls.peer.revocation_list));
        text.field("tls.client.additionalCASecretRef", &json!(self.tls.client.additional_ca));
        text.fields("options", json!(self.options), &["quotaBackendBytes"]);
        text.fields("podTemplate", json!(self.pods), &["nodeSelector", "tolerations", "priorityClassName"]);
        text.field("commonLabels", &json!(self.identity.common_labels));
        // An empty security context differs from an absent one: it lets the platform assign the user and group IDs.
        if self.pods.security_context.as_ref().is_some_and(|context| json!(context) == json!({})) {
            text.part("podTemplate.securityContext={}");
        }
        text.hash()
    }

    /// Returns the hash of the template without the amounts that Kubernetes can change on a running pod.
    pub fn base_hash(&self) -> String {
        let mut base = self.clone();
        for amounts in [&mut base.requests, &mut base.limits] {
            (amounts.cpu, amounts.memory) = (None, None);
        }
        base.template_hash()
    }

    /// Hash of the inputs from which the Services are rendered. The disruption budget is handled separately, by
    /// `SetBudget`.
    pub fn objects_hash(&self) -> String {
        let mut text = Text::default();
        text.part("objects/2").part(&self.identity.name).part(&self.identity.lineage);
        text.part(&self.identity.incarnation.to_string());
        if let Some(number) = self.defaults.number() {
            text.part(number);
        }
        text.field("network.clientService", &json!(self.network.client_service));
        text.field("commonLabels", &json!(self.identity.common_labels));
        // If the spec names no image, also hash the image that the operator chose. When that changes the hash, the
        // operator applies the peer Service again, which records the image on it.
        if self.is_image_open {
            text.field("foundingImage", &json!(self.founding_image));
        }
        text.hash()
    }

    /// Hash of the NetworkPolicy's inputs, or `None` if no policy is wanted. `home` is the operator's namespace.
    pub fn policy_hash(&self, home: &str) -> Option<String> {
        let mut text = Text::default();
        text.part("policy/1").part(&self.identity.name).part(&self.identity.lineage).part(home);
        text.part(&first::network(&self.network)).part(&first::tls(&self.tls));
        for (name, peers) in
            [("network.allowFrom", &self.network.allow_from), ("network.monitoringFrom", &self.network.monitoring_from)]
        {
            let mut selectors = peers.iter().flat_map(|peer| peer.namespace_selector.iter().chain(&peer.pod_selector));
            if selectors.any(|selector| !selector.match_expressions.is_empty()) {
                text.field(name, &json!(peers));
            }
        }
        if self.defaults >= Defaults::V6 {
            text.part("monitoring/2");
        }
        text.field("network.isOpen", &json!(self.network.is_open()));
        let (clusters, namespaces) = self.transactions.callers();
        text.field("transactions.clusters", &json!(clusters.map(ToString::to_string).collect::<Vec<_>>()));
        text.field("transactions.allowedNamespaces", &json!(namespaces.collect::<Vec<_>>()));
        text.field("authentication.grants", &json!(Vec::from_iter(self.grants().iter().map(|grant| &grant.namespace))));
        text.field("commonLabels", &json!(self.identity.common_labels));
        self.network.has_policy.then(|| text.hash())
    }

    /// Returns the hash that identifies a planned change, so that a user can approve the change. The hash covers the
    /// spec's generation. It also covers the operation and the member, because a member can be replaced without any
    /// change to the spec.
    pub fn plan_hash(&self, operation: &str, member: &str) -> String {
        let mut text = Text::default();
        text.part("plan/1").part(&self.identity.uid).part(&self.identity.generation.to_string());
        // An approval that was given during a hold does not cover the held changes.
        if self.held.is_some() {
            text.part("held");
        }
        text.part(operation).part(member).hash()
    }
}

/// The text from which a hash is computed.
#[derive(Debug, Default)]
struct Text(String);

impl Text {
    /// Appends a length-prefixed part, so that ("ab", "c") differs from ("a", "bc").
    fn part(&mut self, part: &str) -> &mut Text {
        write!(self.0, "{}:{part}", part.len()).expect("writing to a String cannot fail");
        self
    }

    /// Appends a field under its name in the spec. An unset field is skipped, so that clusters created before the field
    /// existed keep their hash. For the same reason, nested types must omit unset fields from their JSON.
    fn field(&mut self, name: &str, value: &Value) -> &mut Text {
        let is_set = match value {
            Value::Null | Value::Bool(false) => false,
            Value::String(text) => !text.is_empty(),
            Value::Array(items) => !items.is_empty(),
            Value::Object(fields) => !fields.is_empty(),
            Value::Bool(true) | Value::Number(_) => true,
        };
        if is_set { self.part(&format!("{name}={}", canonical(value))) } else { self }
    }

    /// Appends all fields of an object except the fields listed in `before`. Those fields existed in the first release,
    /// and the module `first` hashes them.
    fn fields(&mut self, name: &str, value: Value, before: &[&str]) {
        let Value::Object(fields) = value else { return };
        // Sort by name, so that the declaration order does not affect the hash.
        let fields: BTreeMap<String, Value> = fields.into_iter().collect();
        for (field, value) in fields.iter().filter(|(field, _)| !before.contains(&field.as_str())) {
            self.field(&format!("{name}.{field}"), value);
        }
    }

    fn hash(&self) -> String {
        format!("{:016x}", names::seed(&self.0))
    }
}

/// Serializes JSON with sorted keys and without null fields.
fn canonical(value: &Value) -> String {
    match value {
        Value::Object(fields) => {
            let mut fields: Vec<_> = fields.iter().filter(|(_, value)| !value.is_null()).collect();
            fields.sort_unstable_by_key(|(name, _)| *name);
            let fields =
                fields.into_iter().map(|(name, value)| format!("{}:{}", Value::from(name.as_str()), canonical(value)));
            format!("{{{}}}", fields.collect::<Vec<_>>().join(","))
        }
        Value::Array(items) => format!("[{}]", items.iter().map(canonical).collect::<Vec<_>>().join(",")),
        scalar => scalar.to_string(),
    }
}

/// The text form in which the first release's fields are hashed. It must never change, because the objects of running
/// members store the resulting hash.
mod first {
    use std::collections::BTreeMap;

    use quorate_api::{FailureDomainKey, IssuerRef, Labels, NetworkPeer, ResourceAmounts, Toleration};

    use crate::model::intent::CertificateSource;
    use crate::model::intent::ListenerIntent;
    use crate::model::intent::NetworkIntent;
    use crate::model::intent::TlsIntent;

    pub fn amounts(amounts: &ResourceAmounts) -> String {
        format!("{}/{}", option(amounts.cpu.as_deref().map(quoted)), option(amounts.memory.as_deref().map(quoted)))
    }

    pub fn tls(tls: &TlsIntent) -> String {
        let listener = |listener: &ListenerIntent| format!("{}/{}", listener.mode.as_str(), source(&listener.source));
        format!("{} {}", listener(&tls.client), listener(&tls.peer))
    }

    fn source(source: &CertificateSource) -> String {
        match source {
            CertificateSource::Operator => "Operator".to_owned(),
            CertificateSource::Secret(name) => format!("Secret({})", quoted(name)),
            CertificateSource::CertManager(IssuerRef { name, kind, group }) => {
                let fields = [("name", quoted(name)), ("kind", quoted(kind)), ("group", quoted(group))];
                format!("CertManager({})", record("IssuerRef", fields))
            }
        }
    }

    pub fn placement(
        selector: &BTreeMap<String, String>,
        tolerations: &[Toleration],
        priority: Option<&str>,
    ) -> String {
        let fields = [
            ("node_selector", map(selector)),
            ("tolerations", list(tolerations.iter().map(toleration))),
            ("priority_class_name", option(priority.map(quoted))),
        ];
        record("PodTemplate", fields)
    }

    fn toleration(toleration: &Toleration) -> String {
        let Toleration { key, operator, value, effect, toleration_seconds } = toleration;
        let fields = [
            ("key", option(key.as_deref().map(quoted))),
            ("operator", operator.as_str().to_owned()),
            ("value", option(value.as_deref().map(quoted))),
            ("effect", option(effect.map(|effect| effect.as_str().to_owned()))),
            ("toleration_seconds", option(toleration_seconds.map(|seconds| seconds.to_string()))),
        ];
        record("Toleration", fields)
    }

    pub fn domains(domains: &[FailureDomainKey]) -> String {
        list(domains.iter().map(|domain| match domain {
            FailureDomainKey::Zone => "Zone".to_owned(),
            FailureDomainKey::Hostname => "Hostname".to_owned(),
        }))
    }

    pub fn network(network: &NetworkIntent) -> String {
        let peers = |peers: &[NetworkPeer]| list(peers.iter().map(peer));
        format!("{} {}", peers(&network.allow_from), peers(&network.monitoring_from))
    }

    fn peer(peer: &NetworkPeer) -> String {
        let NetworkPeer { namespace_selector, pod_selector, cidr } = peer;
        let labels = |labels: &Labels| record("Labels", [("match_labels", map(&labels.match_labels))]);
        let fields = [
            ("namespace_selector", option(namespace_selector.as_ref().map(labels))),
            ("pod_selector", option(pod_selector.as_ref().map(labels))),
            ("cidr", option(cidr.as_deref().map(quoted))),
        ];
        record("NetworkPeer", fields)
    }

    fn quoted(text: &str) -> String {
        format!("{text:?}")
    }

    fn option(text: Option<String>) -> String {
        text.map_or_else(|| "None".to_owned(), |text| format!("Some({text})"))
    }

    fn list(items: impl Iterator<Item = String>) -> String {
        format!("[{}]", items.collect::<Vec<_>>().join(", "))
    }

    fn map(entries: &BTreeMap<String, String>) -> String {
        let entries = entries.iter().map(|(key, value)| format!("{}: {}", quoted(key), quoted(value)));
        format!("{{{}}}", entries.collect::<Vec<_>>().join(", "))
    }

    fn record<const N: usize>(name: &str, fields: [(&str, String); N]) -> String {
        let fields = fields.map(|(name, text)| format!("{name}: {text}"));
        format!("{name} {{ {} }}", fields.join(", "))
    }
}

#[cfg(test)]
mod tests {
    use quorate_api::ConsistentCluster;
    use serde_json::json;

    use super::*;
    use crate::model::intent::Intent;
    use crate::model::observation::Observation;
    use crate::model::observation::SharedObjects;

    const HOME: &str = "quorate-system";

    fn hashes(spec: &Value, defaults: Option<Defaults>) -> [String; 3] {
        let object = json!({"apiVersion": "quorate.dev/v1alpha1", "kind": "ConsistentCluster",
            "metadata": {"name": "orders", "uid": "2f1c"}, "spec": spec});
        let cluster: ConsistentCluster = serde_json::from_value(object).expect("a resource");
        let objects = SharedObjects { defaults, ..SharedObjects::default() };
        match Intent::of(&cluster).with_defaults(&Observation { objects, ..Observation::default() }) {
            Intent::Run(run) => [run.template_hash(), run.objects_hash(), run.policy_hash(HOME).unwrap_or_default()],
            other => panic!("{other:?}"),
        }
    }

    /// A spec that sets every field of the first release, and uses every kind of value.
    fn everything() -> Value {
        json!({
            "image": "registry.example/node:1",
            "timing": {"profile": "Custom", "heartbeat": "60ms", "election": "300ms"},
            "resources": {"requests": {"cpu": "500m", "memory": "1Gi"}, "limits": {"cpu": "2", "memory": "4Gi"}},
            "topology": {"failureDomainKeys": ["kubernetes.io/hostname"], "podAntiAffinity": "Required"},
            "options": {"quotaBackendBytes": "1Gi"},
            "podTemplate": {
                "nodeSelector": {"disk": "fast", "arch": "arm64"},
                "tolerations": [
                    {"key": "stateful", "operator": "Equal", "value": "yes", "effect": "NoExecute", "tolerationSeconds": 30},
                    {"operator": "Exists", "effect": "NoSchedule"}, {"key": "spot", "operator": "Exists"},
                ],
                "priorityClassName": "data",
            },
            "tls": {
                "client": {"mode": "Preferred", "secretRef": {"name": "clients"}},
                "peer": {"mode": "Required", "certManager": {"issuerRef": {"name": "house", "kind": "ClusterIssuer"}}},
            },
            "network": {
                "policy": "Enabled",
                "allowFrom": [{"cidr": "192.0.2.0/24"}, {"podSelector": {"matchLabels": {"app": "shop", "tier": "web"}}}],
                "monitoringFrom": [{"namespaceSelector": {"matchLabels": {}}, "podSelector": {"matchLabels": {"app": "vm"}}}],
            },
        })
    }

    /// Running clusters store these hashes. If a hash changed, an operator upgrade would restart all their members. If
    /// this test fails, revert the change to the text that is hashed. Never update the expected values.
    #[test]
    fn the_template_object_and_policy_hashes_of_running_clusters_never_change() {
        let plain = json!({"image": "registry.example/node:1"});
        for (spec, defaults, known) in [
            (&plain, Some(Defaults::V1), ["c3fb928ec21eb37a", "79b0edd67d2d4e4a", ""]),
            (&plain, Some(Defaults::V2), ["e4bdddae2a509390", "3856be944ec64269", "6bc63a5a20194da5"]),
            (&plain, Some(Defaults::V3), ["b00cc154cd9543d6", "3856bd944ec640b6", "6bc63a5a20194da5"]),
            (&everything(), Some(Defaults::V3), ["99b2c47d74778eeb", "3856bd944ec640b6", "6fba3797bdbc849b"]),
        ] {
            assert_eq!(hashes(spec, defaults), known, "{defaults:?} {spec}");
        }
    }

    #[test]
    fn compaction_retention_changes_the_template_hash() {
        let of = |spec: Value, defaults| hashes(&spec, Some(defaults))[0].clone();
        let (plain, edited) = (json!({}), json!({"options": {"autoCompactionRetention": "1h"}}));
        for defaults in [Defaults::V1, Defaults::V3, Defaults::V4] {
            assert_ne!(of(plain.clone(), defaults), of(edited.clone(), defaults), "{defaults:?}");
        }
        let never = json!({"options": {"autoCompactionRetention": "0"}});
        assert_ne!(of(never, Defaults::V4), of(plain, Defaults::V4), "new clusters default to a retention of 30m");
    }

    #[test]
    fn request_log_and_revocation_list_settings_change_the_template_hash_only_if_set() {
        let of = |spec: Value| hashes(&spec, Some(Defaults::V4))[0].clone();
        let list = json!({"revocationListSecretRef": {"name": "revoked"}});
        let edited = [
            json!({}),
            json!({"options": {"auditLogLevel": "writes"}}),
            json!({"options": {"auditLogLevel": "writes", "auditLogPrefixes": ["shop/"]}}),
            json!({"options": {"slowRequestThreshold": "1s"}}),
            json!({"tls": {"client": list}}),
            json!({"tls": {"peer": list}}),
        ];
        let distinct: std::collections::BTreeSet<String> = edited.iter().cloned().map(of).collect();
        assert_eq!(distinct.len(), edited.len());
        assert_eq!(of(json!({"options": {"auditLogPrefixes": []}})), of(json!({})));
    }

    #[test]
    fn empty_security_context_changes_the_template_hash() {
        let of = |pods: Value| hashes(&json!({"podTemplate": pods}), None)[0].clone();
        assert_ne!(of(json!({"securityContext": {}})), of(json!({})));
    }

    #[test]
    fn newer_fields_are_hashed_by_value_and_only_if_set() {
        let hash = |value: &Value| Text::default().part("template/1").field("podTemplate.metadata", value).hash();
        let without = Text::default().part("template/1").hash();
        for unset in [json!(null), json!({}), json!([]), json!(""), json!(false)] {
            assert_eq!(hash(&unset), without, "{unset}");
        }
        let (one, other) = (r#"{"b": {"x": 1, "y": null}, "a": [true]}"#, r#"{"a": [true], "b": {"x": 1}}"#);
        let read = |text: &str| serde_json::from_str::<Value>(text).expect("JSON");
        assert_eq!(hash(&read(one)), hash(&read(other)), "field order and null fields are ignored");
        assert_ne!(hash(&read(one)), without);
        assert_ne!(hash(&json!({"a": "b"})), hash(&json!({"a": "c"})));
        assert_ne!(hash(&json!(["a", "b"])), hash(&json!(["b", "a"])), "the order of a list changes the hash");
        assert_ne!(
            hash(&json!({"a": {}})),
            hash(&json!({"a": null})),
            "an empty selector matches everything, unlike an absent one"
        );
    }
}
