//! Reads the manifest file in local mode and parses it again when it changes. Rejects the same manifests as an API
//! server.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use quorate_api::{ConsistentCluster, TlsMode, manifest, names};
use quorate_plan::{ClusterIdentity, Intent, RefusedSpec};

use super::platform::LocalPlatform;

const NAMESPACE: &str = "local";

#[derive(Debug)]
pub(super) struct Manifest {
    file: PathBuf,
    known: Option<(String, Intent)>,
}

impl Manifest {
    pub fn new(file: &Path) -> Manifest {
        Manifest { file: file.to_path_buf(), known: None }
    }

    /// Validates the manifest with a placeholder identity, before a cluster exists.
    ///
    /// # Errors
    /// Fails if the file cannot be read or is invalid.
    pub fn check(&self) -> Result<()> {
        let text = read(&self.file).with_context(|| format!("cannot read {}", self.file.display()))?;
        let intent = parse(&text).map(|cluster| {
            let name = cluster.metadata.name.clone().unwrap_or_default();
            intent_of(cluster, &ClusterIdentity::new(&name, NAMESPACE, "of-nobody", 1), &self.file)
        });
        let problems = match intent {
            Err(problems) => problems,
            Ok(Intent::Refused(refused)) => refused.problems,
            Ok(_) => return Ok(()),
        };
        bail!("{} is refused: {}", self.file.display(), problems.join("; "))
    }

    /// Returns the intent for the file's current content. A missing or malformed file yields `Intent::Refused`, not an
    /// error.
    ///
    /// # Errors
    /// Fails if the manifest's generation number cannot be saved.
    pub fn intent(&mut self, platform: &LocalPlatform) -> Result<Intent> {
        let text = read(&self.file).with_context(|| format!("cannot read {}: put it back", self.file.display()));
        let key = text.as_ref().map_or_else(|error| format!("{error:#}"), Clone::clone);
        if let Some((known, intent)) = &self.known
            && *known == key
        {
            return Ok(intent.clone());
        }
        let parsed = text.map_err(|error| vec![format!("{error:#}")]).and_then(|text| parse(&text));
        let name = parsed.as_ref().ok().and_then(|cluster| cluster.metadata.name.clone());
        let identity = platform.identity(NAMESPACE, name.as_deref(), &key)?;
        let intent = parsed.map_or_else(
            |problems| Intent::Refused(RefusedSpec { identity: identity.clone(), problems, certified: None }),
            |cluster| intent_of(cluster, &identity, &self.file),
        );
        self.known = Some((key, intent.clone()));
        Ok(intent)
    }
}

fn intent_of(mut cluster: ConsistentCluster, identity: &ClusterIdentity, file: &Path) -> Intent {
    if cluster.metadata.name.as_deref() != Some(identity.name.as_str()) {
        let problem = format!(
            "metadata.name is {:?}, but this data directory belongs to {:?}; use another --data-dir, or delete its data with --fresh",
            cluster.metadata.name.unwrap_or_default(),
            identity.name
        );
        return Intent::Refused(RefusedSpec { identity: identity.clone(), problems: vec![problem], certified: None });
    }
    let listeners = [("client", &cluster.spec.tls.client), ("peer", &cluster.spec.tls.peer)];
    let is_asked = |mode: Option<TlsMode>| mode.is_some_and(|mode| mode != TlsMode::Disabled);
    if let Some((listener, _)) = listeners.into_iter().find(|(_, listener)| is_asked(listener.mode)) {
        let problem =
            format!("spec.tls.{listener}.mode: local mode does not support TLS; set the field to Disabled, or omit it");
        return Intent::Refused(RefusedSpec { identity: identity.clone(), problems: vec![problem], certified: None });
    }
    if !cluster.spec.transactions.is_default() {
        let problem = "spec.transactions: local mode cannot refer to other clusters; remove it, and configure the members with the setting \
                       participant/NAME"
            .to_owned();
        return Intent::Refused(RefusedSpec { identity: identity.clone(), problems: vec![problem], certified: None });
    }
    if let Some(restore) = cluster.spec.bootstrap.as_mut().and_then(|bootstrap| bootstrap.restore.as_mut()) {
        if !restore.claim_name.is_empty() || restore.repository.is_some() || restore.path.is_empty() {
            let problem =
                "spec.bootstrap.restore: local mode has no volume claims; set path, and remove claimName and repository".to_owned();
            return Intent::Refused(RefusedSpec {
                identity: identity.clone(),
                problems: vec![problem],
                certified: None,
            });
        }
        restore.path = file.with_file_name(&restore.path).display().to_string();
    }
    cluster.spec.network.endpoint_services = None;
    // The file may have been exported from Kubernetes, and its status describes that cluster.
    cluster.status.iter_mut().for_each(|status| status.last_valid_spec = None);
    cluster.metadata.uid = Some(identity.uid.clone());
    cluster.metadata.namespace = Some(identity.namespace.clone());
    cluster.metadata.generation = Some(identity.generation);
    Intent::of(&cluster)
}

fn parse(text: &str) -> Result<ConsistentCluster, Vec<String>> {
    let (_, cluster) = manifest::parse(text)?;
    if cluster.metadata.deletion_timestamp.is_some() {
        return Err(vec!["metadata.deletionTimestamp must not be set; remove it".to_owned()]);
    }
    if cluster.spec.authentication.as_ref().is_some_and(|spec| spec.enabled)
        || manifest::has_kind(text, "ConsistentUser")
    {
        let problem = "local mode has no Secrets, so it supports neither spec.authentication nor ConsistentUser; remove them, and \
                       use `quoratectl user add` and `quoratectl auth enable`";
        return Err(vec![problem.to_owned()]);
    }
    if cluster.spec.replica.is_some() {
        let problem = "spec.replica: local mode runs no follower; remove it, start the cluster empty, and run `quoratectl replica follow \
                       --endpoints THIS-CLUSTER --source-endpoints SOURCE`";
        return Err(vec![problem.to_owned()]);
    }
    Ok(cluster)
}

fn read(file: &Path) -> Result<String> {
    Ok(manifest::decode(&std::fs::read(file)?)?)
}

/// The incarnation that is part of the cluster token in local mode. It never changes.
pub(super) const INCARNATION: u64 = names::FIRST_INCARNATION;

#[cfg(test)]
mod tests {
    use super::*;

    fn manifest(spec: &str) -> String {
        format!("apiVersion: quorate.dev/v1alpha1\nkind: ConsistentCluster\nmetadata:\n  name: orders\nspec:\n{spec}")
    }

    #[test]
    fn minimal_manifest_is_accepted() {
        let cluster = parse(&manifest("  replicas: 5\n")).unwrap();
        assert_eq!(cluster.spec.replicas, 5);
    }

    #[test]
    fn manifest_is_validated_before_the_cluster_exists() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("orders.yaml");
        let check = |text: &str| {
            std::fs::write(&file, text).unwrap();
            Manifest::new(&file).check().map_err(|error| error.to_string())
        };
        assert_eq!(check(&manifest("  replicas: 5\n")), Ok(()));
        assert!(check(&manifest("  replikas: 5\n")).unwrap_err().contains("spec.replikas is not a field"));
        assert!(check(&manifest("  storage: {size: a lot}\n")).unwrap_err().contains("spec.storage.size"));
    }

    #[test]
    fn invalid_manifest_errors_name_the_problem() {
        let problem = |text: &str| parse(text).unwrap_err().join("; ");
        assert!(problem(&manifest("  replikas: 5\n")).contains("spec.replikas is not a field"));
        assert!(problem(&manifest("  replicas: three\n")).contains("three"));
        assert!(problem("kind: Pod\n").contains("ConsistentCluster"));
        for users in ["  authentication: {enabled: true}\n", "---\nkind: ConsistentUser\n"] {
            assert!(problem(&manifest(users)).contains("quoratectl auth enable"));
        }
        assert!(problem(&manifest("  replica: {role: Primary}\n")).contains("quoratectl replica follow"));
        assert!(problem("a: [").contains("YAML"));
        let nameless = manifest("  replicas: 5\n").replace("name: orders", "labels: {}");
        assert!(problem(&nameless).contains("metadata.name is missing"));
    }
}
