//! The Lease that keeps two runs from changing a cluster at once. No clocks are compared: a holder lives if it keeps writing.

use std::hash::{BuildHasher, RandomState};
use std::time::Duration;

use serde_json::{Value, json};
use tokio::time::{Instant, sleep, timeout};
use weft_diagnosis::Diagnosis;

use super::session::{INTERVAL, Session};
use crate::Outcome;

const GROUP: &str = "/apis/coordination.k8s.io/v1";
const NAME: &str = "weft-cluster";

/// A holder writes at this interval, and stops if that takes too long. So it has stopped when another run takes over.
const RENEWAL: Duration = Duration::from_secs(4);
const PATIENCE: Duration = Duration::from_secs(20);
const EXPIRY: Duration = Duration::from_secs(30);

/// The number of versions after which the holder is not one that is just ending.
const SIGNS_OF_LIFE: usize = 5;

pub(super) struct Lease<'a> {
    session: &'a Session,
    path: String,
    holder: String,
    renewals: u64,
}

fn taken() -> Diagnosis {
    Diagnosis::new("another run of this command works on the cluster").advise("wait for its end")
}

impl<'a> Lease<'a> {
    pub(super) async fn take(session: &'a Session) -> Outcome<Self> {
        let holder = format!("{:016x}", RandomState::new().hash_one(()));
        let lease = Self {
            session,
            path: session.path(GROUP, &format!("leases/{NAME}")),
            holder,
            renewals: 0,
        };
        let (mut versions, mut since) = (Vec::new(), Instant::now());
        while versions.len() < SIGNS_OF_LIFE {
            let found = session.api.get(&lease.path).await?;
            let version = &found["metadata"]["resourceVersion"];
            let written = if lease.is_own(&found) {
                return Ok(lease);
            } else if found.is_null() {
                session.api.post(&session.path(GROUP, "leases"), &lease.after(&found)).await
            } else if !versions.contains(version) {
                if versions.is_empty() {
                    (session.say)("Waiting to see whether an earlier run has ended");
                }
                versions.push(version.clone());
                since = Instant::now();
                continue;
            } else if since.elapsed() >= EXPIRY {
                session.api.patch(&lease.path, &lease.after(&found)).await
            } else {
                sleep(INTERVAL).await;
                continue;
            };
            if let Some(refusal) = written.err().filter(|refusal| !refusal.is_conflict()) {
                return Err(refusal.into());
            }
        }
        Err(taken())
    }

    fn is_own(&self, found: &Value) -> bool {
        found["spec"]["holderIdentity"] == self.holder
    }

    /// Returns the object that replaces this very version.
    fn after(&self, found: &Value) -> Value {
        json!({
            "metadata": {
                "name": NAME,
                "resourceVersion": found["metadata"]["resourceVersion"],
                "annotations": {"weft.network/renewals": self.renewals.to_string()},
            },
            "spec": {"holderIdentity": self.holder},
        })
    }

    pub(super) async fn renew(&mut self) -> Outcome {
        loop {
            let found = self.session.api.get(&self.path).await?;
            if !self.is_own(&found) {
                return Err(taken());
            }
            self.renewals += 1;
            match self.session.api.patch(&self.path, &self.after(&found)).await {
                Err(refusal) if refusal.is_conflict() => {}
                outcome => return Ok(outcome.map(drop)?),
            }
        }
    }

    /// Renews the Lease, and returns the reason when that fails.
    pub(super) async fn keep(&mut self) -> Diagnosis {
        loop {
            sleep(RENEWAL).await;
            match timeout(PATIENCE, self.renew()).await {
                Ok(Ok(())) => {}
                Ok(Err(why)) => return why,
                Err(_) => return "the API server does not answer".into(),
            }
        }
    }

    pub(super) async fn release(&self) -> Outcome {
        self.session.api.delete(&self.path).await
    }
}
