//! One pass over the users of a cluster.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::Namespace;
use kube::api::ListParams;
use kube::core::DeserializeGuard;
use kube::runtime::events::EventType;
use kube::{Api, Resource, ResourceExt};
use quorate_api::ConsistentCluster;
use quorate_api::user::ConsistentUser;
use quorate_plan::ClusterKey;
use quorate_plan::users::{
    CatalogChange, CredentialRecord, RotationCause, UserCatalog, UserProblem, ValidatedUser, login_name,
};

use super::publish::cluster_reference;
use super::quota::ClusterQuotas;
use super::secret::{UserSecret, random};
use super::{UserController, UserTarget};
use crate::auth::AuthAdministrator;
use crate::clock;
use crate::kubernetes::certificates::ConnectionEntries;
use crate::kubernetes::client::request::timed;

/// A connection to a reachable cluster, with the cluster's logins and roles as of the start of the pass.
struct CatalogSession {
    administrator: AuthAdministrator,
    catalog: UserCatalog,
    quotas: ClusterQuotas,
}

impl CatalogSession {
    async fn apply(&self, changes: Vec<CatalogChange>, password: Option<&str>) -> Result<(), UserProblem> {
        for change in changes {
            self.administrator.change(change, password).await.map_err(|status| member_failure(&status))?;
        }
        Ok(())
    }
}

fn member_failure(status: &tonic::Status) -> UserProblem {
    UserProblem::Failed(format!("a request to the cluster failed: {}", status.message()))
}

pub(super) fn api_failure(action: &str, error: &kube::Error) -> UserProblem {
    match error {
        kube::Error::Api(status) => UserProblem::Failed(format!("cannot {action}: {}", status.message)),
        other => UserProblem::Failed(format!("cannot {action}: {other}")),
    }
}

impl UserController {
    pub async fn reconcile(
        &self,
        key: &ClusterKey,
        target: Option<&UserTarget>,
        has_users: bool,
    ) -> Result<(), UserProblem> {
        let Some(target) = target else { return self.report_missing_cluster(key).await };
        if !has_users && target.authentication.is_err() {
            return Ok(());
        }
        if target.is_replica {
            return self.reconcile_on_replica(key, target).await;
        }
        // Read the cluster's logins before listing the ConsistentUsers. With this order, a ConsistentUser that has a login but is
        // missing from the list must have been deleted, rather than just created.
        let mut session = self.open(target).await;
        let (users, declared) = self.list(key, Some(target)).await?;
        let maintained = match &session {
            Ok(session) => self.maintain(target, session, declared.as_ref()).await,
            // No retry is needed, because another pass is triggered when the cluster becomes available again.
            Err(_) if target.authentication.is_err() => Ok(()),
            Err(problem) => Err(problem.clone()),
        };
        if users.is_empty() {
            return maintained;
        }
        let entries = ConnectionEntries::read(&self.client, &target.cluster, target.uses_tls, self.lifetimes).await;
        let is_enforced = target.authentication.as_ref().is_ok_and(|report| report.enabled);
        for user in &users {
            let revoked = match &mut session {
                Ok(session) => self.revoke_predecessor(user, session).await,
                Err(_) => Ok(()),
            };
            // Apply the quota first, so that a new user's credentials are limited from the start. A failure here does not block the
            // renewal of credentials.
            let quota = match (&session, ValidatedUser::of(user)) {
                (Ok(session), Ok(validated)) => Some(session.quotas.apply(&validated).await),
                _ => None,
            };
            let outcome = match revoked {
                Ok(()) => self.reconcile_user(user, &session, &entries).await,
                Err(problem) => Err(problem),
            };
            self.write_status(user, &outcome, quota.as_ref(), is_enforced).await;
        }
        maintained
    }

    /// Updates the status of the ConsistentUsers whose cluster does not exist. A missing `UserTarget` does not prove that: the cluster
    /// may not have been observed yet, or may belong to another operator.
    async fn report_missing_cluster(&self, key: &ClusterKey) -> Result<(), UserProblem> {
        let api = Api::<ConsistentCluster>::namespaced(self.client.clone(), &key.namespace);
        let found = timed(api.get_metadata_opt(&key.name)).await.map_err(|e| api_failure("read the cluster", &e))?;
        if found.is_none_or(|cluster| cluster.metadata.deletion_timestamp.is_some()) {
            for user in self.list(key, None).await?.0 {
                self.write_status(&user, &Err(UserProblem::ClusterNotFound), None, false).await;
            }
        }
        Ok(())
    }

    async fn open(&self, target: &UserTarget) -> Result<CatalogSession, UserProblem> {
        let channel = self.admin_channel(target)?;
        let administrator = AuthAdministrator::new(channel.clone());
        let api = Api::<Namespace>::all(self.client.clone());
        let namespace = timed(api.get_metadata(&target.cluster.identity.namespace)).await;
        let uid = namespace.map_err(|e| api_failure("read the namespace", &e))?.uid().unwrap_or_default();
        let catalog = administrator.catalog(uid).await.map_err(|status| member_failure(&status))?;
        Ok(CatalogSession { administrator, catalog, quotas: ClusterQuotas::read(channel).await? })
    }

    /// Returns the cluster's ConsistentUsers, and the names of the users whose logins must not be revoked. The set of names is `None`
    /// if the CRD is missing or the operator lacks permission to list ConsistentUsers.
    pub(super) async fn list(
        &self,
        key: &ClusterKey,
        target: Option<&UserTarget>,
    ) -> Result<(Vec<ConsistentUser>, Option<BTreeSet<String>>), UserProblem> {
        let api = Api::<DeserializeGuard<ConsistentUser>>::namespaced(self.client.clone(), &key.namespace);
        let mut found = match timed(api.list(&ListParams::default())).await {
            Ok(list) => list.items,
            Err(kube::Error::Api(status)) if matches!(status.code, 403 | 404) => return Ok((Vec::new(), None)),
            Err(error) => return Err(api_failure("list ConsistentUsers", &error)),
        };
        found.retain(|user| user.meta().deletion_timestamp.is_none());
        let is_own = |user: &DeserializeGuard<ConsistentUser>| {
            !user.0.as_ref().is_ok_and(|user| user.spec.cluster_name != key.name)
        };
        // A promoted replica has the logins of its former primary, and the ConsistentUsers of that primary may also be in this
        // namespace. A cluster with `spec.replica` therefore keeps the logins of all ConsistentUsers in the namespace.
        let has_peer = target.is_some_and(|target| target.cluster.replica.is_some());
        let declared = found.iter().filter(|user| has_peer || is_own(user)).map(ResourceExt::name_any).collect();
        found.retain(is_own);
        Ok((found.into_iter().filter_map(|user| user.0.ok()).collect(), Some(declared)))
    }

    /// Revokes the logins of deleted users and deletes their quotas. Also applies the permissions that the spec grants to other
    /// clusters.
    async fn maintain(
        &self,
        target: &UserTarget,
        session: &CatalogSession,
        declared: Option<&BTreeSet<String>>,
    ) -> Result<(), UserProblem> {
        let cluster = cluster_reference(&target.cluster.identity);
        let (changes, inherited) = declared.map(|declared| session.catalog.prune(declared)).unwrap_or_default();
        session.apply(changes.clone(), None).await?;
        for change in changes {
            if let CatalogChange::DeleteLogin(login) = change {
                let note = format!("{login} is revoked because its ConsistentUser no longer exists");
                self.event(&cluster, EventType::Normal, "UserRevoked", note).await;
            }
        }
        let orphaned = declared.map(|declared| session.catalog.orphaned_quotas(&session.quotas.observed, declared));
        for name in orphaned.unwrap_or_default() {
            session.quotas.delete(name).await?;
        }
        self.warn_of_inherited(&cluster, inherited).await;
        match target.cluster.authentication.as_ref().filter(|_| !target.cluster.paused) {
            Some(spec) => session.apply(session.catalog.authorize_participants(spec), None).await,
            None => Ok(()),
        }
    }

    /// Handles a ConsistentUser that was deleted and recreated between two passes, by revoking the logins of the deleted resource.
    /// Those logins must not receive the new resource's permissions. They must also be revoked even if the new resource cannot be
    /// reconciled.
    async fn revoke_predecessor(
        &self,
        resource: &ConsistentUser,
        session: &mut CatalogSession,
    ) -> Result<(), UserProblem> {
        let logins: Vec<String> = session.catalog.own_logins_of(&resource.name_any()).cloned().collect();
        if logins.is_empty() || resource.status.as_ref().is_some_and(|status| status.username.is_some()) {
            return Ok(());
        }
        if let Ok(user) = ValidatedUser::of(resource) {
            match UserSecret::read(&self.client, resource, &user).await {
                // The Secret belongs to this ConsistentUser, so the resource was not recreated. Only its status is missing.
                Ok((_, Some(_))) => return Ok(()),
                Ok((_, None)) | Err(UserProblem::SecretConflict(_)) => {}
                Err(unreadable) => return Err(unreadable),
            }
        }
        for login in logins {
            session.apply(vec![CatalogChange::DeleteLogin(login.clone())], None).await?;
            session.catalog.logins.remove(&login);
            let note = format!("{login} is revoked because it is not in the Secret of this new ConsistentUser");
            self.event(&resource.object_ref(&()), EventType::Normal, "UserRevoked", note).await;
        }
        Ok(())
    }

    /// Reconciles one user. It first adds the new login, then writes the Secret, and finally deletes the old logins. With this order,
    /// the Secret stays valid wherever the pass is interrupted.
    async fn reconcile_user(
        &self,
        resource: &ConsistentUser,
        session: &Result<CatalogSession, UserProblem>,
        entries: &Result<ConnectionEntries<'_>, String>,
    ) -> Result<(ValidatedUser, CredentialRecord), UserProblem> {
        let user = ValidatedUser::of(resource)?;
        if let Ok(session) = session {
            session.apply(session.catalog.authorize(&user), None).await?;
        }
        let entries = entries.as_ref().map_err(|fault| UserProblem::Failed(fault.clone()))?;
        let (mut secret, stored) = UserSecret::read(&self.client, resource, &user).await?;
        let method = user.choose_method(stored.as_ref().map(|record| record.method), entries.can_issue())?;
        let session = match session {
            Ok(session) => session,
            Err(problem) => {
                // Renew the certificate even though the cluster is unreachable, because the certificate can expire while the cluster is
                // down or scaled to zero.
                if let Some(record) = &stored {
                    secret.render(resource, record, entries)?;
                    secret.write().await?;
                }
                return Err(problem.clone());
            }
        };
        let now_ms = clock::now_ms();
        let fresh = (login_name(&user.name, u32::from_le_bytes(random()?)), method);
        let (mut record, cause) = if let Some(record) = stored {
            match record.rotation_due(&user, method, secret.password().is_some(), now_ms) {
                None => (record, None),
                cause => (record.rotated(&user, fresh, now_ms), cause),
            }
        } else {
            let published = resource.status.as_ref().and_then(|status| status.username.as_deref());
            (
                CredentialRecord::first(&user, fresh, &session.catalog, published, now_ms),
                Some(RotationCause::SecretMissing),
            )
        };
        record.expire(&user, now_ms);
        secret.render(resource, &record, entries)?;
        if cause.is_some() {
            secret.reset_password(method)?;
            // Dry-run the write of the Secret before creating the login. Otherwise, if the write is always rejected, for example by a
            // quota, every pass would leave an unused login behind.
            secret.dry_run().await?;
        }
        session.apply(session.catalog.admit(&user, &record.login), secret.password()).await?;
        secret.write().await?;
        if let Some(cause) = cause {
            let note = format!("Secret {} now holds the credentials of {} ({cause:?})", user.secret_name, record.login);
            self.event(&resource.object_ref(&()), EventType::Normal, "CredentialsIssued", note).await;
        }
        session.apply(session.catalog.retire(&user, &record), None).await?;
        Ok((user, record))
    }
}
