//! The Secret of a ConsistentUser, which is the only copy of its credentials.

use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;
use kube::api::PostParams;
use kube::{Api, Client, Resource, ResourceExt};
use quorate_api::names;
use quorate_api::user::{ConsistentUser, LABEL_USER, LoginMethod, SecretKeys};
use quorate_plan::users::{CredentialRecord, UserProblem, ValidatedUser};
use ring::rand::{SecureRandom, SystemRandom};
use serde_json::json;

use super::reconcile::api_failure;
use crate::kubernetes::certificates::ConnectionEntries;
use crate::kubernetes::client::request::{MANAGER, timed};

const USERNAME: &str = "username";
const PASSWORD: &str = "password";
/// The annotation on a user's Secret that lists, as JSON, the current login and the replaced logins that are still
/// valid. See [`CredentialRecord`].
const ANNOTATION_RECORD: &str = "quorate.dev/credentials";
/// The annotation on a user's Secret that holds a digest of the password, which is used to detect edits. The password
/// has 192 random bits, so the digest does not reveal it.
const ANNOTATION_CHECKSUM: &str = "quorate.dev/password-checksum";
/// The annotation on a user's Secret that lists the label and annotation keys copied from `spec.secretMetadata`, so
/// that they can be removed later.
const ANNOTATION_KEYS: &str = "quorate.dev/metadata-keys";

/// The annotation on a user's Secret that records `spec.secretKeys` as of the last write.
const ANNOTATION_KEY_NAMES: &str = "quorate.dev/key-names";

/// Renames entries of a Secret. All are removed before any is inserted, because one entry may take the former name of
/// another.
fn rename<'a>(secret: &mut Secret, names: impl IntoIterator<Item = (&'a str, &'a str)>) {
    let Some(data) = &mut secret.data else { return };
    let moved: Vec<_> = names.into_iter().filter_map(|(from, to)| Some((to.to_owned(), data.remove(from)?))).collect();
    data.extend(moved);
}

/// Gives the entries of a stored Secret their default names.
fn with_default_names(mut secret: Secret) -> Secret {
    let recorded = secret.annotations_mut().remove(ANNOTATION_KEY_NAMES);
    let keys: SecretKeys = recorded.and_then(|text| serde_json::from_str(&text).ok()).unwrap_or_default();
    rename(&mut secret, keys.names().map(|(default, chosen)| (chosen, default)));
    secret
}

fn with_chosen_names(mut secret: Secret, keys: &SecretKeys) -> Secret {
    if *keys != SecretKeys::default() {
        rename(&mut secret, keys.names());
        secret.annotations_mut().insert(ANNOTATION_KEY_NAMES.to_owned(), json!(keys).to_string());
    }
    secret
}

pub(super) fn random<const N: usize>() -> Result<[u8; N], UserProblem> {
    let mut bytes = [0; N];
    SystemRandom::new().fill(&mut bytes).map_err(|_| UserProblem::Failed("cannot generate random bytes".to_owned()))?;
    Ok(bytes)
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn checksum(password: &str) -> String {
    hex(&ring::digest::digest(&ring::digest::SHA256, password.as_bytes()).as_ref()[..8])
}

/// A user's Secret. It does not implement `Debug`, so that credentials cannot be logged.
pub(super) struct UserSecret {
    api: Api<Secret>,
    stored: Option<Secret>,
    /// The new content, with the default names of the keys.
    draft: Secret,
    keys: SecretKeys,
}

impl UserSecret {
    /// Reads the user's Secret. A Secret without an owner reference, as after a restore by Velero, is adopted if its
    /// credential annotation belongs to this user.
    pub async fn read(
        client: &Client,
        resource: &ConsistentUser,
        user: &ValidatedUser,
    ) -> Result<(UserSecret, Option<CredentialRecord>), UserProblem> {
        let name = &user.secret_name;
        let api = Api::<Secret>::namespaced(client.clone(), &resource.namespace().unwrap_or_default());
        let stored = timed(api.get_opt(name)).await.map_err(|e| api_failure(&format!("read Secret {name}"), &e))?;
        let mut draft = with_default_names(stored.clone().unwrap_or_default());
        draft.metadata.name = Some(name.clone());
        let record = draft.annotations().get(ANNOTATION_RECORD).and_then(|text| serde_json::from_str(text).ok());
        let record = record.filter(|record: &CredentialRecord| record.belongs_to(user));
        let is_ours = match draft.owner_references() {
            [] => stored.is_none() || record.is_some(),
            owners => owners.iter().any(|owner| Some(&owner.uid) == resource.metadata.uid.as_ref()),
        };
        if !is_ours {
            return Err(UserProblem::SecretConflict(name.clone()));
        }
        Ok((UserSecret { api, stored, draft, keys: resource.spec.secret_keys.clone() }, record))
    }

    /// Returns the generated password, or `None` if it was edited or removed.
    pub fn password(&self) -> Option<&str> {
        let password = std::str::from_utf8(&self.draft.data.as_ref()?.get(PASSWORD)?.0).ok()?;
        (*self.draft.annotations().get(ANNOTATION_CHECKSUM)? == checksum(password)).then_some(password)
    }

    pub fn reset_password(&mut self, method: LoginMethod) -> Result<(), UserProblem> {
        self.draft.annotations_mut().remove(ANNOTATION_CHECKSUM);
        if method == LoginMethod::Password {
            let password = hex(&random::<24>()?);
            self.draft.annotations_mut().insert(ANNOTATION_CHECKSUM.to_owned(), checksum(&password));
            self.draft.data.get_or_insert_default().insert(PASSWORD.to_owned(), ByteString(password.into_bytes()));
        }
        Ok(())
    }

    /// Updates the in-memory draft of the Secret. Entries, labels and annotations that others added are kept.
    pub fn render(
        &mut self,
        resource: &ConsistentUser,
        record: &CredentialRecord,
        entries: &ConnectionEntries<'_>,
    ) -> Result<(), UserProblem> {
        let draft = &mut self.draft;
        let data = draft.data.get_or_insert_default();
        entries.update(data, &record.login).map_err(UserProblem::Failed)?;
        match record.method {
            LoginMethod::Password => {
                drop(data.insert(USERNAME.to_owned(), ByteString(record.login.clone().into_bytes())))
            }
            LoginMethod::Certificate => data.retain(|key, _| key != USERNAME && key != PASSWORD),
        }
        let applied = draft.annotations().get(ANNOTATION_KEYS).and_then(|text| serde_json::from_str(text).ok());
        let [old_labels, old_annotations]: [Vec<String>; 2] = applied.unwrap_or_default();
        let wanted = &resource.spec.secret_metadata;
        let labels = draft.labels_mut();
        labels.retain(|key, _| !old_labels.contains(key));
        labels.extend(wanted.labels.clone());
        labels.insert(names::LABEL_MANAGED_BY.to_owned(), names::MANAGED_BY.to_owned());
        labels.insert(LABEL_USER.to_owned(), resource.name_any());
        let annotations = draft.annotations_mut();
        annotations.retain(|key, _| !old_annotations.contains(key));
        annotations.extend(wanted.annotations.clone());
        let keys = [&wanted.labels, &wanted.annotations].map(|map| map.keys().collect::<Vec<_>>());
        annotations.insert(ANNOTATION_KEYS.to_owned(), json!(keys).to_string());
        annotations.insert(ANNOTATION_RECORD.to_owned(), json!(record).to_string());
        if draft.owner_references().is_empty() {
            draft.owner_references_mut().extend(resource.controller_owner_ref(&()));
        }
        Ok(())
    }

    /// Writes the draft of the Secret if it differs from the stored Secret. Fails if the stored Secret has changed
    /// since it was read.
    pub async fn write(&self) -> Result<(), UserProblem> {
        self.send(false).await
    }

    pub async fn dry_run(&self) -> Result<(), UserProblem> {
        self.send(true).await
    }

    async fn send(&self, dry_run: bool) -> Result<(), UserProblem> {
        let (name, params) = (self.draft.name_any(), PostParams { dry_run, field_manager: Some(MANAGER.to_owned()) });
        let wanted = with_chosen_names(self.draft.clone(), &self.keys);
        let result = match &self.stored {
            Some(stored) if *stored == wanted => return Ok(()),
            Some(_) => timed(self.api.replace(&name, &params, &wanted)).await,
            None => timed(self.api.create(&params, &wanted)).await,
        };
        result.map(drop).map_err(|error| api_failure(&format!("write Secret {name}"), &error))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn renamed_keys_are_read_back_even_if_one_takes_the_name_of_another() {
        let entries =
            |pairs: [(&str, &str); 3]| pairs.map(|(key, value)| (key.to_owned(), ByteString(value.into()))).into();
        let data = Some(entries([("ca.crt", "authority"), ("tls.crt", "leaf"), ("other", "kept")]));
        let keys =
            SecretKeys { ca: Some("tls.crt".into()), certificate: Some("client.crt".into()), ..SecretKeys::default() };
        let stored = with_chosen_names(Secret { data: data.clone(), ..Secret::default() }, &keys);
        assert_eq!(stored.data, Some(entries([("tls.crt", "authority"), ("client.crt", "leaf"), ("other", "kept")])));
        assert_eq!(with_default_names(stored).data, data);
    }
}
