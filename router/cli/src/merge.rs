//! `weft merge`: merges two address rings that were created separately.

use weft_api::members::OrdersRequest;
use weft_api::path;
use weft_api::peers::{MergeReply, MergeRequest};
use weft_client::Client;

use super::args::MergeArgs;
use super::{Failure, block_on, members, output, post, render};

/// Merges the rings, and prints who moves and what is lost.
pub(super) fn merge(client: &Client, args: &MergeArgs) -> Result<(), Failure> {
    let request = |dry_run| MergeRequest { peer: args.peer.clone(), join: args.join, dry_run };
    let reply = match &args.secret_file {
        Some(file) if !args.dry_run => {
            let effect = post(client, path::MERGE, &request(true))?;
            let merge = Some(request(false));
            block_on(members::order(client, &OrdersRequest { merge, ..Default::default() }, file))?;
            effect
        }
        _ => post(client, path::MERGE, &request(args.dry_run))?,
    };
    output::print(&describe(&reply, args.dry_run))
}

fn describe(reply: &MergeReply, dry_run: bool) -> String {
    let peer = render::name(&reply.peer.peer, &reply.peer.nickname);
    let (would, lose) = if dry_run { ("would ", "would lose") } else { ("", "lose") };
    let (who, where_to) = if reply.moves {
        ("the nodes of this mesh".to_owned(), format!("the ring of {peer}"))
    } else {
        (format!("the nodes in the ring of {peer}"), "this mesh's ring".to_owned())
    };
    let mut text = format!("{who} {would}join {where_to}: {}\n", render::names(&reply.nodes));
    if reply.pods.is_empty() {
        text += &format!("no Pods {lose} their addresses\n");
    } else {
        text += &format!("these Pods {lose} their addresses, because others have the same ones:\n");
        for pod in &reply.pods {
            let node = render::name(&pod.node.peer, &pod.node.nickname);
            text += &format!("  {}/{} on {node}\n", pod.namespace, pod.name);
        }
    }
    if !reply.replaced.is_empty() {
        text += "both meshes had these, and only the later version is in force; apply the other under a new name:\n";
        text.extend(reply.replaced.iter().map(|object| format!("  {}\n", render::clean(object))));
    }
    text
}

#[cfg(test)]
mod tests {
    use weft_api::nodes::NamedNode;
    use weft_api::peers::MovedPod;

    use super::*;

    #[test]
    fn output_names_the_nodes_that_move_and_the_pods_that_lose_addresses() {
        let node = |digit: &str, nickname: &str| NamedNode {
            peer: digit.repeat(64),
            nickname: nickname.to_owned(),
        };
        let peer = node("b", "h2");
        let stays = MergeReply {
            moves: false,
            nodes: vec![peer.clone()],
            pods: Vec::new(),
            replaced: Vec::new(),
            peer,
        };
        assert_eq!(
            describe(&stays, false),
            "the nodes in the ring of bbbbbbbbbb(h2) join this mesh's ring: bbbbbbbbbb(h2)\n\
             no Pods lose their addresses\n"
        );
        let own = node("a", "h1");
        let (namespace, name) = ("default".to_owned(), "web".to_owned());
        let pods = vec![MovedPod { node: own.clone(), namespace, name }];
        let moves = MergeReply { moves: true, nodes: vec![own], pods, ..stays };
        assert_eq!(
            describe(&moves, true),
            "the nodes of this mesh would join the ring of bbbbbbbbbb(h2): aaaaaaaaaa(h1)\n\
             these Pods would lose their addresses, because others have the same ones:\n  \
             default/web on aaaaaaaaaa(h1)\n"
        );
    }
}
