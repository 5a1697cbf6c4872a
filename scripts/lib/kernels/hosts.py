"""Two hosts with Weft, whose firewalls drop forwarded packets."""

import contextlib
import json
import os
import socket
import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "bench"))

import systems  # noqa: E402
from lab import Ends, Failed, inside, run, wait_until  # noqa: E402

# The maximum time for each step, in seconds. An emulated processor is up to 50 times slower than a real one.
PATIENCE = 120
FLAGS = ("--ipalloc-range", "10.32.0.0/12,fd00:77::/48")
PORT = 7000

# The rules of Docker 27 without a container.
DOCKER = """*filter
:FORWARD DROP
:DOCKER -
:DOCKER-ISOLATION-STAGE-1 -
:DOCKER-USER -
-A FORWARD -j DOCKER-USER
-A FORWARD -j DOCKER-ISOLATION-STAGE-1
-A FORWARD -o docker0 -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT
-A FORWARD -o docker0 -j DOCKER
-A FORWARD -i docker0 ! -o docker0 -j ACCEPT
-A FORWARD -i docker0 -o docker0 -j ACCEPT
-A DOCKER-ISOLATION-STAGE-1 -j RETURN
-A DOCKER-USER -j RETURN
COMMIT
"""


class Hosts(systems.Hosts):
    """Host 1 has the firewall rules of Docker, host 2 has ufw. Each has the Pods `a` and `b`, which are given as (host, name)."""

    def __enter__(self):
        super().__enter__()
        with inside(self.namespace(1)):
            for program in ("iptables-nft-restore", "ip6tables-nft-restore"):
                run(program, input=DOCKER)
        with inside(self.namespace(2)):
            run("ufw", "allow", "6783/udp")
            run("ufw", *"allow in on weft to any port 53".split())
            run("ufw", "--force", "enable")
        return self

    def connect(self):
        # Packets arrive at a network card one by one, and the kernel joins them. On a veth pair they stay joined.
        cards = os.environ.get("WEFT_CARDS", "").split()
        for host, card in enumerate(cards, 1):
            run("ip", "link", "set", card, "netns", self.namespace(host), "name", "eth0")
        if not cards:
            super().connect()

    def addresses(self, pod):
        """Returns the IPv4 and the IPv6 address of a Pod."""
        host, name = pod
        row = next(row for row in json.loads(self("weft", host, "ps", "--json")) if row["pod"] == name)
        return [address.split("/")[0] for address in row["ips"]]

    def pings(self, pod, address, *flags):
        """Returns whether a Pod gets a reply to a ping."""
        with contextlib.suppress(Failed), inside(self.namespace(*pod)):
            run("ping", "-n", "-q", "-c", 1, "-W", 5, *flags, address)
            return True
        return False

    def await_pings(self, pod, other, size=56):
        """Waits until a Pod gets replies from both addresses of another one."""
        for address in self.addresses(other):
            wait_until(PATIENCE, f"no reply from {address} to a ping of {size} bytes", self.pings, pod, address, "-s", size)

    def await_no_warnings(self):
        """Waits until `weft status` shows no warning on either host."""
        for host in (1, 2):
            with contextlib.suppress(Failed):
                wait_until(PATIENCE, "", lambda host=host: not self.status(host)["warnings"])
            if warnings := self.status(host)["warnings"]:
                raise Failed(f"h{host} warns: {'; '.join(warnings)}")

    def await_drop(self, host, reason):
        """Waits until `weft policy drops` shows a packet that was dropped for this reason."""
        wait_until(PATIENCE, f"no packet was dropped because of: {reason}", lambda: reason in self("weft", host, "policy", "drops"))

    def listen(self, pod):
        """Returns a socket that accepts TCP connections to a Pod."""
        with inside(self.namespace(*pod)):
            server = socket.create_server(("", PORT), family=socket.AF_INET6, dualstack_ipv6=True)
        server.settimeout(PATIENCE)
        return server

    def dial(self, pod, address):
        """Returns a TCP connection from a Pod."""
        with inside(self.namespace(*pod)):
            return socket.create_connection((address, PORT), 5)

    def can_dial(self, pod, address):
        with contextlib.suppress(OSError), self.dial(pod, address):
            return True
        return False

    def pod_ends(self):
        """Returns the ends of a connection between Pods on both hosts."""
        return Ends(self.namespace(1, "a"), self.namespace(2, "a"), self.addresses((2, "a"))[0])
