//! Streams of objects from the API server.

use std::fmt::Debug;

use futures_util::stream::{BoxStream, StreamExt};
use k8s_openapi::api::core::v1 as core;
use k8s_openapi::api::networking::v1 as networking;
use kube::Client;
use kube::api::{Api, ApiResource, DynamicObject};
use kube::core::{ObjectMeta, PartialObjectMeta};
use kube::runtime::watcher;
use serde_json::{Value, json};

use crate::{Object, ObjectId, Resource, definition};

/// The items of a [`watcher()`], for any resource.
pub(crate) type Objects = BoxStream<'static, watcher::Result<watcher::Event<Object>>>;

/// The number of seconds after which the API server ends an idle watch. The connection is then free
/// for the next watch. If that end does not arrive within a few seconds, the server or the network
/// between has failed, even if the kernel considers the connection alive. With a thousand nodes
/// this causes a hundred requests per second, each answered from the API server's memory.
const WATCH_SECONDS: u32 = 40;

/// The maximum number of additional seconds, chosen at random so that the watches of many nodes do
/// not end at the same time.
const WATCH_SPREAD: u32 = 8;

/// The number of Nodes in one page of a list. With their images they are the largest watched
/// objects, about 20 kB each.
const NODES_PAGE: u32 = 100;

/// Returns all objects of a resource and then their changes. Lists come in pages and from a quorum
/// of the API server's store. Otherwise an API server that lags behind could restore a deleted
/// policy. With `node`, there are only the Pods of that Node.
pub(crate) fn objects(
    resource: Resource,
    kind: ApiResource,
    client: Client,
    node: Option<&str>,
) -> Objects {
    let config = config();
    match resource {
        Resource::Nodes => full(kind, client, config.page_size(NODES_PAGE)),
        Resource::NetworkPolicies | Resource::ClusterNetworkPolicies => full(kind, client, config),
        Resource::Pods => match node {
            Some(node) => full(kind, client, config.fields(&format!("spec.nodeName={node}"))),
            None => full(kind, client, config),
        },
        Resource::Namespaces => only_metadata(kind, client, config),
    }
}

/// Returns the definition of ClusterNetworkPolicy, if there is one, and then its changes.
pub(crate) fn definition(client: Client) -> Objects {
    let config = config().fields(&format!("metadata.name={}", definition::NAME));
    only_metadata(definition::definitions(), client, config)
}

fn config() -> watcher::Config {
    let spread = getrandom::u32().unwrap_or(0) % (WATCH_SPREAD + 1);
    watcher::Config::default().timeout(WATCH_SECONDS + spread)
}

fn only_metadata(kind: ApiResource, client: Client, config: watcher::Config) -> Objects {
    let api: Api<PartialObjectMeta<DynamicObject>> = Api::all_with(client, &kind);
    convert(watcher(api, config), move |partial| from_metadata(&kind, partial.metadata))
}

fn full(kind: ApiResource, client: Client, config: watcher::Config) -> Objects {
    let api: Api<DynamicObject> = Api::all_with(client, &kind);
    convert(watcher(api, config), move |object| from_dynamic(&kind, object))
}

/// Returns the name and API group of a resource.
pub(crate) fn api_resource(resource: Resource) -> ApiResource {
    match resource {
        Resource::Nodes => ApiResource::erase::<core::Node>(&()),
        Resource::Namespaces => ApiResource::erase::<core::Namespace>(&()),
        Resource::NetworkPolicies => ApiResource::erase::<networking::NetworkPolicy>(&()),
        Resource::ClusterNetworkPolicies => definition::policies(definition::VERSIONS[0]),
        Resource::Pods => ApiResource::erase::<core::Pod>(&()),
    }
}

fn convert<K: Debug + Send + 'static>(
    stream: impl futures_util::Stream<Item = watcher::Result<watcher::Event<K>>> + Send + 'static,
    object: impl Fn(K) -> Object + Send + 'static,
) -> Objects {
    let convert = move |event| match event {
        watcher::Event::Apply(found) => watcher::Event::Apply(object(found)),
        watcher::Event::Delete(found) => watcher::Event::Delete(object(found)),
        watcher::Event::Init => watcher::Event::Init,
        watcher::Event::InitApply(found) => watcher::Event::InitApply(object(found)),
        watcher::Event::InitDone => watcher::Event::InitDone,
    };
    stream.map(move |item| item.map(&convert)).boxed()
}

/// Adds `apiVersion` and `kind`, which lists omit, to `object`.
fn from_dynamic(kind: &ApiResource, object: DynamicObject) -> Object {
    let mut whole = from_metadata(kind, object.metadata);
    if let (Value::Object(value), Value::Object(rest)) = (&mut whole.value, object.data) {
        value.extend(rest);
    }
    whole
}

fn from_metadata(kind: &ApiResource, metadata: ObjectMeta) -> Object {
    Object {
        id: ObjectId {
            namespace: metadata.namespace.clone().unwrap_or_default(),
            name: metadata.name.clone().unwrap_or_default(),
        },
        uid: metadata.uid.clone().unwrap_or_default(),
        value: json!({ "apiVersion": kind.api_version, "kind": kind.kind, "metadata": metadata }),
    }
}
