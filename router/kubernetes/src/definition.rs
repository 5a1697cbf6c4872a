//! The definition of ClusterNetworkPolicy, which a cluster may lack, or get at any time.

use kube::Client;
use kube::api::{Api, ApiResource, DynamicObject, GroupVersionKind, ListParams};

use crate::Resource;

const GROUP: &str = "policy.networking.k8s.io";

/// The versions that Weft can read, the preferred one first.
pub(crate) const VERSIONS: [&str; 2] = ["v1beta1", "v1alpha2"];

/// The name of the CustomResourceDefinition.
pub(crate) const NAME: &str = "clusternetworkpolicies.policy.networking.k8s.io";

/// The status codes for a request without permission, and for an unknown resource.
pub(crate) const FORBIDDEN: u16 = 403;
pub(crate) const NOT_FOUND: u16 = 404;

/// Returns the resource in a version.
pub(crate) fn policies(version: &str) -> ApiResource {
    let kind = GroupVersionKind::gvk(GROUP, version, "ClusterNetworkPolicy");
    ApiResource::from_gvk_with_plural(&kind, Resource::ClusterNetworkPolicies.as_str())
}

/// Returns the resource of all definitions.
pub(crate) fn definitions() -> ApiResource {
    let kind = GroupVersionKind::gvk("apiextensions.k8s.io", "v1", "CustomResourceDefinition");
    ApiResource::from_gvk_with_plural(&kind, "customresourcedefinitions")
}

/// Returns the resource in the best version that the API server has, if it has any.
pub(crate) async fn served(client: &Client) -> kube::Result<Option<ApiResource>> {
    for kind in VERSIONS.map(policies) {
        let api: Api<DynamicObject> = Api::all_with(client.clone(), &kind);
        let Err(error) = api.list_metadata(&ListParams::default().limit(1)).await else {
            return Ok(Some(kind));
        };
        // The permission is checked first, and the role of 0.3.0 lacks it. Everybody may ask which resources exist.
        let is_missing = match code(&error) {
            Some(FORBIDDEN) => match client.list_api_group_resources(&kind.api_version).await {
                Ok(list) => list.resources.iter().all(|it| it.name != kind.plural),
                Err(error) if code(&error) == Some(NOT_FOUND) => true,
                Err(error) => return Err(error),
            },
            other => other == Some(NOT_FOUND),
        };
        if !is_missing {
            return Err(error);
        }
    }
    Ok(None)
}

/// Returns the status code of a failed request.
pub(crate) fn code(error: &kube::Error) -> Option<u16> {
    if let kube::Error::Api(status) = error { Some(status.code) } else { None }
}
