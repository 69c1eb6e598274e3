//! Identifies the caller of each RPC and enforces the RPC's [`AccessRule`] before the request is read.

use http::request::Parts;
use http::{Extensions, HeaderMap, HeaderName, header};
use quorate_state::{AuthError, Caller, Overview};
use ring::digest::{SHA256, digest};
use tonic::Status;
use tonic::metadata::MetadataMap;

use crate::api::request::status;
use crate::api::{Api, ForLearner};
use crate::auth::TokenRefusal;
use crate::auth::rules::AccessRule;
use crate::config::settings::PARTICIPANT_SECRET;
use crate::features::transactions::unix_ms;
use crate::features::transactions::wire::SECRET_HEADER;
use crate::tls::CallRights;

static TOKEN: HeaderName = HeaderName::from_static("token");
const BEARER: &[u8] = b"Bearer ";

/// Marks a request that arrived as JSON or WebSocket. As in etcd, its client certificate does not identify a user: browsers and
/// proxies present certificates on behalf of others.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PlainHttp;

fn token(headers: &HeaderMap) -> Option<&[u8]> {
    let value = headers.get(&TOKEN).or_else(|| headers.get(header::AUTHORIZATION))?.as_bytes();
    match value.split_at_checked(BEARER.len()) {
        Some((scheme, token)) if scheme.eq_ignore_ascii_case(BEARER) => Some(token),
        _ => Some(value),
    }
}

/// The participant name of the cluster that sent a request.
pub(crate) fn calling_cluster(overview: &Overview, headers: &HeaderMap, extensions: &Extensions) -> Option<String> {
    if let Some(CallRights::Participant(name)) = extensions.get() {
        return name.upgrade().map(|name| name.to_string());
    }
    // Comparing digests keeps the time independent of how much of a secret matches.
    let presented = digest(&SHA256, headers.get(SECRET_HEADER)?.as_bytes());
    let mut secrets = overview.catalog().settings(PARTICIPANT_SECRET);
    let (setting, _) = secrets.find(|(_, secret)| digest(&SHA256, secret.as_bytes()).as_ref() == presented.as_ref())?;
    Some(setting[PARTICIPANT_SECRET.len()..].to_owned())
}

fn enforce(rule: AccessRule, overview: &Overview, caller: &Caller, request: &Parts) -> Result<(), Status> {
    if !overview.catalog().auth().is_enabled() {
        return Ok(());
    }
    let checked = match rule {
        AccessRule::Open | AccessRule::InHandler => Ok(()),
        AccessRule::Identified if matches!(caller, Caller::Certificate { .. }) => Ok(()),
        AccessRule::Identified | AccessRule::User => overview.rights(caller).map(drop),
        AccessRule::Root | AccessRule::LocalRoot => overview.rights(caller).and_then(|rights| rights.root()),
        AccessRule::Participant => {
            return calling_cluster(overview, &request.headers, &request.extensions)
                .map(drop)
                .ok_or_else(unknown_cluster);
        }
        AccessRule::AdminPort => Err(AuthError::PermissionDenied),
    };
    checked.map_err(status::of_auth)
}

pub(crate) fn unknown_cluster() -> Status {
    Status::permission_denied(
        "etcdserver: permission denied: the participant has authentication enabled and does not recognize the calling cluster: \
         set participant-tls/NAME or participant-secret/NAME in both",
    )
}

impl Api {
    /// `None` if this member must catch up before it can judge the token.
    fn identify_caller(&self, overview: &Overview, request: &Parts) -> Option<Caller> {
        if let Some(token) = token(&request.headers) {
            return match self.options().authenticator.verify(token, overview, unix_ms()) {
                Ok(caller) => Some(caller),
                Err(TokenRefusal::Invalid) => Some(Caller::InvalidToken),
                Err(TokenRefusal::Ahead) => None,
            };
        }
        Some(match request.extensions.get() {
            Some(CallRights::Named(user)) if request.extensions.get::<PlainHttp>().is_none() => {
                Caller::Certificate { user: user.clone() }
            }
            _ => Caller::Anonymous,
        })
    }

    /// Whether the local state is too weak a basis for admitting a call.
    fn needs_quorum(&self, rule: AccessRule) -> bool {
        match rule {
            AccessRule::Root | AccessRule::Participant => true,
            AccessRule::User | AccessRule::InHandler => self.has_outdated_users(),
            AccessRule::Open | AccessRule::Identified | AccessRule::LocalRoot | AccessRule::AdminPort => false,
        }
    }

    /// The services as the request's caller, if the local state suffices to admit it. Otherwise use [`Api::admit_caller`].
    pub(super) fn admit_caller_now(&self, rule: AccessRule, request: &Parts) -> Option<Api> {
        if *self.caller() == Caller::System {
            return request.extensions.get::<PlainHttp>().is_none().then(|| self.clone());
        }
        if rule == AccessRule::Open {
            return Some(self.clone());
        }
        if rule == AccessRule::LocalRoot || self.needs_quorum(rule) {
            return None;
        }
        let overview = self.handle().overview();
        let caller = self.identify_caller(&overview, request)?;
        enforce(rule, &overview, &caller, request).ok()?;
        Some(self.acting_as(caller))
    }

    /// Refuses only on the latest state: this member may not have applied the login or grant that the caller has just made.
    pub(super) async fn admit_caller(&self, rule: AccessRule, request: &Parts) -> Result<Api, Status> {
        if *self.caller() == Caller::System {
            return Err(Status::unimplemented(
                "the admin port does not serve the JSON API: use gRPC or the client port",
            ));
        }
        let admit =
            |overview: &Overview, caller| enforce(rule, overview, &caller, request).map(|()| self.acting_as(caller));
        let overview = if self.needs_quorum(rule) {
            // A removed member, for example, must say so instead of waiting for a leader.
            self.admit(&MetadataMap::from_headers(request.headers.clone()), ForLearner::Allowed)?;
            let current = self.current_overview().await?;
            let needs_latest = rule == AccessRule::Root && current.catalog().auth().is_in_use();
            if needs_latest { self.latest_overview().await? } else { current }
        } else if rule == AccessRule::LocalRoot {
            self.overview_for_root().await
        } else {
            self.recent_overview().await
        };
        if let Some(Ok(api)) = self.identify_caller(&overview, request).map(|caller| admit(&overview, caller)) {
            return Ok(api);
        }
        let overview = self.latest_overview().await?;
        admit(&overview, self.identify_caller(&overview, request).unwrap_or(Caller::InvalidToken))
    }
}
