//! Compares the answers of `weft trace` and `weft policy explain` with flows whose real packets agree with the model.

use std::net::{IpAddr, SocketAddr};

use serde_json::Value;
use weft_histories::world::HOSTS;
use weft_histories::{Exemption, Fate, Fault, Flow, Model, Target};

use super::Outcome;
use super::hosts::Hosts;

/// The number of flows that are asked about after each step.
const SAMPLE: usize = 2;

impl Hosts {
    pub(super) fn compare_diagnoses(&self, model: &Model, step: usize) -> Outcome {
        let mut flows = model.flows();
        // Weft does not know whether a program listens on a port of the host.
        let is_unpublished =
            |flow: Flow| matches!(flow.to, Target::Port(_)) && model.receiver(flow).is_none();
        flows.retain(|flow| {
            model.is_running(model.entry(*flow)) && model.fate(*flow).exemption().is_none()
        });
        flows.retain(|&flow| {
            let is_unknown = is_unpublished(flow)
                || model.is_lost_unseen(flow)
                || flow.to.is_service()
                || matches!(flow.to, Target::Group(_) | Target::ClosedGateway(_));
            !Exemption::Undiagnosed.skips_if(is_unknown)
        });
        let stride = flows.len().div_ceil(SAMPLE).max(1);
        let sample = flows.into_iter().skip(step % stride).step_by(stride);
        for flow in sample.filter(|_| !Exemption::ConnectionLimit.skips_if(self.mesh.low_limit)) {
            let ends = self.traffic().ends_in_mesh(flow, model);
            self.await_else(Fault::Diagnosis, || self.compare_diagnosis(flow, ends, model))?;
        }
        Ok(())
    }

    /// Checks that no host of a healthy mesh reports a problem.
    pub(super) fn expect_no_problems(&self, model: &Model) -> Outcome {
        let mut hosts =
            HOSTS.into_iter().filter(|host| model.is_healthy() && model.is_present(*host));
        hosts.try_for_each(|host| {
            self.await_else(Fault::Alarm, || {
                let status = self.lab.status(host)?;
                let mut problems = status["problems"].as_array().into_iter().flatten();
                match problems.find(|problem| {
                    !model.has_cause_for(host, problem["code"].as_str().unwrap_or_default())
                }) {
                    None if status["ready"] == true => Ok(()),
                    None => Err(format!("h{host} is not ready")),
                    Some(problem) => Err(format!("h{host} reports {problem}")),
                }
            })
        })
    }

    fn compare_diagnosis(
        &self,
        flow: Flow,
        (from, to): (IpAddr, SocketAddr),
        model: &Model,
    ) -> Result<(), String> {
        let (host, port) = (model.entry(flow), format!("{}/udp", to.port()));
        let ask = |line: String| {
            let outcome = self.lab.weft(host, &line.split(' ').collect::<Vec<_>>());
            let answer = serde_json::from_str::<Value>(&outcome.stdout);
            answer.map_err(|_| format!("`weft {line}` on h{host} fails: {}", outcome.stderr))
        };
        let trace = ask(format!("trace {from} {} {port} --json", to.ip()))?;
        let is_stopped =
            trace["steps"].as_array().into_iter().flatten().any(|it| it["verdict"] == "stopped");
        let is_whole = HOSTS.into_iter().all(|host| model.is_present(host));
        let is_right = match model.fate(flow) {
            Fate::Arrives(_) => trace["passes"] == true || !is_stopped && !is_whole,
            Fate::Lost | Fate::Unspecified(_) => trace["passes"] == false,
        };
        if !is_right {
            return Err(format!("{flow:?} is {:?}, but h{host} traces {trace}", model.fate(flow)));
        }
        let answer =
            ask(format!("policy explain --from {from} --to {} --port {port} --json", to.ip()))?;
        let is_denied = model.denials(flow) != [None; 2];
        if is_whole && (answer["verdict"] == "denied") != is_denied {
            return Err(format!("h{host} explains {flow:?} with {answer}"));
        }
        Ok(())
    }
}
