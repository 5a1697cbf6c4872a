//! Requests of an administrator, for `weft cluster`.

use std::path::PathBuf;
use std::time::Duration;

use http::Method;
use kube::Client;
use serde_json::Value;
use weft_api::diagnosis::Diagnosis;

use crate::access::{self, Access};
use crate::inquiry::{KUBEADM, SERVICE_RANGES, cluster_ranges};
use crate::publish::send;
use crate::{ClusterRanges, failure};

/// The pauses before a request is repeated that the API server could not answer, in seconds.
const PAUSES: [u64; 4] = [1, 2, 4, 8];

/// The number of objects that are listed at once.
const PAGE: usize = 500;

/// A client that may change the cluster. All errors are text for the operator.
pub struct Admin(Client);

/// The failure of a request.
#[derive(Debug)]
pub struct Refusal {
    /// The status of HTTP, if the API server has answered.
    pub code: Option<u16>,
    why: Diagnosis,
}

impl Refusal {
    /// Returns whether the object exists already, or has another version.
    pub fn is_conflict(&self) -> bool {
        self.code == Some(409)
    }
}

impl From<Refusal> for Diagnosis {
    fn from(refusal: Refusal) -> Self {
        refusal.why
    }
}

impl Admin {
    /// Takes the credentials from a file, or else as `kubectl` does. It must be called on a tokio runtime.
    pub fn new(kubeconfig: Option<PathBuf>, server: Option<String>) -> Result<Self, Diagnosis> {
        let is_set = |name| std::env::var_os(name).is_some_and(|value| !value.is_empty());
        let has_file = is_set("KUBECONFIG")
            || std::env::home_dir().is_some_and(|home| home.join(".kube/config").exists());
        let usual = if !has_file && is_set("KUBERNETES_SERVICE_HOST") {
            Access::InCluster
        } else {
            Access::Kubectl
        };
        access::connect(&kubeconfig.map_or(usual, Access::Kubeconfig), server.as_deref()).map(Self)
    }

    /// Returns an object, or `null` if there is none.
    pub async fn get(&self, path: &str) -> Result<Value, Diagnosis> {
        self.unless_missing(Method::GET, path).await
    }

    /// Deletes an object or a list, if it exists.
    pub async fn delete(&self, path: &str) -> Result<(), Diagnosis> {
        self.unless_missing(Method::DELETE, path).await.map(drop)
    }

    /// Creates an object.
    pub async fn post(&self, path: &str, object: &Value) -> Result<Value, Refusal> {
        self.request(Method::POST, path, Some(object)).await
    }

    /// Applies a strategic merge patch.
    pub async fn patch(&self, path: &str, patch: &Value) -> Result<Value, Refusal> {
        self.request(Method::PATCH, path, Some(patch)).await
    }

    /// Returns the objects of a list.
    pub async fn list(&self, path: &str) -> Result<Vec<Value>, Diagnosis> {
        self.list_with(path, Some).await
    }

    /// Returns what `select` makes of them.
    pub async fn list_with<T>(
        &self,
        path: &str,
        select: impl Fn(Value) -> Option<T>,
    ) -> Result<Vec<T>, Diagnosis> {
        let (mut all, mut token) = (Vec::new(), String::new());
        loop {
            let mut page = self
                .request(
                    Method::GET,
                    &with_query(path, &format!("limit={PAGE}&continue={token}")),
                    None,
                )
                .await?;
            let Some(Value::Array(items)) = page.get_mut("items").map(Value::take) else {
                return Err(format!("the answer for {path} is no list").into());
            };
            all.extend(items.into_iter().filter_map(&select));
            page["metadata"]["continue"].as_str().unwrap_or_default().clone_into(&mut token);
            if token.is_empty() {
                return Ok(all);
            }
        }
    }

    /// Returns the ranges for Pods and Services, as far as the API has them.
    pub async fn cluster_ranges(&self) -> Result<ClusterRanges, Diagnosis> {
        Ok(cluster_ranges(
            &self.get(KUBEADM).await?,
            &Value::Null,
            &self.get(SERVICE_RANGES).await?,
        ))
    }

    async fn unless_missing(&self, method: Method, path: &str) -> Result<Value, Diagnosis> {
        match self.request(method, path, None).await {
            Err(refusal) if refusal.code == Some(404) => Ok(Value::Null),
            outcome => Ok(outcome?),
        }
    }

    async fn request(
        &self,
        method: Method,
        path: &str,
        body: Option<&Value>,
    ) -> Result<Value, Refusal> {
        let mut pauses = PAUSES.into_iter();
        loop {
            match (self.attempt(&method, path, body).await, pauses.next()) {
                (Err(Refusal { code: None | Some(500..), .. }), Some(pause)) => {
                    tokio::time::sleep(Duration::from_secs(pause)).await
                }
                (outcome, _) => return outcome,
            }
        }
    }

    async fn attempt(
        &self,
        method: &Method,
        path: &str,
        body: Option<&Value>,
    ) -> Result<Value, Refusal> {
        let unanswered = |why| Refusal { code: None, why };
        let form = if method == Method::PATCH {
            "application/strategic-merge-patch+json"
        } else {
            "application/json"
        };
        let request = http::Request::builder()
            .method(method)
            .uri(with_query(path, "fieldManager=weft-cluster"));
        let request = request
            .header(http::header::CONTENT_TYPE, form)
            .body(body.map(Value::to_string).unwrap_or_default().into_bytes());
        let request = request.map_err(|error| unanswered(error.to_string().into()))?;
        let (verb, resource) =
            (method.as_str().to_lowercase(), path.split('?').next().unwrap_or_default());
        send(self.0.request(request)).await.map_err(unanswered)?.map_err(|error| match error {
            kube::Error::Api(status) => Refusal {
                code: Some(status.code),
                why: format!("the API server refuses to {verb} {resource}: {}", status.message)
                    .into(),
            },
            other => unanswered(failure::from_request(&other, &verb, resource).diagnosis),
        })
    }
}

fn with_query(path: &str, query: &str) -> String {
    format!("{path}{}{query}", if path.contains('?') { '&' } else { '?' })
}
