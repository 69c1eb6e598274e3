//! The location of a backup repository, shared by the backup resources and by restores.

use kube_derive::KubeSchema;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::SecretRef;
use crate::rules;

/// A bucket or volume that holds backups. Each cluster uses the folder NAMESPACE/NAME in it.
#[derive(KubeSchema, Serialize, Deserialize, Debug, Clone, PartialEq, Eq, Default)]
#[serde(rename_all = "camelCase")]
#[x_kube(
    validation = Rule::new("has(self.url) != has(self.claimName)").message("set exactly one of url and claimName"),
    validation = Rule::new("!has(self.url) || has(self.credentialsSecretRef) || has(self.workloadIdentity)")
        .message("object storage needs credentialsSecretRef or workloadIdentity")
)]
pub struct BackupRepository {
    /// Object storage, as s3://BUCKET/PREFIX, gs://BUCKET/PREFIX or az://CONTAINER/PREFIX. The bucket must exist.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 1024), pattern(r"^(s3|gs|az)://[^/@?#\s]+(/[^?#]*)?$"))]
    pub url: Option<String>,
    /// PersistentVolumeClaim in this namespace, instead of url.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253))]
    pub claim_name: Option<String>,
    /// URL of the storage service, such as https://minio.storage:9000. Defaults to the cloud provider's.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 1024), pattern(r"^https?://[^@\s]+$"))]
    pub endpoint: Option<String>,
    /// S3 region. Defaults to us-east-1.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 64))]
    pub region: Option<String>,
    /// Whether S3 requests have the bucket in the path rather than in the host name. Defaults to true if endpoint is
    /// set.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub path_style: Option<bool>,
    /// A Secret with PEM certificates that are trusted for the endpoint, in addition to the public CAs. The key within
    /// the Secret defaults to ca.crt.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ca_secret_ref: Option<SecretFileRef>,
    /// Secret whose keys are the provider's environment variables, such as AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub credentials_secret_ref: Option<SecretRef>,
    /// Obtains credentials from the cloud provider.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub workload_identity: Option<WorkloadIdentity>,
    /// A Secret with encryption keys of at least 32 characters, one per line. The first encryption key is used to
    /// encrypt, and all of them are used to decrypt. The key within the Secret defaults to encryption.key.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub encryption_secret_ref: Option<SecretFileRef>,
    /// Time limit of one storage request, including retries. Defaults to 60s.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 32), transform = rules::duration)]
    pub timeout: Option<String>,
}

#[derive(JsonSchema, Serialize, Deserialize, Debug, Clone, PartialEq, Eq, Default)]
pub struct SecretFileRef {
    /// Name of a Secret in this namespace.
    #[schemars(length(min = 1, max = 253))]
    pub name: String,
    /// Key within the Secret.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 253), pattern(r"^[-._a-zA-Z0-9]+$"))]
    pub key: Option<String>,
}

#[derive(JsonSchema, Serialize, Deserialize, Debug, Clone, PartialEq, Eq, Default)]
#[serde(rename_all = "camelCase")]
pub struct WorkloadIdentity {
    /// ServiceAccount in this namespace that is bound to a cloud identity.
    #[schemars(length(min = 1, max = 253))]
    pub service_account_name: String,
}

impl BackupRepository {
    /// The repository's URL, or the name of its PersistentVolumeClaim.
    pub fn location(&self) -> &str {
        self.url.as_deref().or(self.claim_name.as_deref()).unwrap_or_default().trim_end_matches('/')
    }

    /// The Secrets that this repository uses, as pairs of field name and Secret name.
    pub fn secrets(&self) -> impl Iterator<Item = (&'static str, &str)> {
        let all = [
            ("credentialsSecretRef", self.credentials_secret_ref.as_ref().map(|secret| &secret.name)),
            ("caSecretRef", self.ca_secret_ref.as_ref().map(|secret| &secret.name)),
            ("encryptionSecretRef", self.encryption_secret_ref.as_ref().map(|secret| &secret.name)),
        ];
        all.into_iter().filter_map(|(field, name)| Some((field, name?.as_str())))
    }
}
