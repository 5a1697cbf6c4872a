"""Checks the guards for packets on unusual ways: through IPVS, without the nftables tables, and on the former way of a stream."""

import re
import socket
from pathlib import Path

from hosts import FLAGS, PATIENCE, PORT, Hosts
from lab import Failed, inside, run, wait_until
from policies import apply, policy

CLIENT = (1, "a")
SERVERS = ((1, "b"), (2, "b"))
# The last one is masqueraded, as a NodePort is.
SERVICES = {"10.96.0.1": SERVERS[0], "10.96.0.2": SERVERS[1], "fd96::1": SERVERS[0], "10.96.0.3": SERVERS[1]}


def admin(direction: str, rule: dict[str, object]) -> dict[str, object]:
    """Returns a policy for all Pods that denies what the rule names."""
    spec = {"tier": "Admin", "priority": 1, "subject": {"namespaces": {}}, direction: [{"action": "Deny", **rule}]}
    return {"apiVersion": "policy.networking.k8s.io/v1beta1", "kind": "ClusterNetworkPolicy", "metadata": {"name": "p"}, "spec": spec}


def withdraw(hosts: Hosts) -> None:
    """Deletes the policies that were applied last."""
    hosts("weft", 1, "policy", "delete", "-f", hosts.folder / "policies.json")
    apply(hosts, hosts.folder, [], 0, (1, 2))


def add_services(hosts: Hosts) -> None:
    """Creates the Services on host 1, as kube-proxy does."""
    hosts.ip(1, "link add kube-ipvs0 type dummy")
    for address, pod in SERVICES.items():
        is_ipv6 = ":" in address
        virtual, real = (f"[{end}]:{PORT}" if is_ipv6 else f"{end}:{PORT}" for end in (address, hosts.addresses(pod)[is_ipv6]))
        hosts.ip(1, f"address add {address} dev kube-ipvs0")
        with inside(hosts.namespace(1)):
            run("ipvsadm", "--restore", input=f"-A -t {virtual} -s rr\n-a -t {virtual} -r {real} -m\n")
    with inside(hosts.namespace(1)):
        Path("/proc/sys/net/ipv4/vs/conntrack").write_text("1", encoding="utf-8")
        run("nft", "table ip proxy { chain c { type nat hook postrouting priority 100; ct original ip daddr 10.96.0.3 masquerade; }; }")


def drops_forged_source(hosts: Hosts) -> bool:
    """Connects to a Service from the LAN, in the name of a Pod. Returns whether host 1 has dropped such a packet."""
    source = hosts.addresses((2, "a"))[0]
    hosts.ip(2, "route replace 10.96.0.1 via 10.99.0.1")
    with inside(hosts.namespace(2)), socket.socket() as client:
        client.setsockopt(socket.IPPROTO_IP, socket.IP_TRANSPARENT, 1)
        client.bind((source, 0))
        client.settimeout(1)
        client.connect_ex(("10.96.0.1", PORT))
    hosts.ip(2, "route delete 10.96.0.1")
    with inside(hosts.namespace(1)):
        return bool(re.search("packets [1-9]", run("nft", "list chain inet weft_nat balanced")))


def ipvs(hosts: Hosts) -> None:
    """Applies one policy after the other. Each allows the connections through all Services, or none."""
    add_services(hosts)
    to_pods: list[object] = [{"to": [{"podSelector": {}}]}]
    verdicts = [
        (policy("p", "default", {}, [{}], to_pods), True), (policy("p", "default", {}, [{}], []), False),
        (policy("p", "default", {}, [], to_pods), False), (admin("egress", {"to": [{"nodes": {}}]}), True),
        (admin("ingress", {"from": [{"namespaces": {}}]}), False),
    ]
    with hosts.listen(SERVERS[0]), hosts.listen(SERVERS[1]):
        for manifest, is_allowed in verdicts:
            apply(hosts, hosts.folder, [manifest], 1, (1, 2))
            hosts("weft", 1, "wait")
            for address in SERVICES:
                if is_allowed:
                    wait_until(PATIENCE, f"no connection to {address} under {manifest}", hosts.can_dial, CLIENT, address)
                elif hosts.can_dial(CLIENT, address):
                    raise Failed(f"a connection to {address} under {manifest}")
            # No policy keeps a host from its own Pods.
            with inside(hosts.namespace(1)):
                socket.create_connection((hosts.addresses(SERVERS[0])[0], PORT), PATIENCE).close()
            withdraw(hosts)
    wait_until(PATIENCE, "a forged source passes a Service", drops_forged_source, hosts)
    hosts.ip(1, "link delete kube-ipvs0")
    with inside(hosts.namespace(1)):
        run("ipvsadm", "--clear")
        run("nft", "delete table ip proxy")


def latches(hosts: Hosts) -> None:
    """Deletes Weft's tables while its daemon is dead. Isolated Pods pause until it is back."""
    addresses = hosts.addresses(SERVERS[0])
    apply(hosts, hosts.folder, [policy("p", "default", {}, [{}], [{}])], 1, (1, 2))
    hosts.await_pings(CLIENT, SERVERS[0])
    hosts.await_no_warnings()
    with inside(hosts.namespace(1)):
        run("tc", "qdisc", "delete", "dev", "weft", "clsact")
    wait_until(PATIENCE, "a deleted latch does not return", lambda: "latch of weft was deleted" in str(hosts.status(1)["warnings"]))
    hosts("kill", 1, "-9")
    with inside(hosts.namespace(1)):
        run("nft", "-f", "-", input="".join(f"delete {line}\n" for line in run("nft", "list", "tables").splitlines() if "weft" in line))
    is_open = any(hosts.pings(CLIENT, address) for address in addresses)
    hosts("launch", 1, "h2", *FLAGS)
    hosts.await_pings(CLIENT, SERVERS[1])
    withdraw(hosts)
    if is_open:
        raise Failed("an isolated Pod answers without the rules")


def held_stream(hosts: Hosts) -> None:
    """Begins to masquerade a stream to the LAN of host 1. The server's packets to the former address must then be held."""
    client = (2, "a")
    held = f"src=192.168.7.50 dst={hosts.addresses(client)[0]} sport={PORT}"
    with inside(hosts.namespace(*client)):
        stream = socket.socket(type=socket.SOCK_DGRAM)

    def is_listed(times: int) -> bool:
        stream.sendto(b"x", ("192.168.7.50", PORT))
        with inside(hosts.namespace(1)):
            return any(flow.count(held) == times for flow in run("cat", "/proc/net/nf_conntrack").splitlines())

    with stream:
        for flags, times in ((["--keep-addresses"], 1), ([], 2)):
            hosts("weft", 1, "route", "add", "192.168.7.0/24", *flags)
            hosts("weft", 1, "wait")
            wait_until(PATIENCE, f"no flow has {held} {times} times", is_listed, times)
    hosts("weft", 1, "route", "remove", "192.168.7.0/24")
