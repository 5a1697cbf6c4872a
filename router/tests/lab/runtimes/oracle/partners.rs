//! Asks the members of a network for their source addresses, routes and subnets, and keeps connections between them open.

use std::net::IpAddr;

use ipnet::IpNet;

use super::Site;
use super::survey::{Container, OUTSIDE, Table};

/// The functions of a container's script, as in the survey. A firewall in a container allows what the main table has for an interface.
pub(super) const FUNCTIONS: &str = r#"
    seen_as() { echo "? $1"; busybox wget -T 2 -qO- http://$2/cgi-bin/peer | sed -n 's/^REMOTE_ADDR.*[=:]\([0-9.]*\).*/Address: \1/p'; }
    routed() {
        set -- $1 $2 $(ip route get $2)
        for it in $2 $7; do ip route list match $it dev $5 | grep -qv via || return; done; echo "! $1"
    }
    for it in /tmp/said.*; do [ ! -e $it ] || echo "! open=${it#*.}" >>$it; done
    trap 'cat /tmp/heard.*; exit 0' EXIT
"#;

const SERVERS: &str = "mkdir -p /etc/cgi-bin; printf '#!/bin/sh\\necho; env' >/etc/cgi-bin/peer; chmod +x /etc/cgi-bin/peer
    nc -ll -p 7 -e /bin/cat >/dev/null 2>&1 &";

/// Returns the name, the network and the address of each container in the networks of a client, and of the client itself.
fn partners<'a>(
    client: &'a Container,
    all: &'a [Container],
) -> impl Iterator<Item = (&'a str, &'a str, &'a str)> {
    let all =
        all.iter().flat_map(|it| it.addresses().map(|(network, ip)| (&*it.name, network, ip)));
    all.filter(|(_, network, _)| client.addresses().any(|(own, _)| own == *network))
}

impl Site<'_> {
    /// Runs a script in each container of Docker. Those of Podman have no routes to their partners, so scenes with it ask for none of this.
    fn in_each(&self, script: impl Fn(&Container, &[Container]) -> String) {
        let all = self.containers();
        for it in all.iter().filter(|_| !self.has_podman) {
            self.machines.sh(
                it.host,
                &format!("docker exec -i {} sh <<'END'\n{}\nEND", it.name, script(it, &all)),
            );
        }
    }

    pub(super) fn start_servers(&self) {
        self.in_each(|_, _| SERVERS.to_owned());
    }

    /// Connects each container with each partner. Later surveys show which connections still carry data.
    pub(super) fn open_connections(&self) {
        self.in_each(|client, all| {
            let open = |(name, network, address)| {
                format!(
                    "it={name}@{network}; echo >/tmp/said.$it
                    tail -f /tmp/said.$it 2>/dev/null | nc {address} 7 >/tmp/heard.$it 2>/dev/null &
                    until [ -s /tmp/heard.$it ]; do usleep 10000; done\n"
                )
            };
            partners(client, all).filter(|(name, ..)| *name != client.name).map(open).collect()
        });
    }

    pub(super) fn partner_questions(&self, client: &Container, all: &[Container]) -> Vec<String> {
        let ask = |(name, network, address)| {
            [
                format!("seen_as source={name}/{network} {address}"),
                format!("routed route={name}/{network} {address}"),
            ]
        };
        partners(client, all).filter(|_| !self.has_podman).flat_map(ask).collect()
    }

    /// Returns who is in the subnets that Docker reports for the networks of each container: its partners, or a stranger.
    pub(super) fn subnets(&self, all: &[Container]) -> Table {
        let list = r#"docker network inspect $(docker network ls -q) | jq -r '.[] | .Name + " " + .IPAM.Config[]?.Subnet'"#;
        let mut table = Table::new();
        for &host in self.hosts.iter().filter(|_| !self.has_podman) {
            for (network, subnet) in
                self.machines.sh(host, list).lines().flat_map(|it| it.split_once(' '))
            {
                let subnet: IpNet = subnet.parse().expect("a subnet");
                for client in all.iter().filter(|it| it.host == host) {
                    let asked = partners(client, all).chain([("a stranger", network, OUTSIDE)]);
                    let within = asked.filter(|it| {
                        it.1 == network
                            && subnet.contains(&it.2.parse::<IpAddr>().expect("an address"))
                    });
                    table.extend(within.map(|(name, ..)| {
                        (format!("{}:subnet={network}", client.name), name.to_owned())
                    }));
                }
            }
        }
        table
    }
}
