//! The hosts, LANs and daemons of a history.

use std::cell::RefCell;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard};

use weft_histories::world::{
    EDGE, HOSTS, HUBS, Host, LOW_LIMIT, MACHINE, Network, RANGES, SECOND_SERVER, SPARE, lan_of,
};
use weft_histories::{Exemption, Fault, Mesh, Model};
use weft_lab::namespace::{inside, ip, nft, run};
use weft_lab::{Nat, Underlay};

use super::Outcome;
use super::bystanders::Twins;
use super::traffic::{Machine, Traffic};
use crate::harness::{DUAL_STACK, Lab, repository};

pub(super) struct Hosts {
    traffic: Arc<Mutex<Traffic>>,
    pub(super) twins: RefCell<Option<Twins>>,
    pub(super) lab: Lab,
    pub(super) mesh: Mesh,
}

/// Runs commands of `ip` in a namespace.
#[track_caller]
fn configure(namespace: &str, commands: &str) {
    ip(Some(namespace), commands).expect("the lab can be configured");
}

/// Replaces a table with one that has these rules at these hooks.
fn set_drops(namespace: &str, table: &str, drops: &[(&str, String)]) {
    let chains = drops.iter().map(|(hook, rules)| {
        format!("chain at_{hook} {{ type filter hook {hook} priority 0; {rules}; }}\n")
    });
    let script = format!(
        "table {table}\ndelete table {table}\ntable {table} {{\n{}}}",
        chains.collect::<String>()
    );
    nft(namespace, &script).expect("the lab can be configured");
}

/// Returns the commands that give an interface both addresses of a machine in a network.
pub(super) fn add_addresses(network: Network, machine: usize, interface: &str) -> String {
    let [four, six] = [false, true].map(|is_ipv6| network.cidr(machine, is_ipv6));
    format!("address replace {four} dev {interface}\naddress replace {six} dev {interface} nodad\n")
}

impl Hosts {
    pub(super) fn new(mesh: Mesh) -> Self {
        let underlay = if mesh.trusted { Underlay::Lan } else { Underlay::Internet };
        let lab = Lab::on(underlay, "history", if mesh.low_limit { LOW_LIMIT.1 } else { EDGE });
        let hosts =
            Self { traffic: Traffic::start(&lab.switch()), twins: RefCell::default(), lab, mesh };
        hosts.traffic().underlay = underlay;
        let serve = |machine, network: Network, namespace: &str, interface| {
            // A bridge would take the MAC address of a port, and ports come and go.
            let mac = format!("link set {interface} address 02:00:00:00:00:fe\n");
            configure(namespace, &(mac + &add_addresses(network, MACHINE, interface)));
            let addresses = [false, true].map(|is_ipv6| network.address(MACHINE, is_ipv6));
            let mut further = Vec::new();
            if network == Network::Internet {
                configure(namespace, &add_addresses(network, SECOND_SERVER, interface));
                further
                    .extend([false, true].map(|is_ipv6| network.address(SECOND_SERVER, is_ipv6)));
            }
            hosts.traffic().add_machine(machine, namespace, addresses.into(), &further);
        };
        serve(Machine::Internet, Network::Internet, &hosts.lab.switch(), "underlay");
        for lan in [0, 1] {
            ip(None, &format!("netns add {}", hosts.lan(lan))).expect("a namespace");
            // The spare port keeps the carrier up.
            let bridge = "link add lan up type bridge mcast_snooping 0
                link add spare up master lan type veth peer name end
                link set end up";
            configure(&hosts.lan(lan), bridge);
            serve(Machine::Device(lan), Network::Lan(lan), &hosts.lan(lan), "lan");
        }
        for (range, is_ipv6) in RANGES.into_iter().zip([false, true]) {
            let (other, edge) =
                (Network::Lan(0).cidr(0, is_ipv6), Network::Lan(1).address(EDGE, is_ipv6));
            configure(
                &hosts.lan(1),
                &format!("route add {range} via {edge}\nroute add {other} via {edge}"),
            );
        }
        for host in HOSTS {
            hosts.lab.nat(host, hosts.nat(host)).expect("the NAT is set up");
            hosts.wire(host, true);
        }
        hosts
    }

    pub(super) fn traffic(&self) -> MutexGuard<'_, Traffic> {
        self.traffic.lock().expect("the traffic's thread does not panic")
    }

    fn lan(&self, lan: u8) -> String {
        self.lab.pod_namespace(1, &format!("lan{lan}"))
    }

    fn nat(&self, host: Host) -> Nat {
        match host {
            EDGE if self.mesh.nat => Nat::Restricted,
            _ if self.mesh.is_in_cloud(host) => Nat::Cloud,
            _ => Nat::None,
        }
    }

    /// Starts a host's end of the second VPN. It runs over the uplink, so partitions cut it too.
    fn start_vpn(&self, host: Host) {
        let partner = match host {
            2 => SPARE,
            SPARE => 2,
            _ => return,
        };
        let script = format!(
            "ip link add tun0 up address 02:00:00:00:08:0{host} mtu 1450 type vxlan id 8 dstport 1194 remote {} nolearning
            ip address add 192.168.108.{host}/24 dev tun0
            tc qdisc add dev tun0 root tbf rate 500kbit burst 16k latency 200ms",
            self.lab.address(partner)
        );
        self.lab.shell(host, &script);
    }

    /// Sets up the uplink and the LAN of a host with a new network namespace.
    fn wire(&self, host: Host, is_plugged: bool) {
        let (namespace, mac) = (self.lab.namespace(host), format!("02:00:00:00:00:0{host}"));
        let outer =
            if self.nat(host) == Nat::None { namespace.clone() } else { self.lab.router(host) };
        configure(&outer, &format!("link set eth0 address {mac}"));
        if host == EDGE && self.mesh.tcp_only {
            let wall =
                format!("ip daddr {} meta l4proto udp drop", self.lab.underlay().prefix(false));
            set_drops(&outer, "ip wall", &[("forward", wall)]);
        }
        if host == EDGE && self.mesh.slow_line {
            let slow =
                format!("qdisc add dev h{host} root tbf rate 500kbit burst 16k latency 200ms");
            run(inside(&self.lab.switch(), "tc").args(slow.split(' ')), "").expect("tc works");
        }
        if self.mesh.second_vpn {
            self.start_vpn(host);
        }
        if let Some(lan) = lan_of(host) {
            let cable = format!(
                "link add h{host} up master lan type veth peer name lan address {mac} netns {namespace}
                link set h{host} type bridge_slave isolated on"
            );
            configure(&self.lan(lan), &cable);
            self.set_cable(host, is_plugged);
        }
        self.boot_bystanders(host);
    }

    pub(super) fn set_cable(&self, host: Host, is_up: bool) {
        let lan = Network::Lan(lan_of(host).expect("the host has a LAN"));
        let up = format!("link set lan up\n{}", add_addresses(lan, host, "lan"));
        configure(&self.lab.namespace(host), if is_up { &up } else { "link set lan down" });
    }

    /// Lets the switch of a LAN pass the packets of a host, or drop them.
    pub(super) fn set_switch(&self, host: Host, works: bool) {
        let lan = self.lan(lan_of(host).expect("the host has a LAN"));
        let drops = [
            ("prerouting", format!("iifname h{host} drop")),
            ("postrouting", format!("oifname h{host} drop")),
        ];
        set_drops(&lan, &format!("bridge dead_h{host}"), if works { &[] } else { &drops });
    }

    /// Lets the servers on the Internet talk with a host, or not.
    pub(super) fn set_internet(&self, host: Host, works: bool) {
        let [four, six] = [false, true].map(|is_ipv6| Network::Internet.cidr(0, is_ipv6));
        let [own, own_six] = [false, true].map(|it| self.lab.underlay().address(host, it));
        let rules = |own_end, far_end| {
            format!(
                "ip {own_end} {own} ip {far_end} {four} drop; ip6 {own_end} {own_six} ip6 {far_end} {six} drop"
            )
        };
        let drops = [("input", rules("saddr", "daddr")), ("output", rules("daddr", "saddr"))];
        set_drops(
            &self.lab.switch(),
            &format!("inet dead_h{host}"),
            if works { &[] } else { &drops },
        );
    }

    /// Replaces everything that a host had in its kernel and in `/run`.
    pub(super) fn renew(&self, host: Host, is_plugged: bool) {
        self.traffic().remove_machine(Machine::Host(host));
        lan_of(host)
            .into_iter()
            .for_each(|lan| configure(&self.lan(lan), &format!("link del h{host}")));
        self.lab.renew(host, self.nat(host)).expect("the host is renewed");
        let _ = std::fs::remove_file(self.lab.host_dir(host).join("weft.flows"));
        self.wire(host, is_plugged);
    }

    /// Runs a command of `weft` with this standard input. Returns its output.
    pub(super) fn weft(&self, host: Host, line: &str, input: &str) -> Outcome<String> {
        let words: Vec<_> = line.split_whitespace().collect();
        let mut command = self.lab.weft_command(host, &words).expect("the host exists");
        run(&mut command, input).map_err(|error| (Fault::Command, format!("{error:#}")))
    }

    /// Returns the flag with the secret of the operators, if the mesh is locked.
    pub(super) fn authority(&self) -> String {
        let flag = format!("--secret-file {}", self.lab.dir().join("operators").display());
        if self.mesh.locked { flag } else { String::new() }
    }

    /// Starts the mesh that [`Model::new`] describes.
    pub(super) fn found(&self) -> Outcome {
        self.launch(1)?;
        if self.mesh.locked {
            let file = self.lab.dir().join("operators");
            let secret = self.weft(1, "secret new", "")?;
            self.lab.shell(1, &format!("umask 077; echo {} > {}", secret.trim(), file.display()));
            self.weft(1, &format!("secret lock {}", file.display()), "")?;
            self.weft(
                1,
                &format!(
                    "member set h1 --policies on --namespaces * --outside-sources on {}",
                    self.rights()
                ),
                "",
            )?;
        }
        let further = (EDGE + 1..=LOW_LIMIT.1).filter(|_| self.mesh.low_limit);
        (2..EDGE).chain(further).try_for_each(|host| self.join(host))?;
        if self.mesh.slow_line {
            self.weft(2, "policy apply -f -", &self.mesh.ballast().join("\n---\n"))?;
        }
        self.await_quiet(&Model::new(self.mesh))
    }

    fn rights(&self) -> String {
        format!("--networks {} {}", weft_histories::world::OUTSIDE[..2].join(","), self.authority())
    }

    /// Starts a new node.
    pub(super) fn join(&self, host: Host) -> Outcome {
        if self.mesh.locked {
            let rights = if host == EDGE { "--namespaces shop" } else { "--policies" };
            let line = self.weft(
                1,
                &format!("token new --outside-sources {rights} {}", self.rights()),
                "",
            )?;
            let token = line.split_whitespace().last().expect("the output is a command");
            std::fs::write(self.lab.host_dir(host).join("token"), token).expect("a file");
        }
        self.launch(host)
    }

    pub(super) fn launch(&self, host: Host) -> Outcome {
        let (mesh, limit) = (self.mesh, LOW_LIMIT.0.to_string());
        let token =
            std::fs::read_to_string(self.lab.host_dir(host).join("token")).unwrap_or_default();
        let targets = Vec::from_iter(
            mesh.families().map(|it| Network::Internet.address(MACHINE, it).to_string()),
        )
        .join(",");
        let options: [(bool, &[&str]); 11] = [
            (mesh.cloud_hub && host == 1, &["--announce", &self.lab.address(1)]),
            (mesh.targets, &["--health-targets", &targets]),
            (host == 1, &["--ipalloc-init", "founder"]),
            (host != 1, &["h1"]),
            (!token.is_empty(), &["--join", &token]),
            (mesh.dual_stack, &DUAL_STACK),
            (mesh.low_limit, &["--conn-limit", &limit]),
            (mesh.trusted && host != EDGE, &["--trusted-subnets", "10.99.0.0/30"]),
            (mesh.is_metered(host), &["--metered", "on"]),
            (mesh.tcp_only && HUBS.contains(&host), &["--tcp-listen", "443"]),
            (mesh.tcp_only && host == EDGE, &[&format!("https://{}", self.lab.address(1))]),
        ];
        let arguments: Vec<_> =
            options.iter().filter(|it| it.0).flat_map(|it| it.1).copied().collect();
        (*self.lab).launch(host, &arguments).map_err(|error| (Fault::Command, format!("{error:#}")))
    }

    /// Waits until all changes are in force on all nodes that are present.
    pub(super) fn await_quiet(&self, model: &Model) -> Outcome {
        if Exemption::WaitWithoutUdp.skips_if(self.mesh.tcp_only)
            || Exemption::ConnectionLimit.skips_if(self.mesh.low_limit)
        {
            return self.await_that(|| self.compare_progress(model));
        }
        let hub =
            HUBS.into_iter().find(|hub| model.is_present(*hub)).expect("only one host is away");
        let line = format!("wait --timeout 3 --nodes {}", model.present_nodes());
        self.await_that(|| self.weft(hub, &line, "").map(drop).map_err(|(_, why)| why))
    }

    /// Asks each present host for what `weft wait` compares.
    fn compare_progress(&self, model: &Model) -> Result<(), String> {
        let mut digests = Vec::new();
        for host in HOSTS.into_iter().filter(|host| model.is_present(*host)) {
            let progress = self.lab.request(host, "/v1/progress", None)?;
            if let Some(why) =
                progress["pending"].as_str().filter(|it| !it.contains("is connecting to"))
            {
                return Err(format!("h{host}: {why}"));
            }
            digests.push(progress["digest"].clone());
        }
        digests.dedup();
        (digests.len() == 1).then_some(()).ok_or_else(|| "the records differ".to_owned())
    }

    /// Lets a host with an address in the mesh send and ask for names, unless it does.
    pub(super) fn watch_host(&self, host: Host) -> Outcome {
        if self.traffic().has(Machine::Host(host)) {
            return Ok(());
        }
        let rows = self.lab.json(host, &["ps", "--json"]).map_err(|why| (Fault::Command, why))?;
        if rows[0]["container"] != "weft:expose" {
            return Err((Fault::Unsettled, format!("h{host} has no address")));
        }
        let ips: Vec<ipnet::IpNet> =
            serde_json::from_value(rows[0]["ips"].clone()).expect("addresses");
        let addresses = ips.iter().map(ipnet::IpNet::addr).collect();
        let in_lan = [false, true].map(|is_ipv6| Network::Lan(0).address(host, is_ipv6));
        self.traffic().add_machine(
            Machine::Host(host),
            &self.lab.namespace(host),
            addresses,
            &in_lan,
        );
        Ok(())
    }

    /// Writes the log and the state of each host to a directory, and returns it.
    pub(super) fn keep_evidence(&self) -> PathBuf {
        const STATE: &str =
            "for v in -4 -6; do ip $v rule; ip $v route show table all; done; ip neighbour
            nft list ruleset; cat /proc/net/nf_conntrack || conntrack -L";
        let dir =
            repository().join("target/test-logs").join(self.lab.dir().file_name().expect("a tag"));
        std::fs::create_dir_all(&dir).expect("a directory");
        for host in HOSTS {
            let views = [&["status"][..], &["status", "connections"], &["route", "list"], &["ps"]];
            let state = views.map(|view| self.lab.weft(host, view).stdout).concat()
                + &self.lab.exec(host, &["sh", "-c", STATE]).stdout;
            for (kind, text) in [("log", self.lab.log(host)), ("state", state)] {
                std::fs::write(dir.join(format!("h{host}.{kind}")), text).expect("a file");
            }
        }
        dir
    }
}
