"""Checks what Weft learns from the kernel: the flows of Pods, and whether a node is deserted."""

import json
import socket

from guards import CLIENT, SERVERS, withdraw
from hosts import PATIENCE, PORT, Hosts
from lab import Failed, inside, run, wait_until
from policies import apply, policy


def flows(hosts: Hosts) -> None:
    """Makes an answered, a refused and a denied connection in each family."""
    addresses, port = hosts.addresses(SERVERS[1]), PORT + 94

    def dial() -> None:
        for address, family in zip(addresses, (socket.AF_INET, socket.AF_INET6)):
            with inside(hosts.namespace(*CLIENT)), socket.socket(family) as client:
                client.settimeout(3)
                client.connect_ex((address, port))

    def counts() -> dict[str, int]:
        listed = json.loads(hosts("weft", 1, "flows", "--json", "--port", port))["flows"]
        return {flow["outcome"]: flow["connections"] for flow in listed}

    hosts.await_pings(CLIENT, SERVERS[1])
    dial()
    with inside(hosts.namespace(*SERVERS[1])):
        server = socket.create_server(("", port), family=socket.AF_INET6, dualstack_ipv6=True)
    with server:
        dial()
    apply(hosts, hosts.folder, [policy("p", "default", {}, [], [{}])], 1, (1, 2))
    hosts("weft", 1, "wait")
    dial()
    withdraw(hosts)
    wait_until(PATIENCE, f"the flows are {counts()}", lambda: counts() == {"answered": 2, "unanswered": 2, "denied": 2})


def presence(_: Hosts) -> None:
    """Tries the rules and routes of `router/host/src/presence.rs`, which the daemon uses only on Kubernetes."""
    marker, restore = "127.67.83.255", "ip daddr set ct original ip daddr"
    script = f"""
        ip link set lo up; ip address add 192.0.2.1 dev lo
        for name in weft pod; do ip link add $name up type bridge; done
        ip route add broadcast {marker} dev pod table local proto kernel scope link metric 3
        ip route add anycast {marker} dev weft table local proto kernel scope link metric 4294967295
        nft 'table inet t {{ chain published {{ ip daddr set {marker} fib daddr type anycast {restore} return; {restore}; counter; }};
            chain c {{ type nat hook output priority 0; ip daddr 192.0.2.1 jump published; }}; }}'
        ping -c 1 192.0.2.1; ip link delete pod; ping -c 1 192.0.2.1; nft list ruleset"""
    if "counter packets 1 " not in (said := run("unshare", "-n", "sh", "-ec", script)):
        raise Failed(said)
