//! Script commands for the nodes of members, and for what the spec asks of them.

use quorate_plan::host::{ComputeAmounts, MemberHost, RefusedResize, VolumeReach};

use super::{Stage, full};

impl Stage {
    pub(super) fn change_hosts(&mut self, words: &[&str]) -> Option<()> {
        match *words {
            // Gives each member a node with 4 cores, 8Gi and the label `size=2`.
            ["hosts", reach] => {
                let volume = match reach {
                    "local" => VolumeReach::OneNode,
                    "network" => VolumeReach::OtherNodes,
                    "unknown" => VolumeReach::Unknown,
                    _ => return None,
                };
                for (at, record) in self.observed.records.iter().enumerate() {
                    let host = MemberHost {
                        node: format!("n{}", at + 1),
                        volume,
                        labels: Some([("size".to_owned(), "2".to_owned())].into()),
                        capacity: Some(ComputeAmounts { cpu_millis: 4_000, memory_bytes: 8 << 30 }),
                        ..MemberHost::default()
                    };
                    self.observed.hosts.insert(record.name.clone(), host);
                }
            }
            ["taint", name, key] => {
                self.observed.hosts.get_mut(&full(name))?.taints.push((key.to_owned(), String::new()))
            }
            ["resize-refused", name, ref why @ ..] => {
                let requests = ComputeAmounts::requested(&self.spec.resources.requests, &self.spec.resources.limits);
                self.observed.hosts.get_mut(&full(name))?.refused_resize =
                    Some(RefusedResize { requests, why: why.join(" ") });
            }
            ["request-cpu", cores] => self.spec.resources.requests.cpu = Some(cores.to_owned()),
            ["pod-template", json] => self.spec.pod_template = serde_json::from_str(json).ok()?,
            ["defaults-version", number] => {
                self.observed.objects.defaults = Some(quorate_plan::Defaults::parse(Some(number)))
            }
            _ => return None,
        }
        Some(())
    }
}
