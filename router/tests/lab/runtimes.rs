//! Docker, Compose and Podman 5 on whole machines, with Weft from its package.

mod application;
mod docker;
mod firewalls;
mod footprint;
mod networks;
mod oracle;
mod podman;
mod upgrade;

use weft_lab::Nat;

use crate::machines::Machines;

/// Boots a machine behind each of these NATs, and creates a mesh with these further settings.
fn mesh(nats: &[Nat], settings: &str) -> Machines {
    let machines = Machines::with_containers(nats);
    install(&machines, nats.len(), settings);
    machines
}

/// Installs Weft on a number of machines, and creates the mesh.
fn install(machines: &Machines, hosts: usize, settings: &str) {
    machines.sh(1, "scripts/package deb");
    for host in 1..=hosts {
        let join = match host {
            1 => "weft secret new >/etc/weft/secret",
            _ => {
                "scp host1:/etc/weft/secret /etc/weft/secret; echo 'peers = [\"host1\"]' >>/etc/weft/weft.toml"
            }
        };
        let script = format!(
            "dpkg -i target/dist/weft_*.deb; {join}; echo '{settings}' >>/etc/weft/weft.toml; systemctl enable --now weft"
        );
        machines.sh(host, &script);
    }
    (1..=hosts).for_each(|host| drop(machines.sh(host, "weft status --wait")));
}

impl Machines {
    /// Returns the first address of a running container.
    fn address(&self, host: usize, container: &str) -> String {
        self.sh(host, &format!("weft ps --json | jq -er '.[] | select(.pod == \"{container}\") | .ips[0] | split(\"/\")[0]'"))
    }

    /// Replaces a container by one of a name, as Watchtower does: from all that `inspect` reports, except its ID.
    fn recreate(&self, host: usize, old: &str, new: &str) {
        let script = format!(
            "docker inspect {old} | jq '.[0] | .Id[:12] as $id | del(.. | select(. == $id))
                | .Config + {{HostConfig, NetworkingConfig: {{EndpointsConfig: .NetworkSettings.Networks}}}}' >/run/body
            docker rm -f {old}
            curl -sS --unix-socket /run/docker.sock --json @/run/body localhost/containers/create?name={new}
            docker start {new}"
 );
        self.sh(host, &script);
    }

    /// Applies a policy in the namespace `default` on the first host, and waits until that enforces it.
    fn apply(&self, name: &str, spec: &str) {
        let manifest = format!(
            "{{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {{name: {name}}}, spec: {spec}}}"
        );
        self.sh(1, &format!("weft policy apply -f - <<<'{manifest}'"));
        self.until(1, &format!("weft status policy | grep -w {name}"));
    }

    /// Waits until a host has no interface, address, name or published port of a container.
    fn await_nothing_left(&self, host: usize) {
        let script = "weft ps --json | jq -e 'all(.container == \"weft:expose\")'
            weft status --json | jq -e '.ipam.active <= 2'
            ip -o link | { ! grep -E ' (wv|ep-|wf-)'; }
            weft dns list | { ! grep -vE '^NAME|[.]node[.]'; }
            nft list table inet weft_nat | { ! grep -E ' : [0-9a-f.:]+ [.] [0-9]'; }";
        self.until(host, script);
    }
}
