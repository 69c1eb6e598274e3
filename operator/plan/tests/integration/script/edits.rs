//! Script commands for edits of a running cluster, and for the causes that keep a member down.

use quorate_plan::{Intent, PodPhase, Resizable};

use super::{Stage, full};

impl Stage {
    pub(super) fn change_edits(&mut self, words: &[&str]) -> Option<()> {
        match *words {
            // The members run the current spec, their pods can be resized, and the status records the spec.
            ["applied"] => {
                let Intent::Run(cluster) = self.intent() else { return None };
                let memory_limit = cluster.limits.memory.as_deref().and_then(quorate_api::units::size_bytes);
                for record in &mut self.observed.records {
                    let pod = record.pod.as_mut()?;
                    (record.template_hash, pod.template_hash) = (cluster.template_hash(), cluster.template_hash());
                    pod.resizable = Some(Resizable {
                        base_hash: cluster.base_hash(),
                        memory_limit,
                        worker_threads: cluster.worker_threads(),
                        is_pending: false,
                    });
                }
                self.stored.get_or_insert_default().last_valid_spec = Some(cluster.json);
            }
            ["data-size", size, "of", quota] => {
                let (size, quota) = (size.parse::<u64>().ok()? << 20, quota.parse::<u64>().ok()? << 20);
                self.observed
                    .reports
                    .iter_mut()
                    .flat_map(|report| &mut report.alarms)
                    .for_each(|alarms| (alarms.size_bytes, alarms.quota_bytes) = (size, quota));
            }
            ["resizing", name] => self.get(&full(name))?.pod.as_mut()?.resizable.as_mut()?.is_pending = true,
            ["node-lost", name, node] => {
                self.silent(&full(name));
                let pod = self.get(&full(name))?.pod.as_mut()?;
                (pod.phase, pod.node) = (PodPhase::Unknown, Some(node.to_owned()));
            }
            ["scheduler-says", name, ref words @ ..] => {
                self.down(&full(name), quorate_plan::VOLUME_ELSEWHERE);
                self.get(&full(name))?.refused = Some(words.join(" "));
            }
            ["not-ready", name, ref words @ ..] => {
                let report = self.report(Some(&full(name)))?;
                (report.ready, report.not_ready_reason) = (false, words.join(" "));
            }
            _ => return None,
        }
        Some(())
    }
}
