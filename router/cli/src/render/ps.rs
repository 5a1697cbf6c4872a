//! The interfaces of Pods with their addresses.

use itertools::Itertools;
use weft_api::attach::{Attachment, EXPOSED};
use weft_api::container::Isolation;
use weft_api::diagnosis::few;

use super::clean;
use super::table::table;

/// The number of digits of a container's ID that are shown.
pub(super) const SHORT_ID: usize = 12;

/// Renders `weft ps`.
pub(crate) fn ps(attachments: &[Attachment]) -> String {
    let sorted = attachments.iter().sorted_by_key(|row| {
        (row.container != EXPOSED, &row.namespace, &row.pod, &row.container, &row.ifname)
    });
    let rows = sorted.map(|row| {
        let pod = match &row.pod {
            _ if row.container == EXPOSED => "this host".to_owned(),
            Some(pod) => format!("{}/{}", clean(row.namespace()), clean(pod)),
            None => "-".to_owned(),
        };
        let state = match row.fenced {
            Some(_) => "disconnected",
            None if row.is_reservation() => "starting",
            None if row.profile.unhealthy => "unhealthy",
            None if row.profile.unready => "not ready",
            None => "",
        };
        let (id, ifname) = (short_id(&row.container), clean(&row.ifname));
        [pod, ips(row), state.to_owned(), networks(row), ports(row), ifname, clean(&row.mac), id]
    });
    let headings =
        ["POD", "ADDRESSES", "STATE", "NETWORKS", "PORTS", "INTERFACE", "MAC", "CONTAINER"];
    let lost = attachments.iter().filter(|row| !row.profile.unmapped_labels.is_empty());
    let lost = lost.unique_by(|row| &row.container).map(|row| {
        let keys = few(&row.profile.unmapped_labels);
        clean(&format!("{}: policies cannot select by the labels {keys}", row.full_name())) + "\n"
    });
    table(headings, rows) + &lost.collect::<String>()
}

/// Returns the networks of an interface in one text.
fn networks(row: &Attachment) -> String {
    let described = row.memberships().map(|it| match it.isolation {
        Some(Isolation::Isolated) => it.name,
        Some(Isolation::Internal) => format!("{}(internal)", it.name),
        Some(Isolation::Open) | None => format!("{}(open)", it.name),
    });
    clean(&described.format(" ").to_string())
}

/// Renders the output of `weft attach`: one address per line.
pub(crate) fn addresses(attachment: &Attachment) -> String {
    attachment.ips.iter().map(|ip| format!("{ip}\n")).collect()
}

/// Returns the addresses of an interface in one text.
pub(super) fn ips(row: &Attachment) -> String {
    row.ips.iter().join(" ")
}

/// Returns the first published ports of an interface in one text.
fn ports(row: &Attachment) -> String {
    const MAX_SHOWN: usize = 4;
    let more = row.published.len().saturating_sub(MAX_SHOWN);
    let shown = row.published.iter().take(MAX_SHOWN).join(" ");
    if more > 0 { format!("{shown} and {more} more") } else { shown }
}

/// Shortens a container ID as runtimes do. Paths and names are not shortened.
pub(super) fn short_id(container: &str) -> String {
    let hex = |c: char| matches!(c, '0'..='9' | 'a'..='f');
    match container.get(..SHORT_ID) {
        Some(short) if container.len() >= 32 && container.chars().all(hex) => short.to_owned(),
        _ => clean(container),
    }
}

#[cfg(test)]
mod tests {
    use super::super::weave::examples;
    use super::*;

    #[test]
    fn containers_and_namespaces_are_listed() {
        let expected = "\
POD            ADDRESSES                   INTERFACE  MAC                CONTAINER
this host      10.32.0.4/12                weft       0a:58:0a:20:00:01  weft:expose
-              10.32.0.1/12                eth0       0a:58:0a:20:00:01  /run/netns/a
default/web-0  10.32.0.2/12 fd00:77::2/48  eth0       0a:58:0a:20:00:01  5f0c2b7e9d1a
default/web-0  10.32.0.3/12                net1       0a:58:0a:20:00:01  5f0c2b7e9d1a
";
        assert_eq!(ps(&examples::attachments()), expected);
        assert_eq!(ps(&[]), "none\n");
    }

    #[test]
    fn attach_prints_one_address_per_line() {
        let rows = examples::attachments();
        assert_eq!(addresses(&rows[1]), "10.32.0.2/12\nfd00:77::2/48\n");
    }
}
