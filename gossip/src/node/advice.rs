//! The commands that warnings and errors advise, in the form in which they work in this mesh.

use ipnet::IpNet;
use weft_crypto::{PeerName, Rights};
use weft_diagnosis::Fix;

use super::Node;

impl Node {
    /// Completes a command that needs the secret. In a locked mesh, the operator must name its file.
    pub fn signed_command(&self, command: &str) -> String {
        let secret = if self.trust().is_locked() { " --secret-file FILE" } else { "" };
        format!("{command}{secret}")
    }

    /// Returns the command that removes a node from the ring.
    pub fn removal_command(&self, node: PeerName) -> String {
        self.signed_command(&format!("weft member remove {}", node.short()))
    }

    /// Returns the fix that keeps a compromised node out. Only a locked mesh can revoke a member.
    pub fn expulsion(&self, node: PeerName) -> Fix {
        if self.trust().is_locked() {
            let revoke = self.signed_command(&format!("weft member revoke {}", node.short()));
            return Fix::with("expel it", &revoke);
        }
        let remove = self.removal_command(node);
        Fix::manual(format!("stop it, run `{remove}` on another node, and change the secret"))
    }

    /// Returns whether a node has been expelled, or has left. Advice to get rid of it is then out of date.
    pub fn is_out(&self, node: PeerName) -> bool {
        // In a locked mesh, a node that has only left the ring is still a member.
        self.trust().revoked.contains(&node) || !self.trust().is_locked() && self.ipam.is_gone(node)
    }

    /// Returns the command that lets a node announce one more prefix. The option replaces the list, so it has the
    /// present prefixes too.
    pub fn network_command(&self, node: PeerName, prefix: IpNet) -> String {
        let present = self.rights_of(node).into_iter().flat_map(|rights| &rights.networks);
        let all = Vec::from_iter(present.chain([&prefix]).map(IpNet::to_string)).join(",");
        self.signed_command(&format!("weft member set {} --networks {all}", node.short()))
    }

    /// Returns the fix that lets a node use one more namespace. Only a locked mesh can change a member's rights.
    pub fn namespace_fix(&self, node: PeerName, namespace: &str) -> Fix {
        let rights = self.rights_of(node);
        let present = rights.and_then(|rights| rights.namespaces.as_ref());
        let all = present.into_iter().flatten().map(String::as_str).chain([namespace]);
        let mut options =
            format!("--namespaces {}", Vec::from_iter(all.map(plain_namespace)).join(","));
        if self.trust().is_locked() {
            let set = self.signed_command(&format!("weft member set {} {options}", node.short()));
            return Fix::with("add that namespace", &set);
        }
        options.extend(rights.map(other_options));
        let which = if node == self.name { "this" } else { "that" };
        Fix::manual(format!(
            "reset {which} node, and join it again with a token from `weft token new {options}`"
        ))
    }
}

/// Returns the options of `weft token new` for all rights but the namespaces, each after a space.
fn other_options(rights: &Rights) -> String {
    let Rights { policies, outside_sources, namespaces: _, networks, nickname } = rights;
    let networks = Vec::from_iter(networks.iter().map(IpNet::to_string)).join(",");
    let is_plain = nickname.bytes().all(|it| it.is_ascii_alphanumeric() || b"-_.".contains(&it));
    let options = [
        (*policies, " --policies".to_owned()),
        (*outside_sources, " --outside-sources".to_owned()),
        (!networks.is_empty(), format!(" --networks {networks}")),
        (!nickname.is_empty(), format!(" --nickname={}", if is_plain { nickname } else { "NAME" })),
    ];
    options.into_iter().filter_map(|(is_set, option)| is_set.then_some(option)).collect()
}

/// Returns the name of a namespace, or a placeholder if it could mean something else to a shell or in a list. Another
/// node has chosen it.
fn plain_namespace(name: &str) -> String {
    let is_plain = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    let is_valid = !name.is_empty() && !name.starts_with('-') && name.bytes().all(is_plain);
    if is_valid { name } else { "NAMESPACE" }.to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_plain_namespace_becomes_part_of_a_command() {
        assert_eq!(plain_namespace("shop-2"), "shop-2");
        for name in ["", "*", "a,b", "a b", "a;b", "$a", "--policies"] {
            assert_eq!(plain_namespace(name), "NAMESPACE");
        }
    }

    #[test]
    fn advised_token_keeps_the_other_rights() {
        assert_eq!(other_options(&Rights::NONE), "");
        let networks = ["10.1.0.0/16", "fd00::/64"].map(|it| it.parse().unwrap()).into();
        let mut rights = Rights { networks, nickname: "Edge-1".into(), ..Rights::ALL };
        let all = " --policies --outside-sources --networks 10.1.0.0/16,fd00::/64 --nickname=";
        assert_eq!(other_options(&rights), format!("{all}Edge-1"));
        rights.nickname = "a;b".into();
        assert_eq!(other_options(&rights), format!("{all}NAME"));
    }
}
