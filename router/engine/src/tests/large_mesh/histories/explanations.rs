//! Compares the answers of `weft policy explain` with the model.

use weft_api::enforcement::ExplainQuery;
use weft_api::states::PolicyVerdict;
use weft_histories::world::{MACHINE, Network};
use weft_histories::{Flow, Target};

use super::packet::Packet;
use super::*;

impl Simulation {
    /// Asks the hosts at both ends of each flow. While all hosts are present, every other one must answer the same.
    pub(super) fn compare_explanations(&self, model: &Model) -> Result<(), String> {
        let is_whole = HOSTS.into_iter().all(|host| model.is_present(host));
        for (number, flow) in model.flows().into_iter().enumerate() {
            // The simulated hosts do not know their own addresses on the underlay.
            let Some(query) = self
                .question(flow, model)
                .filter(|_| !matches!(flow.to, Target::Port(_) | Target::Group(_)))
            else {
                Exemption::Undiagnosed.count(1);
                continue;
            };
            let ends = [Some(model.entry(flow)), model.last_host(flow)];
            // Across a partition, the model takes a new Pod for the ended one with the same number.
            if ends.into_iter().flatten().any(|host| !model.is_present(host))
                && ends[1].is_some_and(|it| Some(it) != ends[0])
            {
                Exemption::Undiagnosed.count(1);
                continue;
            }
            let other = is_whole.then(|| HOSTS[number % HOSTS.len()]);
            for (direction, (end, denial)) in ends.into_iter().zip(model.denials(flow)).enumerate()
            {
                for host in end.into_iter().chain(other).filter(|it| model.is_running(*it)) {
                    let answer = self.mesh.hosts[host - 1]
                        .engine
                        .explain(&query)
                        .map_err(|it| it.message)?;
                    if ([&answer.egress, &answer.ingress][direction].verdict
                        == PolicyVerdict::Denied)
                        != denial.is_some()
                    {
                        return Err(format!("h{host} explains {flow:?} with {answer:?}"));
                    }
                }
            }
        }
        Ok(())
    }

    fn question(&self, flow: Flow, model: &Model) -> Option<ExplainQuery> {
        let (_, Packet { source: mut from, destination: to, .. }) = self.first_packet(flow)?;
        if model.has_alias(flow) {
            from = Network::Alias.address(MACHINE, flow.is_ipv6);
        }
        Some(ExplainQuery {
            from: from.to_string(),
            to: to.to_string(),
            port: "7000/udp".to_owned(),
        })
    }
}
