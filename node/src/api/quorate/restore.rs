//! `quorate.v1.Restore`: installs a backup in a running cluster. See [`quorate_state::restore`].

use std::sync::Arc;

use quorate_proto::mvccpb;
use quorate_proto::quorate::v1::restore_server::Restore;
use quorate_proto::quorate::v1::{
    BumpRevisionRequest, BumpRevisionResponse, InstallRequest, InstallResponse, StageRequest, StageResponse,
};
use quorate_state::restore::is_portable_setting;
use quorate_state::{Command, Feature, ImageSource, KeyValue, Overview, RestoreCommand, RestoreImage, RestorePlan};
use tonic::metadata::MetadataMap;
use tonic::{Request, Response, Status};

use crate::api::request::status;
use crate::api::{Api, ForLearner};
use crate::config::settings;
use crate::features::leases::LeaseQuestion;
use crate::recovery;

impl Api {
    /// A cluster below version 0.2 answers UNIMPLEMENTED, as its older members do.
    async fn admit_restore(&self, metadata: &MetadataMap) -> Result<Arc<Overview>, Status> {
        self.admit(metadata, ForLearner::Refused)?;
        let overview = self.await_feature(Feature::Restore).await?;
        if overview.require(Feature::Restore).is_ok() {
            return Ok(overview);
        }
        self.check_voters_started()?;
        let refused = status::not_all_members_can("a restore", Feature::Restore, overview.cluster_version());
        Err(Status::unimplemented(refused.message()))
    }

    /// A cluster that is bootstrapped again with its old flags has its old member IDs. A voter that has not started in it could
    /// return with the lost cluster's log, which would be indistinguishable from the new log.
    fn check_voters_started(&self) -> Result<(), Status> {
        let raft = &self.handle().status().raft;
        let config = &raft.committed_config.config;
        let mut others = config.members.iter().filter(|(id, _)| **id != raft.id && config.voters.contains(id));
        match others.find(|(_, info)| info.client_urls.is_empty()) {
            Some((_, info)) => Err(Status::failed_precondition(format!(
                "restore: member {:?} has never started in this cluster: start it with an empty data directory, or remove it",
                info.name
            ))),
            None => Ok(()),
        }
    }

    /// Applies a command to a copy of the state, and returns the resulting revision and incarnation.
    async fn rehearse(&self, command: Command) -> Result<InstallResponse, Status> {
        let command = command.on_behalf_of(self.caller().clone());
        let view = self.handle().view();
        let rehearsed = tokio::task::spawn_blocking(move || {
            let mut copy = view.to_machine();
            let applied = copy.apply(view.applied_index() + 1, view.applied_term(), Some(&command));
            let incarnation = copy.overview().catalog().incarnation();
            applied.outcome.map(|_| InstallResponse { revision: applied.revision, incarnation })
        });
        rehearsed.await.map_err(|error| Status::internal(error.to_string()))?.map_err(status::of_state)
    }
}

fn key_value(saved: mvccpb::KeyValue) -> Arc<KeyValue> {
    let mvccpb::KeyValue { key, create_revision, mod_revision, version, value, lease } = saved;
    Arc::new(KeyValue { key, value, create_revision, mod_revision, sub_revision: 0, version, lease })
}

#[tonic::async_trait]
impl Restore for Api {
    async fn stage(&self, request: Request<StageRequest>) -> Result<Response<StageResponse>, Status> {
        let overview = self.admit_restore(request.metadata()).await?;
        let StageRequest { upload, number, keys, leases, settings, transactions, auth } = request.into_inner();
        let accepts_auth = overview.require(Feature::Authentication).is_ok();
        let mut part = RestoreImage {
            keys: keys.into_iter().map(key_value).collect(),
            leases: leases.into_iter().collect(),
            transactions: transactions.into(),
            auth: if accepts_auth { auth.into() } else { Vec::new() },
            ..RestoreImage::default()
        };
        let mut warnings = Vec::new();
        for (name, value) in settings.into_iter().filter(|(name, _)| is_portable_setting(name)) {
            settings::check(&name, &value).map_err(|why| Status::invalid_argument(format!("settings: {why}")))?;
            // Trust settings can be changed only through the admin port, never by a client.
            if name.starts_with(settings::PARTICIPANT_TLS) || name.starts_with(settings::PARTICIPANT_SECRET) {
                if overview.catalog().setting(&name) != Some(&value) {
                    warnings.push(format!("the setting {name} was not restored: set it through the admin port"));
                }
                continue;
            }
            if let Some(own) = overview.catalog().setting(&name).filter(|own| *own != value) {
                warnings
                    .push(format!("the setting {name} keeps this cluster's value {own:?}; the backup has {value:?}"));
            }
            part.settings.insert(name.into(), value.into());
        }
        self.leases().ask(LeaseQuestion::KeepAlive(upload)).await.map_err(status::of_call)?;
        self.propose(&Command::Restore(RestoreCommand::Stage { upload, number, part: part.encode() })).await?;
        Ok(Response::new(StageResponse { warnings, accepts_auth }))
    }

    async fn install(&self, request: Request<InstallRequest>) -> Result<Response<InstallResponse>, Status> {
        let overview = self.admit_restore(request.metadata()).await?;
        let InstallRequest {
            upload,
            parts,
            keys,
            revision,
            incarnation,
            dataset_id,
            bump_revision,
            overwrite,
            dry_run,
        } = request.into_inner();
        // A retry must not be refused for the quota that the first attempt has filled.
        if overview.catalog().has_installed(upload) {
            let (revision, incarnation) = (overview.revision(), overview.catalog().incarnation());
            return Ok(Response::new(InstallResponse { revision, incarnation }));
        }
        self.authorize(&overview, |rights| rights.root()).await?;
        let stamp = recovery::stamp().map_err(|error| Status::unavailable(error.to_string()))?;
        let source = ImageSource { revision, incarnation, dataset_id };
        let plan = RestorePlan { source, stamp, bump: bump_revision, overwrite };
        let command = Command::Restore(RestoreCommand::Install { upload, parts, keys, plan });
        if overview.size_bytes().saturating_add(command.growth(&|_| 0)) > self.handle().memory().quota_bytes() {
            return Err(status::no_space());
        }
        if dry_run {
            return self.rehearse(command).await.map(Response::new);
        }
        drop(overview);
        let revision = self.propose(&command).await?.revision();
        Ok(Response::new(InstallResponse { revision, incarnation: self.handle().incarnation() }))
    }

    async fn bump_revision(
        &self,
        request: Request<BumpRevisionRequest>,
    ) -> Result<Response<BumpRevisionResponse>, Status> {
        self.admit(request.metadata(), ForLearner::Refused)?;
        let overview = self.handle().linearizable_overview().await.map_err(status::of_call)?;
        let feature = Feature::RevisionBumps;
        overview
            .require(feature)
            .map_err(|_| status::not_all_members_can("raising the revision", feature, overview.cluster_version()))?;
        let command = Command::BumpRevision { revision: request.get_ref().revision };
        let response = self.propose(&command).await?;
        Ok(Response::new(BumpRevisionResponse { revision: response.revision() }))
    }
}
