//! The paths of the API, all below `/v1`, and the path of the socket.

/// `GET`: [`crate::status::Status`].
pub const STATUS: &str = "/v1/status";
/// `GET`: a list of [`crate::nodes::NodeStatus`].
pub const NODES: &str = "/v1/status/nodes";
/// `GET`: a list of [`crate::status::Connection`].
pub const CONNECTIONS: &str = "/v1/status/connections";
/// `GET`: a list of [`crate::status::Peer`].
pub const PEERS: &str = "/v1/status/peers";
/// `GET`: the metrics, as text in the OpenMetrics format inside a JSON string.
pub const METRICS: &str = "/v1/metrics";
/// `GET`: a list of [`crate::status::Target`].
pub const TARGETS: &str = "/v1/status/targets";
/// `GET`: a list of [`crate::status::IpamOwner`].
pub const IPAM: &str = "/v1/status/ipam";
/// `GET`: [`crate::traffic::Traffic`].
pub const TRAFFIC: &str = "/v1/traffic";
/// `GET`: a list of [`crate::traffic::Sample`] of the last hour, oldest first.
pub const HISTORY: &str = "/v1/traffic/history";
/// `/v1/at/NODE/status` is `/v1/status` of another node, and so on for all paths that change nothing. NODE is a full
/// name, its short form, or a unique nickname.
pub const AT: &str = "/v1/at";
/// `GET`: [`crate::progress::Progress`].
pub const PROGRESS: &str = "/v1/progress";
/// `POST` with an empty object. Returns [`crate::members::Accepted`] when the policies that this node knows are in force.
pub const CONFIRM: &str = "/v1/confirm";
/// `GET`: [`crate::settings::Settings`].
pub const SETTINGS: &str = "/v1/settings";

/// `POST` a [`crate::settings::CheckRequest`]: returns [`crate::settings::CheckReply`], and changes nothing.
pub const CHECK_SETTINGS: &str = "/v1/settings/check";

/// `POST` with an empty object: the daemon checks its settings, returns [`crate::settings::ReloadReply`], and
/// restarts with them. The next reply from [`SETTINGS`] has the outcome.
pub const RELOAD_SETTINGS: &str = "/v1/settings/reload";
/// `POST` [`crate::ping::PingRequest`]: measures the round trip to a node. Returns
/// [`crate::ping::PingReply`].
pub const PING: &str = "/v1/ping";
/// `POST` [`crate::peers::ConnectRequest`]: adds targets. Returns [`crate::peers::TargetsReply`].
pub const CONNECT: &str = "/v1/connect";
/// `POST` [`crate::peers::ForgetRequest`]: removes targets. Returns [`crate::peers::TargetsReply`].
pub const FORGET: &str = "/v1/forget";
/// `POST` [`crate::peers::RemoveRequest`]: removes nodes from the ring. Returns
/// [`crate::peers::RemoveReply`] at once; [`crate::status::Ipam::removals`] shows when the removals
/// are complete.
pub const REMOVE: &str = "/v1/remove";
/// `POST` [`crate::peers::MergeRequest`]: merges the ring of another node with this node's. Returns
/// [`crate::peers::MergeReply`] at once, before any node has changed its ring.
pub const MERGE: &str = "/v1/heal";
/// `GET`: a list of [`crate::attach::Attachment`], optionally filtered by the query
/// [`crate::attach::AttachmentQuery`]. `POST` [`crate::attach::AttachRequest`]: reserves addresses.
/// Returns [`crate::attach::AttachReply`]. `DELETE` with the same query: releases the addresses.
/// Returns [`crate::attach::DetachReply`], even if no attachment matched.
pub const ATTACHMENTS: &str = "/v1/attachments";
/// `POST` [`crate::attach::ChangeRequest`]. Returns [`crate::attach::AttachReply`] when the change is in force.
pub const CHANGE_ATTACHMENT: &str = "/v1/attachments/change";
/// `GET`: a list of [`crate::container::KeptAddress`], oldest first.
pub const KEPT_ADDRESSES: &str = "/v1/attachments/kept";

/// `GET`: a list of [`crate::enforcement::PolicyStatus`].
pub const POLICY_STATUS: &str = "/v1/status/policy";
/// `POST` [`crate::enforcement::ExplainQuery`]. Returns [`crate::enforcement::Explanation`].
pub const EXPLAIN: &str = "/v1/policy/explain";
/// `POST` [`crate::hop::HopQuery`]. Returns [`crate::hop::HopReply`], and sends nothing.
pub const HOP: &str = "/v1/hop";
/// `POST` [`crate::trace::TraceRequest`]. Returns [`crate::trace::Journey`], or `null` while the trace runs.
pub const TRACE: &str = "/v1/trace";
/// `POST` [`crate::enforcement::MatrixQuery`]. Returns [`crate::enforcement::Matrix`].
pub const MATRIX: &str = "/v1/policy/matrix";
/// `POST` [`crate::enforcement::DropsQuery`]. Returns a list of
/// [`crate::enforcement::DroppedPacket`], oldest first.
pub const DROPS: &str = "/v1/policy/drops";
/// `GET`: a list of [`crate::enforcement::DropCount`], one for each reason that occurred.
pub const DROP_COUNTS: &str = "/v1/dataplane/drops";

/// `POST` with an empty object: gives the host its own addresses, and exposes it. Returns
/// [`crate::attach::AttachReply`]; repeating the call returns the same addresses. `DELETE`: removes
/// them. Returns [`crate::attach::DetachReply`].
pub const EXPOSE: &str = "/v1/expose";

/// `POST` with an empty object: gives the host its own addresses, and leaves its exposure as it is. Returns
/// [`crate::attach::AttachReply`].
pub const EXPOSE_ADDRESS: &str = "/v1/expose/address";

/// `DELETE`: ends the exposure to other networks, and keeps the host's addresses. Returns
/// [`crate::attach::AttachReply`].
pub const EXPOSE_OUTSIDE: &str = "/v1/expose/outside";

/// `GET`: a list of [`crate::networks::NetworkRow`]. `POST` [`crate::networks::RoutesRequest`]: changes the networks to which
/// this node is the gateway. Returns [`crate::networks::RoutesReply`].
pub const NETWORKS: &str = "/v1/networks";

/// `GET`: a list of [`crate::networks::ExitRow`]. `POST` [`crate::networks::ExitRequest`]. Returns
/// [`crate::policy::ChangeReply`].
pub const EXITS: &str = "/v1/exits";

/// `GET`: a list of [`crate::dns::NamedAddress`]. `POST` [`crate::dns::NameRequest`]: gives a name to a Pod
/// of this node, or removes it. Returns the changed [`crate::attach::Attachment`].
pub const NAMES: &str = "/v1/names";

/// `POST` [`crate::reset::ResetRequest`]: the node gives its ranges to others and gets a new
/// identity. Returns [`crate::reset::ResetReply`]; then the daemon restarts.
pub const RESET: &str = "/v1/reset";

/// `POST` with an empty object: the daemon reads its secret file again. Returns
/// [`crate::secret::SecretsReply`].
pub const RELOAD_SECRETS: &str = "/v1/secrets/reload";

/// `GET`: a list of [`crate::policy::StoredObject`], Namespaces first. `POST`
/// [`crate::policy::ApplyRequest`]: writes objects. Returns [`crate::policy::ChangeReply`].
pub const OBJECTS: &str = "/v1/objects";
/// `POST` [`crate::policy::DeleteRequest`]: deletes objects. Returns
/// [`crate::policy::ChangeReply`].
pub const DELETE_OBJECTS: &str = "/v1/objects/delete";

/// `POST` a [`crate::policy::ApplyRequest`]: changes nothing, and returns a [`crate::policy::Preview`].
pub const PREVIEW_OBJECTS: &str = "/v1/objects/preview";

/// `POST` a [`crate::flows::FlowsQuery`]: asks all nodes, and returns a [`crate::flows::FlowList`].
pub const FLOWS: &str = "/v1/flows";

/// `POST` a [`crate::flows::SuggestQuery`]: asks all nodes, and returns a [`crate::flows::Suggestion`].
pub const SUGGEST: &str = "/v1/policy/suggest";

/// `GET`: [`crate::members::Membership`].
pub const MEMBERS: &str = "/v1/members";
/// `POST` [`crate::members::PermitRequest`]. Returns [`crate::members::Accepted`].
pub const PERMITS: &str = "/v1/members/permits";
/// `GET`: a list of [`crate::members::Token`], oldest first.
pub const TOKENS: &str = "/v1/tokens";
/// `POST` [`crate::members::CancelTokensRequest`]. Returns a list of the cancelled [`crate::members::Token`].
pub const CANCEL_TOKENS: &str = "/v1/tokens/cancel";
/// `POST` [`crate::members::OrdersRequest`]. Returns [`crate::members::OrdersReply`] and changes nothing.
pub const ORDERS: &str = "/v1/members/orders";
/// `GET`: a list of [`crate::members::LogEntry`], oldest first. `POST`
/// [`crate::members::StatementsRequest`]. Returns [`crate::members::Accepted`].
pub const LOG: &str = "/v1/members/log";

/// The environment variable with the path of the socket, for the command line and the plugins.
pub const SOCKET_ENV: &str = "WEFT_SOCKET";
/// The path of the socket if `WEFT_SOCKET` is not set.
pub const DEFAULT_SOCKET: &str = "/run/weft/weft.sock";

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    #[test]
    fn reference_lists_each_path_and_no_other() {
        let defined = include_str!("path.rs").lines().filter(|line| line.starts_with("pub const"));
        let defined = defined.filter_map(|line| line.split('"').nth(1));
        let defined: BTreeSet<_> =
            defined.filter(|it| it.starts_with("/v1/") && *it != super::AT).collect();
        let code = include_str!("../../../docs/reference/socket.md").split('`');
        let routes = code.filter_map(|code| code.split_once(' '));
        let routes = routes.filter(|(method, _)| ["GET", "POST", "DELETE"].contains(method));
        assert_eq!(routes.map(|(_, path)| path).collect::<BTreeSet<_>>(), defined);
    }
}
