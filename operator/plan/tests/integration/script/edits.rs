//! Script commands for edits of a running cluster, and for the causes that keep a member down.

use quorate_plan::{Intent, PodPhase, Resizable};

use super::{Stage, full};

impl Stage {
    /// Shows the changes that the operator follows, those that wait, and the warnings of the plan.
    pub(super) fn changes(&self) -> String {
        let status = self.next_status();
        let [applied, valid] = [&status.last_applied_spec, &status.last_valid_spec]
            .map(|json| json.as_ref().or(status.last_valid_spec.as_ref()).unwrap().parse().unwrap());
        let accepted = quorate_plan::FieldChange::between(&applied, &valid);
        let notes = quorate_plan::plan(&self.intent(), &self.observed, super::NOW_MS, 0).report.notes;
        let lines = accepted.iter().map(|change| format!("accepted {change}"));
        let lines = lines.chain(status.waiting_changes.iter().map(|change| format!("waiting {change}"))).chain(notes);
        super::short(&lines.map(|line| line + "\n").collect::<String>())
    }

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
                self.stored.get_or_insert_default().last_valid_spec = Some(cluster.json.to_string());
            }
            // Sets any field of the spec, such as `set network.policy "Enabled"`.
            ["set", path, ref json @ ..] => {
                let mut spec = serde_json::json!(self.spec);
                *path.split('.').fold(&mut spec, |parent, key| &mut parent[key]) = json.join(" ").parse().ok()?;
                self.spec = serde_json::from_value(spec).ok()?;
            }
            ["status-written"] => self.stored = Some(self.next_status()),
            ["status-lost"] => self.stored = None,
            ["on-kubernetes"] => self.observed.objects.enforces_limits = true,
            ["all-stopped"] => {
                self.observed.reports.clear();
                for record in &mut self.observed.records {
                    (record.running, record.pod) = (quorate_plan::Running::Stopped, None);
                }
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
