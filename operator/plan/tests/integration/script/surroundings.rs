//! Script commands for nodes without a member, and for the certificates that members present.

use quorate_api::{FailureDomainKey, TaintEffect};
use quorate_plan::TlsReport;
use quorate_plan::host::{MemberHost, NodeTaint};
use quorate_plan::observation::ReadyNode;

use super::{NOW_MS, Stage, full, value};

impl Stage {
    pub(super) fn change_surroundings(&mut self, words: &[&str]) -> Option<()> {
        match *words {
            // Sets the only ready node. `for=` gives the seconds since it became ready, and `zone=` and `taint=` are
            // optional.
            ["ready-node", name, ref rest @ ..] => {
                let zone =
                    value(rest, "zone").map(|zone| (FailureDomainKey::Zone.as_str().to_owned(), zone.to_owned()));
                let host = MemberHost {
                    node: name.to_owned(),
                    labels: Some(zone.into_iter().collect()),
                    taints: Vec::from_iter(value(rest, "taint").map(|key| NodeTaint {
                        key: key.to_owned(),
                        value: String::new(),
                        effect: TaintEffect::NoSchedule,
                    })),
                    ..MemberHost::default()
                };
                let ready_ms = NOW_MS - value(rest, "for")?.parse::<u64>().ok()? * 1_000;
                self.observed.ready_nodes = vec![ReadyNode { host, ready_ms }];
            }
            // The Secrets are valid, but the member presents a certificate of another CA.
            ["unknown-issuer", name] => {
                self.observed.tls = Some(TlsReport { fault: None, waits: None, rotated: Vec::new(), not_after: None });
                self.silent(&full(name));
                self.get(&full(name))?.pod.as_mut()?.out_of_reach =
                    Some("invalid peer certificate: UnknownIssuer".to_owned());
            }
            _ => return None,
        }
        Some(())
    }
}
