//! A real etcd and kube-apiserver on loopback.

use std::path::Path;
use std::time::{Duration, Instant};

use kube::api::{
    Api, ApiResource, DynamicObject, GroupVersionKind, Patch, PatchParams, PostParams,
};
use kube::config::Kubeconfig;
use kube::{Client, Config};
use serde_json::{Value, json};
use weft_kubernetes::{Access, Event, Kubernetes, Settings};
use weft_lab::apiserver::ApiServer;

/// The time limit for a change to take effect.
const PATIENCE: Duration = Duration::from_secs(180);

/// The running programs, and clients for them.
pub(crate) struct Cluster {
    pub(crate) server: ApiServer,
    /// A client with administrator's permissions.
    pub(crate) admin: Client,
    /// Dropped last, because the programs use its files.
    _dir: tempfile::TempDir,
}

impl Cluster {
    pub(crate) fn start(runtime: &tokio::runtime::Runtime) -> Self {
        let dir = tempfile::Builder::new().prefix("weft-apiserver").tempdir().unwrap();
        let server = ApiServer::start(dir.path().to_owned(), None, "127.0.0.1");
        let admin = runtime.block_on(async { client(&server.kubeconfig("admin")) });
        let cluster = Self { server, admin, _dir: dir };
        runtime.block_on(cluster.prepare());
        cluster
    }

    /// Grants the permissions from the crate's documentation, as the manifest does.
    async fn prepare(&self) {
        self.rights(&rules()).await;
        let binding = json!({
            "apiVersion": "rbac.authorization.k8s.io/v1", "kind": "ClusterRoleBinding", "metadata": { "name": "weft" },
            "roleRef": { "apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "weft" },
            "subjects": [{ "kind": "ServiceAccount", "namespace": "kube-system", "name": "weft" }],
        });
        self.create(binding).await;
    }

    /// Grants exactly the given permissions.
    pub(crate) async fn rights(&self, rules: &Value) {
        let role = json!({
            "apiVersion": "rbac.authorization.k8s.io/v1", "kind": "ClusterRole", "metadata": { "name": "weft" },
            "rules": rules,
        });
        let parameters = PatchParams::apply("test").force();
        self.api(&role).patch("weft", &parameters, &Patch::Apply(&role)).await.unwrap();
    }

    /// Waits until `user` may no longer read `path`. The API server applies new rules with a short
    /// delay.
    pub(crate) async fn refused(&self, user: &str, path: &str) {
        let client = client(&self.server.kubeconfig(user));
        let deadline = Instant::now() + PATIENCE;
        let request = || http::Request::get(path).body(Vec::new()).unwrap();
        while client.request_text(request()).await.is_ok() {
            assert!(Instant::now() < deadline, "{user} still reads {path}");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    /// Starts the crate for `node` with the credentials of `user`.
    pub(crate) fn weft(
        &self,
        user: &str,
        node: &str,
    ) -> (Kubernetes, tokio::sync::mpsc::Receiver<Event>) {
        self.weft_by(None, user, node)
    }

    /// Returns the same, but with another URL of the API server.
    pub(crate) fn weft_by(
        &self,
        server: Option<String>,
        user: &str,
        node: &str,
    ) -> (Kubernetes, tokio::sync::mpsc::Receiver<Event>) {
        // Some steps do not read events for a while, and a full queue would block the watches.
        let (sender, events) = tokio::sync::mpsc::channel(1024);
        let access = Access::Kubeconfig(self.server.kubeconfig(user));
        let peer = format!("peer-of-{node}");
        let settings = Settings {
            access,
            server,
            node: node.to_owned(),
            peer,
            ranges: None,
            watches_all_pods: false,
        };
        (Kubernetes::start(settings, sender).unwrap(), events)
    }

    /// Returns the API for the kind of `object`.
    pub(crate) fn api(&self, object: &Value) -> Api<DynamicObject> {
        let (group, version) = match object["apiVersion"].as_str().unwrap().split_once('/') {
            Some((group, version)) => (group, version),
            None => ("", object["apiVersion"].as_str().unwrap()),
        };
        let kind = GroupVersionKind::gvk(group, version, object["kind"].as_str().unwrap());
        let kind = match kind.kind.as_str() {
            "NetworkPolicy" => ApiResource::from_gvk_with_plural(&kind, "networkpolicies"),
            _ => ApiResource::from_gvk(&kind),
        };
        match object["metadata"]["namespace"].as_str() {
            Some(namespace) => Api::namespaced_with(self.admin.clone(), namespace, &kind),
            None => Api::all_with(self.admin.clone(), &kind),
        }
    }

    pub(crate) async fn create(&self, object: Value) {
        let made: DynamicObject = serde_json::from_value(object.clone()).unwrap();
        self.api(&object).create(&PostParams::default(), &made).await.unwrap();
    }

    /// Creates the first object of a kind in the manifest for operators.
    pub(crate) async fn create_from_manifest(&self, kind: &str, path: &str) {
        let manifest = include_str!("../../../../deploy/kubernetes/weft.yaml");
        let line = format!("\nkind: {kind}\n");
        let object = manifest.split("\n---\n").find(|object| object.contains(&line)).unwrap();
        let request = http::Request::post(path).header("content-type", "application/yaml");
        self.admin.request_text(request.body(object.into()).unwrap()).await.unwrap();
    }

    /// Returns a client with a token of Weft's service account. `pod` is the Pod that the token is for, as in a token
    /// from the kubelet.
    pub(crate) async fn account(&self, pod: Option<&Value>) -> Client {
        let mut spec = json!({ "audiences": ["https://kubernetes.default.svc"] });
        if let Some(pod) = pod {
            let metadata = self.get(pod).await["metadata"].clone();
            let (name, uid) = (&metadata["name"], &metadata["uid"]);
            spec["boundObjectRef"] =
                json!({ "apiVersion": "v1", "kind": "Pod", "name": name, "uid": uid });
        }
        let request = json!({
            "apiVersion": "authentication.k8s.io/v1", "kind": "TokenRequest", "spec": spec,
        });
        let request =
            http::Request::post("/api/v1/namespaces/kube-system/serviceaccounts/weft/token")
                .header("content-type", "application/json")
                .body(request.to_string().into_bytes())
                .unwrap();
        let reply: Value = self.admin.request(request).await.unwrap();
        let file = Kubeconfig::read_from(self.server.kubeconfig("admin")).unwrap();
        let mut config = Config::try_from(file).unwrap();
        config.auth_info.token_file = None;
        config.auth_info.token = Some(reply["status"]["token"].as_str().unwrap().to_owned().into());
        Client::try_from(config).unwrap()
    }

    pub(crate) async fn merge(&self, object: &Value, patch: Value) {
        let name = object["metadata"]["name"].as_str().unwrap();
        self.api(object).patch(name, &PatchParams::default(), &Patch::Merge(patch)).await.unwrap();
    }

    pub(crate) async fn strategic_status(&self, object: &Value, patch: Value) {
        let name = object["metadata"]["name"].as_str().unwrap();
        let api = self.api(object);
        api.patch_status(name, &PatchParams::default(), &Patch::Strategic(patch)).await.unwrap();
    }

    pub(crate) async fn get(&self, object: &Value) -> Value {
        let found =
            self.api(object).get(object["metadata"]["name"].as_str().unwrap()).await.unwrap();
        serde_json::to_value(found).unwrap()
    }

    pub(crate) async fn delete(&self, object: &Value) {
        let name = object["metadata"]["name"].as_str().unwrap();
        let now = kube::api::DeleteParams::default().grace_period(0);
        self.api(object).delete(name, &now).await.unwrap();
    }
}

/// Returns the permissions from the crate's documentation.
pub(crate) fn rules() -> Value {
    json!([
        { "apiGroups": [""], "resources": ["nodes", "namespaces", "pods"], "verbs": ["list", "watch"] },
        { "apiGroups": ["networking.k8s.io"], "resources": ["networkpolicies"], "verbs": ["list", "watch"] },
        { "apiGroups": ["policy.networking.k8s.io"], "resources": ["clusternetworkpolicies"], "verbs": ["list", "watch"] },
        {
            "apiGroups": ["apiextensions.k8s.io"], "resources": ["customresourcedefinitions"],
            "resourceNames": ["clusternetworkpolicies.policy.networking.k8s.io"], "verbs": ["list", "watch"],
        },
        { "apiGroups": [""], "resources": ["nodes/status"], "verbs": ["patch"] },
        { "apiGroups": [""], "resources": ["events"], "verbs": ["create"] },
    ])
}

fn client(kubeconfig: &Path) -> Client {
    let config = Config::try_from(Kubeconfig::read_from(kubeconfig).unwrap()).unwrap();
    Client::try_from(config).unwrap()
}
