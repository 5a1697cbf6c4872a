//! Exits as shared objects, and the nodes that they name.

use std::collections::BTreeMap;

use weft_api::error::ErrorBody;
use weft_api::networks::{EXIT_KIND, Exit, ExitRequest, check_prefix};
use weft_api::policy::ChangeReply;
use weft_crypto::PeerName;
use weft_gossip::{Node, ObjectKey, Time};
use weft_input::{LabelKey, LabelValue, NamespaceName, Subdomain};

use super::{Networks, require_level};
use crate::errors::{conflict, invalid, not_found};
use crate::output::{Caller, Output};
use crate::{Engine, resolve};

/// The maximum number of exits, of the nodes of one, and of its private networks. Each Pod is compared with all exits.
const MAX_EXITS: usize = 64;
const MAX_NODES: usize = 8;
pub(super) const MAX_EXTRAS: usize = 64;

/// Returns the exits among the shared objects. One that cannot be read takes no Pod.
pub(super) fn read(node: &Node, now: Time) -> BTreeMap<String, Exit> {
    let objects = node.objects(now).filter(|it| it.key.kind == EXIT_KIND);
    objects.filter_map(|it| Some((it.key.name, serde_json::from_slice(&it.body).ok()?))).collect()
}

fn has_left(node: &Node, peer: PeerName) -> bool {
    // An exit that has outlived its mesh names nodes that were never members of this one.
    !node.is_member(peer)
        || node.ipam().is_gone(peer)
        || node.ipam().is_removed(peer)
        || node.trust().is_revoked(peer)
}

/// Returns the members with the nickname that a node of an exit had, each with whether it may take its place. A member chooses
/// its own nickname, so it needs the right with which it could change the exit anyway.
pub(super) fn namesakes(node: &Node, exit: &Exit, former: PeerName) -> Vec<(PeerName, bool)> {
    let nickname = exit.nicknames.get(&former.to_string()).map(String::as_str);
    let nickname = nickname.or_else(|| node.nickname(former)).filter(|it| !it.is_empty());
    let members = node.members().into_iter().filter(|it| nickname == Some(&it.nickname));
    let present = members.map(|it| it.name).filter(|it| *it != former && !has_left(node, *it));
    present.filter_map(|peer| Some((peer, node.rights_of(peer)?.policies))).collect()
}

/// Returns the nodes of an exit. With `has_heirs`, a node that has left is replaced by its namesakes, if it has any.
fn present_nodes(node: &Node, exit: &Exit, has_heirs: bool) -> Vec<PeerName> {
    let mut found = Vec::new();
    for named in exit.via.iter().take(MAX_NODES).filter_map(|name| name.parse().ok()) {
        let is_vacant = has_heirs && has_left(node, named);
        let heirs = if is_vacant { namesakes(node, exit, named) } else { Vec::new() };
        let mut heirs = heirs.into_iter().filter(|(_, may)| *may).map(|(heir, _)| heir).peekable();
        let former = heirs.peek().is_none().then_some(named);
        for peer in heirs.chain(former) {
            found.extend((!found.contains(&peer) && found.len() < MAX_NODES).then_some(peer));
        }
    }
    found
}

/// Returns the writes that make exits name the namesakes which serve them. A lock takes the right by which they do.
pub(crate) fn exits_naming_heirs(node: &Node, now: Time) -> Vec<(ObjectKey, Option<Vec<u8>>)> {
    let rewritten = |(name, mut exit): (String, Exit)| {
        let present = present_nodes(node, &exit, true);
        if present == present_nodes(node, &exit, false) {
            return None;
        }
        let nickname = |peer: &PeerName| Some((peer.to_string(), node.nickname(*peer)?.to_owned()));
        exit.via = present.iter().map(PeerName::to_string).collect();
        exit.nicknames.extend(present.iter().filter_map(nickname));
        exit.nicknames.retain(|peer, _| exit.via.contains(peer));
        Some((key_of(name), Some(serde_json::to_vec(&exit).ok()?)))
    };
    read(node, now).into_iter().filter_map(rewritten).collect()
}

fn key_of(name: String) -> ObjectKey {
    ObjectKey { kind: EXIT_KIND.to_owned(), namespace: String::new(), name }
}

impl Networks {
    /// Returns the present nodes of each exit.
    pub(super) fn find_exit_nodes(&self, node: &Node) -> BTreeMap<String, Vec<PeerName>> {
        let nodes = |name, exit| present_nodes(node, exit, !self.cluster.exits.contains_key(name));
        self.exits.iter().map(|(name, exit)| (name.clone(), nodes(name, exit))).collect()
    }

    /// Returns the object for a request, with the full names of its nodes.
    fn exit_object(&self, request: &ExitRequest, node: &Node) -> Result<Option<Exit>, ErrorBody> {
        let ExitRequest { name, exit, .. } = request;
        let check = |what: &str, text: &str, outcome: Result<(), String>| {
            outcome.map_err(|why| {
                invalid(format!("{what} \"{:.300}\" {why}", text.escape_debug().to_string()))
            })
        };
        check("the name", name, name.parse::<Subdomain>().map(drop))?;
        if self.cluster.exits.contains_key(name) {
            return Err(conflict(format!(
                "the exit {name} comes from the key `exits` of the ConfigMap: change it there"
            )));
        }
        let Some(exit) = exit else {
            let message = format!("there is no exit {name}: see `weft exit list`");
            let is_known = self.exits.contains_key(name);
            return is_known.then_some(None).ok_or(not_found(message));
        };
        for namespace in exit.namespace.iter() {
            check("the namespace", namespace, namespace.parse::<NamespaceName>().map(drop))?;
        }
        for (key, value) in &exit.labels {
            check("the key", key, key.parse::<LabelKey>().map(drop))?;
            check("the value", value, value.parse::<LabelValue>().map(drop))?;
        }
        if exit.namespace.is_none() && exit.labels.is_empty() {
            return Err(invalid("an exit needs a namespace or a label, which selects its Pods"));
        }
        if !(1..=MAX_NODES).contains(&exit.via.len()) {
            return Err(invalid(format!("an exit has 1 to {MAX_NODES} nodes")));
        }
        if self.exits.len() >= MAX_EXITS && !self.exits.contains_key(name) {
            return Err(invalid(format!("a mesh can have {MAX_EXITS} exits: remove one first")));
        }
        if exit.also_to.len() > MAX_EXTRAS {
            return Err(invalid(format!("an exit leads to at most {MAX_EXTRAS} private networks")));
        }
        let check = |prefix: &ipnet::IpNet| match prefix.prefix_len() {
            0 => Err(invalid(format!(
                "the exit leads to the Internet anyway: instead of {prefix}, name each private network"
            ))),
            _ => check_prefix(*prefix, &self.settings.ranges).map_err(invalid),
        };
        exit.also_to.iter().try_for_each(check)?;
        let (mut via, mut nicknames) = (Vec::new(), BTreeMap::new());
        for text in &exit.via {
            let peer = resolve(node, text)?;
            if !node.is_member(peer) || node.ipam().is_gone(peer) {
                return Err(invalid(format!(
                    "{} has left the mesh: see `weft status nodes`",
                    node.label(peer)
                )));
            }
            if let Some(prefix) = exit.also_to.iter().find(|it| !node.may_announce(peer, **it)) {
                return Err(conflict(format!(
                    "the mesh is locked, and {} may not lead to {prefix}: allow it with `{}`",
                    node.label(peer),
                    node.network_command(peer, *prefix)
                )));
            }
            nicknames.extend(node.nickname(peer).map(|it| (peer.to_string(), it.to_owned())));
            via.extend(Some(peer.to_string()).filter(|it| !via.contains(it)));
        }
        Ok(Some(Exit { via, nicknames, ..exit.clone() }))
    }
}

impl Engine {
    /// Adds, replaces or removes an exit. The reply follows when the change is on disk.
    pub fn change_exit(&mut self, caller: Caller<ChangeReply>, request: &ExitRequest, now: Time) {
        let node = &mut self.mesh.node;
        match self
            .networks
            .exit_object(request, node)
            .and_then(|exit| require_level(node, now).map(|()| exit))
        {
            Ok(exit) => {
                let key = key_of(request.name.clone());
                let body = exit.and_then(|exit| serde_json::to_vec(&exit).ok());
                self.policy.write_other(caller, key, body, request.can_sign, node, now);
            }
            Err(body) => self.outputs.push_back(Output::reply(caller, Err(body))),
        }
    }
}
