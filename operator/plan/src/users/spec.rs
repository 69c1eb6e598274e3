//! Validates a ConsistentUser and `spec.authentication`.

use quorate_api::units;
use quorate_api::user::{
    ANNOTATION_ROTATE, ClusterAuthentication, ConsistentUser, ConsistentUserSpec, DeclaredPermission, LoginMethod,
};

use super::catalog::{RoleGrants, grants};
use super::status::UserProblem;
use crate::pods::{check_annotations, check_labels, is_name};

#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ValidatedUser {
    pub name: String,
    pub cluster: String,
    pub secret_name: String,
    pub grants: RoleGrants,
    pub superuser: bool,
    pub method: Option<LoginMethod>,
    pub interval_ms: Option<u64>,
    pub grace_ms: u64,
    /// The value of [`ANNOTATION_ROTATE`].
    pub rotate: Option<String>,
}

impl ValidatedUser {
    /// # Errors
    /// Every problem of the spec, each with field, value and remedy.
    pub fn of(user: &ConsistentUser) -> Result<ValidatedUser, UserProblem> {
        let ConsistentUserSpec { cluster_name, permissions, superuser, method, secret_name, secret_metadata, rotation } =
            &user.spec;
        let name = user.metadata.name.clone().unwrap_or_default();
        let mut problems = Vec::new();
        let secret_name = secret_name.clone().unwrap_or_else(|| format!("{name}-credentials"));
        if !is_name(&secret_name) {
            problems.push(format!("spec.secretName is {secret_name:?}; use lower-case letters, digits, '-' and '.'"));
        }
        check_permissions("spec.permissions", permissions, &mut problems);
        check_labels("spec.secretMetadata.labels", &secret_metadata.labels, &mut problems);
        check_annotations("spec.secretMetadata.annotations", &secret_metadata.annotations, &mut problems);
        let grace = rotation.grace_period.as_deref().unwrap_or("10m");
        let grace_ms = units::duration_ms(grace).unwrap_or_else(|| {
            problems.push(format!("spec.rotation.gracePeriod is {grace:?}; write a duration such as 10m"));
            0
        });
        let interval_ms = rotation.interval.as_deref().and_then(units::duration_ms);
        if let Some(interval) = rotation.interval.as_ref().filter(|_| interval_ms < Some(grace_ms.max(60_000))) {
            problems.push(format!(
                "spec.rotation.interval is {interval:?}; use at least 1m and at least the grace period of {grace}, or remove it"
            ));
        }
        if !problems.is_empty() {
            return Err(UserProblem::InvalidSpec(problems.join("; ")));
        }
        Ok(ValidatedUser {
            name,
            cluster: cluster_name.clone(),
            secret_name,
            grants: grants(permissions),
            superuser: *superuser,
            method: *method,
            interval_ms,
            grace_ms,
            rotate: user.metadata.annotations.as_ref().and_then(|all| all.get(ANNOTATION_ROTATE)).cloned(),
        })
    }

    /// The method to use now. A password that was chosen by default stays when TLS is enabled later.
    ///
    /// # Errors
    /// The spec requires a certificate that the operator cannot issue.
    pub fn choose_method(&self, current: Option<LoginMethod>, can_issue: bool) -> Result<LoginMethod, UserProblem> {
        match self.method {
            _ if can_issue => Ok(self.method.or(current).unwrap_or(LoginMethod::Certificate)),
            None | Some(LoginMethod::Password) => Ok(LoginMethod::Password),
            Some(LoginMethod::Certificate) => Err(UserProblem::InvalidSpec(format!(
                "spec.method is Certificate, but {} does not use client certificates from the operator; set it to Password",
                self.cluster
            ))),
        }
    }
}

pub(crate) fn check_authentication(authentication: Option<&ClusterAuthentication>, problems: &mut Vec<String>) {
    for (index, grant) in authentication.iter().flat_map(|spec| &spec.participants).enumerate() {
        let field = format!("spec.authentication.participants[{index}]");
        if grant.name.contains(['@', '*', '/', ' ']) {
            problems.push(format!("{field}.name is {:?}; use a name from status.participants", grant.name));
        }
        if let Some(user) = grant.user.as_ref().filter(|user| !is_name(user)) {
            problems.push(format!("{field}.user is {user:?}; name a ConsistentUser, or remove it to allow all"));
        }
        check_permissions(&format!("{field}.permissions"), &grant.permissions, problems);
    }
}

fn check_permissions(field: &str, permissions: &[DeclaredPermission], problems: &mut Vec<String>) {
    for (index, DeclaredPermission { prefix, key, .. }) in permissions.iter().enumerate() {
        if prefix.is_some() == key.is_some() || key.as_deref() == Some("") {
            problems.push(format!("{field}[{index}] must have exactly one of prefix and a non-empty key"));
        }
    }
}
