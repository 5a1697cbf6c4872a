"""Counts the hooks, chains and rules of nftables that a packet of an established connection passes on all hosts of its way.

`scripts/gauge` runs this. Weft would undo a change of its tables, so each gets a twin with a counter before every rule.
"""

import collections
import re
import socket
import sys
from pathlib import Path

import systems
from lab import Ends, Failed, inside, prepare, run, wait_until

# Other packets are too few to change a count, once it is divided by this number.
PACKETS = 200
# The length of the payload, and the lengths that its packets have with and without a tunnel.
PAYLOAD = 700
LENGTHS = "720-850"
PORT = 7000


def twins(ruleset: str) -> str:
    """Returns copies of Weft's tables with counters. Among hooks of equal priority, the newer one runs first."""
    def counter(kind: str) -> str:
        return f'meta length {LENGTHS} counter comment "gauge {kind}"'

    def chain(match: re.Match[str]) -> str:
        lines = match[2].splitlines()
        is_hook = bool(lines) and lines[0].lstrip().startswith("type ")
        head = [lines.pop(0), counter("hooks")] if is_hook else []
        rules = [line for rule in lines for line in (counter("rules"), rule)]
        return "\n".join([match[1], *head, counter("chains"), *rules, "}"])

    tables = "".join(re.findall(r"^table \w+ weft_.*?^}\n", ruleset, re.MULTILINE | re.DOTALL))
    renamed = re.sub(r"^(table \w+) weft_", r"\1 twin_", tables, flags=re.MULTILINE)
    return re.sub(r"^(\tchain \S+ {)\n(.*?)^\t}", chain, renamed, flags=re.MULTILINE | re.DOTALL)


def passed(hosts: systems.Hosts) -> collections.Counter[str]:
    """Returns the sums of the counters on both hosts."""
    sums: collections.Counter[str] = collections.Counter()
    for host in (1, 2):
        with inside(hosts.namespace(host)):
            for packets, kind in re.findall(r'counter packets (\d+) bytes \d+ comment "gauge (\w+)"', run("nft", "list", "ruleset")):
                sums[kind] += int(packets)
    return sums


def count(hosts: systems.Hosts, ends: Ends) -> dict[str, int]:
    """Returns the counts for one datagram of a flow that has had a reply."""
    with inside(ends.a):
        client = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
    with inside(ends.b):
        server = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
    with client, server:
        server.bind((ends.address, PORT))
        client.connect((ends.address, PORT))
        client.settimeout(10)
        server.settimeout(10)
        client.send(b"request")
        server.sendto(*server.recvfrom(PAYLOAD))
        client.recv(PAYLOAD)
        before = passed(hosts)
        for _ in range(PACKETS):
            client.send(bytes(PAYLOAD))
            server.recv(PAYLOAD)
        sums = passed(hosts) - before
    counts = {kind: sums[kind] // PACKETS for kind in ("hooks", "chains", "rules")}
    if not all(counts.values()):
        raise Failed(f"the counters have not seen the packets: {counts}")
    return counts


def add_twins(hosts: systems.Hosts) -> None:
    """Installs the twins on both hosts, once these masquerade."""
    for host in (1, 2):
        with inside(hosts.namespace(host)):
            wait_until(30, "the host does not masquerade", run, "nft", "list", "chain", "inet", "weft_nat", "arrived")
            run("nft", "-f", "-", input=twins(run("nft", "list", "ruleset")))


def measure(folder: Path) -> dict[str, dict[str, int]]:
    """Returns the counts of each path."""
    paths = {}
    for path in ("encrypted", "vxlan", "route"):
        with systems.Hosts(path, folder) as hosts:
            ends = (systems.weft(hosts) if path == "encrypted" else systems.weft_trusted(hosts, path)).ends
            local = Ends(ends.a, hosts.namespace(1, "b"), hosts.pod(1, "b")) if path == "encrypted" else None
            add_twins(hosts)
            paths[path] = count(hosts, ends)
            if local:
                paths["one-host"] = count(hosts, local)
    return paths


def main() -> None:
    """Prints a line with a name and a count for each kind and path."""
    with prepare() as folder:
        for path, counts in measure(Path(folder)).items():
            for kind, number in counts.items():
                print(f"{kind}-{path} {number}")


if __name__ == "__main__":
    try:
        main()
    except (Failed, TimeoutError) as error:
        sys.exit(f"cannot count the rules: {error}")
