//! Repeatedly takes every backup and restore window in the bucket that a status reports as restorable, and restores it
//! on this machine.

use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use serde_json::Value;
use tempfile::TempDir;
use tokio::process::Command;
use tokio::task::JoinSet;

use crate::kubernetes::api::KubeApi;
use crate::kubernetes::cluster::{condition, text};
use crate::kubernetes::false_status::RestoreSample;

const SAMPLE_EVERY: Duration = Duration::from_secs(10);
/// Time limits for detecting a lost backup. Each limit is the scan interval plus one minute for the scan and the
/// reconciliation. The scan interval of an unscheduled backup grows with its age, but no backup in a scenario is old
/// enough to be affected.
const ARCHIVER_LIMIT_MS: u64 = 120_000;
const POD_LIMIT_MS: u64 = 360_000;

pub struct RestoreWatch {
    samples: Arc<Mutex<Vec<RestoreSample>>>,
    /// The sampling task, which is aborted when this handle is dropped.
    _task: JoinSet<()>,
}

struct Restores {
    program: PathBuf,
    /// The environment variables with the endpoint and the static credentials of the S3 server.
    env: Vec<(&'static str, String)>,
    dir: TempDir,
    namespace: String,
}

impl RestoreWatch {
    pub fn start(api: KubeApi, namespace: &str, env: Vec<(&'static str, String)>, key: &str) -> Result<RestoreWatch> {
        let program = std::env::current_exe()?.with_file_name("quorate-backup");
        ensure!(program.exists(), "{} is missing: build all programs of the workspace", program.display());
        let restorer = Restores { program, env, dir: tempfile::tempdir()?, namespace: namespace.to_owned() };
        std::fs::write(restorer.dir.path().join("key"), key)?;
        let (samples, origin) = (Arc::<Mutex<Vec<_>>>::default(), Instant::now());
        let recorded = samples.clone();
        let task = async move {
            loop {
                tokio::time::sleep(SAMPLE_EVERY).await;
                let found = restorer.sample(&api, origin).await.unwrap_or_default();
                recorded.lock().expect("the lock is not poisoned").extend(found);
            }
        };
        Ok(RestoreWatch { samples, _task: JoinSet::from_iter([task]) })
    }

    /// Counts the successful restores among the samples that have not been taken yet.
    pub fn successes(&self) -> usize {
        let samples = self.samples.lock().expect("the lock is not poisoned");
        samples.iter().filter(|sample| sample.failure.is_none()).count()
    }

    /// Returns the samples recorded since the previous call.
    pub fn take(&self) -> Vec<RestoreSample> {
        std::mem::take(&mut *self.samples.lock().expect("the lock is not poisoned"))
    }
}

/// Returns the backups and restore windows that a ConsistentBackup or a schedule reports as restorable, each with the
/// `fetch` flag that selects it.
fn claims(status: &Value) -> Vec<(String, String)> {
    let mut claims = Vec::new();
    if condition(status, "Ready") == "True" {
        let name = status["backupName"].as_str().or(status["lastVerifiedBackup"]["backupName"].as_str());
        claims.extend(name.map(|name| (format!("backup {name}"), format!("--backup={name}"))));
    }
    if condition(status, "Archiving") == "True" {
        let window = &status["window"];
        for bound in ["fromRevision", "toRevision"] {
            let claim = format!("{bound} of the window since {}", window["fromTime"]);
            claims.push((claim, format!("--to-revision={}", window[bound])));
        }
    }
    claims
}

impl Restores {
    async fn sample(&self, api: &KubeApi, origin: Instant) -> Result<Vec<RestoreSample>> {
        let mut samples = Vec::new();
        for plural in ["consistentscheduledbackups", "consistentbackups"] {
            let resources =
                api.items(&format!("/apis/quorate.dev/v1alpha1/namespaces/{}/{plural}", self.namespace)).await?;
            let at_ms = u64::try_from(origin.elapsed().as_millis())?;
            // Skip repositories on a volume, which cannot be read from this machine.
            for resource in resources.iter().filter(|resource| resource["spec"]["repository"]["url"].is_string()) {
                let has_archiver = condition(&resource["status"], "Archiving") == "True";
                for (claim, selector) in claims(&resource["status"]) {
                    samples.push(RestoreSample {
                        at_ms,
                        claim: format!("{claim} in {plural}/{}", text(resource, "/metadata/name")),
                        limit_ms: if has_archiver { ARCHIVER_LIMIT_MS } else { POD_LIMIT_MS },
                        failure: self.fetch(&resource["spec"], &selector).await.err().map(|error| error.to_string()),
                    });
                }
            }
        }
        Ok(samples)
    }

    async fn fetch(&self, spec: &Value, selector: &str) -> Result<()> {
        let partners = spec["togetherWith"].as_array().into_iter().flatten();
        for cluster in partners.chain([&spec["clusterName"]]).filter_map(Value::as_str) {
            let mut command = Command::new(&self.program);
            command.env_clear().envs(self.env.clone()).current_dir(self.dir.path()).kill_on_drop(true);
            command.args(["fetch", "fetched.db", selector, "--storage-timeout=5s"]);
            command.arg(format!("--repository={}", text(spec, "/repository/url")));
            command.arg(format!("--prefix={}/{cluster}", self.namespace));
            command.args(spec["repository"].get("encryptionSecretRef").map(|_| "--encryption-key-file=key"));
            let output = command.output().await?;
            ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr).trim());
        }
        Ok(())
    }
}
