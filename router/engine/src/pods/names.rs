//! Names that operators give to Pods (`weft dns add`). They are labels, with which they reach the other nodes.

use ipnet::IpNet;
use weft_api::attach::Attachment;
use weft_api::dns::{NAME_LABEL, NameRequest};
use weft_api::error::{ErrorBody, ErrorCode};

use super::Pods;

impl Pods {
    /// Returns the attachment with the changed name.
    pub(crate) fn renamed(&self, request: &NameRequest) -> Result<Attachment, ErrorBody> {
        let NameRequest { name, address, remove } = request;
        let name = weft_dns::given_name(name).map_err(|why| ErrorBody {
            code: ErrorCode::Invalid,
            message: format!("the name {name:?} {why}"),
        })?;
        let label = format!("{NAME_LABEL}{name}");
        if self.settings.kubernetes.is_some() {
            let message = format!(
                "this node takes the labels of Pods from the Kubernetes API: run `kubectl label pod POD {label}=`"
            );
            return Err(ErrorBody { code: ErrorCode::Conflict, message });
        }
        let has_address = |pod: &&Attachment| pod.ips.iter().any(|ip| IpNet::addr(ip) == *address);
        let mut pod = self.connected().find(has_address).cloned().ok_or_else(|| {
            let message = format!(
                "{address} is not the address of a Pod on this node: run the command on the Pod's node, where \
                 `weft ps` lists it"
            );
            ErrorBody { code: ErrorCode::NotFound, message }
        })?;
        if *remove {
            pod.labels.remove(&label);
        } else {
            pod.labels.insert(label, String::new());
        }
        Ok(pod)
    }
}
