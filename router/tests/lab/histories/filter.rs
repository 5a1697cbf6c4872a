//! Drops some packets as other software would, and checks that `weft trace` names the rule.

use serde_json::Value;
use weft_histories::{Fault, Filter, Model};

use super::Outcome;
use super::hosts::Hosts;

impl Hosts {
    pub(super) fn trace_through(&self, filter: Filter, model: &Model) -> Outcome {
        let Some((flow, host)) = model.filtered(filter) else { return Ok(()) };
        let (from, to) = self.traffic().ends_in_mesh(flow, model);
        let (port, protocol) =
            (5000 + u16::from(filter.choice), if filter.is_tcp { "tcp" } else { "udp" });
        let (end, step) = if filter.drops_replies {
            ("sport", "reply")
        } else {
            ("dport", "firewall of the host")
        };
        let (family, hook) =
            (if flow.is_ipv6 { "ip6" } else { "ip" }, format!("{:?}", filter.hook));
        let rule = format!("{protocol} {end} {port} drop");
        let script = match filter.is_iptables {
            true => format!(
                "t='{family}tables-nft -t mangle'; $t -N office; $t -A {} -j office
                $t -A office -p {protocol} --{end} {port} -j DROP",
                hook.to_uppercase()
            ),
            false => format!(
                "nft 'table {family} mangle {{ chain office {{ type filter hook {} priority 120; {rule}; }}; }}'",
                hook.to_lowercase()
            ),
        };
        self.lab.shell(host, &script);
        let line = format!("trace {from} {} {port}/{protocol} --json", to.ip());
        self.await_else(Fault::Diagnosis, || {
            let printed = self.lab.weft(model.entry(flow), &Vec::from_iter(line.split(' '))).stdout;
            let trace: Value = serde_json::from_str(&printed).unwrap_or_default();
            let mut steps = trace["steps"].as_array().into_iter().flatten();
            let is_named = steps.find(|found| found["verdict"] == "stopped").is_some_and(|found| {
                [&found["step"], &found["node"], &found["rule"]["chain"], &found["rule"]["text"]]
                    == [step, &format!("h{host}"), "office", &rule]
            });
            is_named
                .then_some(())
                .ok_or(format!("h{host} has `{rule}`, but `weft {line}` prints {trace}"))
        })?;
        self.lab.shell(host, &format!("nft delete table {family} mangle"));
        Ok(())
    }
}
