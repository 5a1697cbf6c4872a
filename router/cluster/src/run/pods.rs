//! Evicts and deletes the Pods of workloads.

use ipnet::IpNet;
use serde_json::json;
use tokio::time::{Instant, sleep};
use weft_diagnosis::{Diagnosis, few};

use super::session::{CORE, INTERVAL, Session};
use crate::Outcome;
use crate::plan::drain::Drain;
use crate::state::Pod;

fn path(pod: &Pod) -> String {
    format!("{CORE}/namespaces/{}/pods/{}", pod.name.namespace, pod.name.name)
}

impl Session {
    /// Asks for the end of a Pod. Returns false if a disruption budget refuses.
    pub(super) async fn evict(&self, pod: &Pod, query: &str) -> Outcome<bool> {
        // The successor in a StatefulSet has the same name.
        let eviction = json!({
            "apiVersion": "policy/v1",
            "kind": "Eviction",
            "metadata": {"name": pod.name.name},
            "deleteOptions": {"preconditions": {"uid": pod.uid}},
        });
        match self.api.post(&format!("{}/eviction{query}", path(pod)), &eviction).await {
            Err(refusal) if refusal.code == Some(429) => Ok(false),
            Err(refusal) if !matches!(refusal.code, Some(404 | 409)) => Err(refusal.into()),
            _ => Ok(true),
        }
    }

    pub(super) async fn drain(&self, node: &str, ranges: &[IpNet], force: bool) -> Outcome {
        let (mut drain, mut since) = (Drain::new(node, ranges, force), Instant::now());
        // Between the end of a Pod and the creation of its successor, a controller looks complete. So each decision must hold twice.
        let (mut chosen, mut was_done, mut shown) = (Vec::new(), false, String::new());
        loop {
            let pods = self.pods().await?;
            let (round, mut refused) = (drain.round(&pods), Vec::new());
            let is_done = round.evict.is_empty() && round.awaited.is_empty();
            if std::mem::replace(&mut was_done, is_done) && is_done {
                return Ok(());
            }
            for pod in round.evict.iter().filter(|pod| chosen.contains(&pod.uid)) {
                if self.evict(pod, "").await? {
                    (self.say)(&format!("  evicted {pod}"));
                    drain.note_eviction(pod);
                    since = Instant::now();
                } else {
                    refused.push(*pod);
                }
            }
            let awaited = few(refused.iter().chain(&round.awaited));
            if !awaited.is_empty() && since.elapsed() >= self.timeout {
                return Err(stuck(&refused, &round.awaited));
            }
            if !awaited.is_empty() && since.elapsed() >= 10 * INTERVAL && shown != awaited {
                (self.say)(&format!("  waiting for {awaited}"));
                shown = awaited;
            }
            chosen = round.evict.iter().map(|pod| pod.uid.clone()).collect();
            sleep(INTERVAL).await;
        }
    }

    pub(super) async fn delete_pods(&self, ranges: &[IpNet]) -> Outcome {
        for pod in self.pods().await?.iter().filter(|pod| pod.is_in(ranges)) {
            if pod.is_replaced() {
                self.api.delete(&path(pod)).await?;
                (self.say)(&format!("  deleted {pod}"));
            } else {
                (self.say)(&format!(
                    "The Pod {pod} has no network and no controller: create it again"
                ));
            }
        }
        Ok(())
    }
}

fn stuck(refused: &[&Pod], awaited: &[&Pod]) -> Diagnosis {
    if refused.is_empty() {
        Diagnosis::new(format!("these Pods do not end, or do not become ready ({})", few(awaited)))
            .advise("wait for Jobs and repair the others, or add --force")
    } else {
        Diagnosis::new(format!("a disruption budget forbids the eviction of {}", few(refused)))
            .advise("add a replica, or relax the budget")
    }
}
