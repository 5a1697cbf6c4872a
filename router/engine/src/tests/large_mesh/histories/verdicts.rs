//! Compares what flows and queries meet in a settled mesh with the model.

use weft_forwarding::Path;
use weft_histories::Fate;

use super::names::resolve;
use super::*;

impl Simulation {
    fn is_relayed(&self, [from, to]: [Host; 2]) -> bool {
        matches!(self.mesh.selected(from - 1, to - 1), Some(Path::Relay(_)))
    }

    /// Returns a difference between the settled model and what flows and names do. `full` are the hosts at their limit
    /// of connections.
    pub(super) fn compare(&mut self, model: &Model, full: &[Host]) -> Result<(), String> {
        let mut result = Ok(());
        for flow in model.flows() {
            // A host without rules has no published state that could be read.
            if model.lacks_rules(model.entry(flow))
                || Exemption::ConnectionLimit.skips_if(model.needs_connection(flow, full))
            {
                continue;
            }
            let (best, lossy) = (
                model.first_choice(flow).and_then(Result::ok),
                model.needs_relay(flow).and_then(Result::ok),
            );
            match (model.fate(flow), self.send(flow)) {
                (_, Some(source)) if best.is_some_and(|best| best != source) => {
                    result = Err(format!("{flow:?} has {source:?}, which is not the first choice"))
                }
                (_, Some(_)) if lossy.is_some_and(|hosts| !self.is_relayed(hosts)) => {
                    result = Err(format!("{flow:?} takes the lossy path"))
                }
                (Fate::Arrives(sources), Some(source)) if sources.contains(&source) => {}
                (Fate::Lost, None) | (Fate::Unspecified(_), _) => {}
                (fate, source) => {
                    result = Err(format!("{flow:?} should be {fate:?}, but has {source:?}"))
                }
            }
        }
        for host in HOSTS.into_iter().filter(|host| model.is_running(*host)) {
            for name in model.names() {
                let (wanted, got) =
                    (model.resolve(host, name), resolve(&self.shell(host).published, name));
                let addresses = wanted.reached.iter().map(|id| self.addresses[id][0]).collect();
                if got != Some(addresses)
                    && !(wanted.reached.is_empty() && wanted.has_others)
                    && !Exemption::ConnectionLimit
                        .skips_if(model.name_needs_connection(host, name, full))
                {
                    return Err(format!("{name} on h{host} is {got:?}, not {wanted:?}"));
                }
            }
        }
        result
    }
}
