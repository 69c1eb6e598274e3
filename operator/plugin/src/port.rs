//! Chooses the member port and the certificate for a command.

use std::collections::BTreeMap;

use anyhow::{Context, Result};
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;
use kube::{Api, ResourceExt};
use quorate_api::{TlsMode, names};
use quorate_operator::kubernetes::render::objects::{ADMIN_PORT, CLIENT_PORT, parse_tls_modes};
use quorate_plan::TlsModes;

use crate::connect::{Connection, OwnedObjects, explain};

pub struct MemberPort {
    pub number: u16,
    pub uses_tls: bool,
    secret: String,
}

impl MemberPort {
    pub fn client(found: &OwnedObjects) -> MemberPort {
        MemberPort::new(found, CLIENT_PORT, |modes| modes.client, names::client_secret)
    }

    /// Chooses a port with full access. If authentication is enabled, that is the admin port, which needs no login.
    pub fn privileged(found: &OwnedObjects) -> MemberPort {
        if found.cluster.status.as_ref().is_some_and(|status| status.authentication_enabled) {
            MemberPort::admin(found)
        } else {
            MemberPort::client(found)
        }
    }

    pub fn admin(found: &OwnedObjects) -> MemberPort {
        MemberPort::new(found, ADMIN_PORT, TlsModes::admin, names::admin_secret)
    }

    fn new(found: &OwnedObjects, number: i32, mode: fn(TlsModes) -> TlsMode, secret: fn(&str) -> String) -> MemberPort {
        let annotations = found.pods.iter().map(|pod| pod.annotations().get(names::ANNOTATION_TLS).map(String::as_str));
        MemberPort {
            number: u16::try_from(number).expect("a port fits 16 bits"),
            uses_tls: annotations.map(parse_tls_modes).any(|modes| mode(modes) != TlsMode::Disabled),
            secret: secret(&found.cluster.name_any()),
        }
    }

    /// Returns the data of the Secret that holds a client certificate for this port.
    pub async fn certificate(&self, connection: &Connection) -> Result<BTreeMap<String, ByteString>> {
        let name = &self.secret;
        let api: Api<Secret> = Api::namespaced(connection.client.clone(), &connection.namespace);
        let secret = api.get_opt(name).await.map_err(|e| explain(&e, &format!("read Secret {name}")))?;
        secret.and_then(|secret| secret.data).with_context(|| {
            format!("there is no Secret {name}; set ETCDCTL_CACERT, ETCDCTL_CERT and ETCDCTL_KEY to the files of a client certificate")
        })
    }
}
