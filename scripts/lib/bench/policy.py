"""the duration of creating and changing the rules of policies, and their effect on throughput"""

import concurrent.futures
import http.client
import json
import os
import queue
import shutil
import socket
import statistics
import struct
import threading
import time
from pathlib import Path

from flows import flood
from lab import Ends, Failed, Lab, answers, build, cargo, gbps, inside, iperf, percent_busy, run, say, wait_until
from policies import apply, cluster_policies, policies, typical
from report import Measure, Report

RANGES = ["--ipalloc-range", "10.32.0.0/12,fd00:77::/48"]
# The measurement of changes has two nodes with OWN_PODS Pods each, which also know OTHER_PODS Pods of each of
# OTHER_NODES others.
OWN_PODS, OTHER_NODES, OTHER_PODS, KNOWN_POLICIES, NAMESPACES = 100, 10, 980, 1000, 100
KNOWN_PODS = 2 * OWN_PODS + OTHER_NODES * OTHER_PODS
# The numbers of policies for each pair of hosts. With None, the hosts enforce no policies at all.
TRAFFIC_POLICIES = {"no enforcement": None, "0 policies": 0, "10": 10, "1,000": 1000}
CLUSTER_POLICIES = 100
# The turns of each round with them, and the seconds of a turn. The speed of a shared machine changes within a second.
TURNS, TURN = 40, 0.02
# The daemon records new connections a little later. In a turn of this length, nine tenths of that work fall into the same turn.
RECORD_TURN = 0.15
# linux/netfilter/nfnetlink.h, linux/netfilter/nf_tables.h, linux/netlink.h
NETLINK_NETFILTER, GROUP_TABLES, SUBSYSTEM_TABLES, NEW_GENERATION = 12, 7, 10, 15
TIMEOUT = 10


def flags(parser, number):
    parser.add_argument("--quick", action="store_true", help="runs only one short round")
    parser.add_argument("--rounds", type=number(1, 99), help="number of rounds for the throughput (default: 5)")


class Connection(http.client.HTTPConnection):
    """An HTTP connection to a daemon's control socket."""

    def __init__(self, path):
        super().__init__("weft")
        self.path = path

    def connect(self):
        self.sock = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        self.sock.connect(self.path)


def call(path, method, resource, body=None):
    connection = Connection(path)
    connection.request(method, resource, json.dumps(body), {"Content-Type": "application/json"})
    reply = connection.getresponse()
    text = reply.read()
    connection.close()
    if reply.status != 200:
        raise Failed(f"{method} {resource}: {reply.status} {text.decode(errors='replace')}")


def app(number):
    return f"a{number // NAMESPACES % 10}"


def attach(path, number, label=None):
    """Attaches a Pod through a daemon's control socket, without an interface."""
    call(path, "POST", "/v1/attachments", {
        "container": f"bench{number}", "ifname": "eth0", "namespace": f"n{number % NAMESPACES}", "pod": f"p{number}",
        "labels": {"app": label or app(number)}, "ports": [{"name": "web", "port": 8080, "protocol": "TCP"}],
    })


def detach(path, number):
    call(path, "DELETE", f"/v1/attachments?container=bench{number}&ifname=eth0")


def fill(path, first, count):
    with concurrent.futures.ThreadPoolExecutor(16) as pool:
        for _ in pool.map(lambda number: attach(path, number), range(first, first + count)):
            pass


def known_policy(number, port=9000):
    return typical(number, f"n{number % NAMESPACES}", app(number), app(number + NAMESPACES), port)


def namespace(number, tier):
    return {"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": f"n{number}", "labels": {"tier": tier}}}


class Watcher:
    """Receives the times of the nftables transactions in a network namespace."""

    def __init__(self, name):
        with inside(name):
            self.netlink = socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, NETLINK_NETFILTER)
        self.netlink.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1 << 24)
        self.netlink.bind((0, 1 << (GROUP_TABLES - 1)))
        self.times = queue.Queue()
        threading.Thread(target=self.read, daemon=True).start()

    def read(self):
        while True:
            try:
                data = self.netlink.recv(1 << 20)
            except OSError:
                # The socket's buffer was full, so events were lost. The next one will be reported.
                continue
            now = time.monotonic()
            while len(data) >= 16:
                length, kind = struct.unpack_from("=IH", data)
                if kind == SUBSYSTEM_TABLES << 8 | NEW_GENERATION:
                    self.times.put(now)
                data = data[max(16, (length + 3) // 4 * 4):]

    def after(self, begun):
        """Returns the time from `begun` to the first transaction after it, in milliseconds."""
        while True:
            try:
                at = self.times.get(timeout=TIMEOUT)
            except queue.Empty:
                raise Failed(f"nothing changed in a kernel within {TIMEOUT} s") from None
            if at >= begun:
                return (at - begun) * 1000


def know_many(lab, folder):
    """Fills two nodes with Pods and policies.

    The other nodes run one after the other, and only until the two have received their records, because they would use
    the same processors.
    """
    def knows(host, first):
        for pod in (first, first + OTHER_PODS // 2, first + OTHER_PODS - 1):
            lab("weft", host, "policy", "explain", "--from", f"n{pod % NAMESPACES}/p{pod}", "--to", "n0/p0", "--port", "80/tcp")

    fill(lab.socket(1), 0, OWN_PODS)
    fill(lab.socket(2), 1000, OWN_PODS)
    for other in range(OTHER_NODES):
        first = 2000 + other * OTHER_PODS
        if other > 0:
            lab("launch", 3, "h1", *RANGES)
            lab("ready", 3)
        fill(lab.socket(3), first, OTHER_PODS)
        for host in (1, 2):
            wait_until(60, f"h{host} has not received the records of all Pods", knows, host, first)
        lab("kill", 3, "-9")
        data = Path(lab.socket(3)).with_name("data")
        shutil.rmtree(data)
        data.mkdir(0o700)
        say(f"  {2 * OWN_PODS + (other + 1) * OTHER_PODS} known Pods")
    items = [namespace(n, f"t{n % 7}") for n in range(NAMESPACES)] + [known_policy(n) for n in range(KNOWN_POLICIES)]
    apply(lab, folder, items, KNOWN_POLICIES, (1, 2))
    for host in (1, 2):
        # Each Pod is selected by one policy.
        wait_until(60, f"h{host} does not know all Pods", lambda host=host: sum(row["pods"] for row in lab.status(host, "policy")) == KNOWN_PODS)


def changes(lab, times):
    """Returns for each kind of change the durations of the command, and until the kernels of two nodes have the change, in milliseconds."""
    path = lab.socket(1)
    watchers = [Watcher(lab.namespace(host)) for host in (1, 2)]
    extra = 50 * NAMESPACES * 10

    def change_object(item):
        command = [os.environ["WEFT_BIN_DIR"] + "/weft", "policy", "apply", "-f", "-"]
        run(*command, input=json.dumps(item), env={**os.environ, "WEFT_SOCKET": path})

    def change_pod(turn):
        number = extra + turn // 2 * NAMESPACES
        if turn % 2 == 0:
            attach(path, number, "a1")
        else:
            detach(path, number)

    kinds = {
        "a port in a policy, by `weft policy apply`": lambda turn: change_object(known_policy(0, 9000 + turn % 2)),
        "a label of a namespace, by `weft policy apply`": lambda turn: change_object(namespace(4, f"t{4 + turn % 2}")),
        "a Pod, attached or detached like by the CNI plugin": change_pod,
    }
    found = {}
    for kind, change in kinds.items():
        # The first change is not measured, because it may change nothing.
        change(0)
        time.sleep(1)
        found[kind] = ([], [], [])
        for turn in range(1, times + 1):
            begun = time.monotonic()
            change(turn)
            took = (time.monotonic() - begun) * 1000
            for durations, duration in zip(found[kind], (took, *(watcher.after(begun) for watcher in watchers))):
                durations.append(duration)
            # All transactions of this change must be complete before the next one.
            time.sleep(0.3)
    return found


def disable_enforcement(lab, host, folder):
    """Removes all rules and restarts the daemons of a pair of hosts in such a way that they cannot enforce anything."""
    programs = os.environ["WEFT_BIN_DIR"]
    wrapper = folder / "unenforced"
    wrapper.mkdir()
    # The daemons cannot enable filtering on the bridge, because an empty file system hides these settings.
    (wrapper / "weft").write_text(f"""#!/bin/sh
[ "$1" = launch ] || exec {programs}/weft "$@"
exec unshare -m sh -c 'mount -t tmpfs none /proc/sys/net/bridge && exec {programs}/weft "$@"' weft "$@"
""", encoding="utf-8")
    (wrapper / "weft").chmod(0o755)
    (wrapper / "weft-net").symlink_to(f"{programs}/weft-net")
    for each in (host, host + 1):
        lab("kill", each, "-9")
        lab("exec", each, "nft", "flush", "ruleset")
        lab("exec", each, "sysctl", "-qw", "net.bridge.bridge-nf-call-iptables=0", "net.bridge.bridge-nf-call-ip6tables=0")
    os.environ["WEFT_BIN_DIR"] = str(wrapper)
    lab("launch", host)
    lab("launch", host + 1, f"h{host}")
    os.environ["WEFT_BIN_DIR"] = programs


def connections(ends, seconds):
    """Opens connections for some seconds, one after the other, and returns their number per second.

    One thread connects and accepts. A client that did not wait for the server would overflow the queue of the listener,
    and wait a second for each SYN that is dropped. The faster the path, the more often that would happen.
    """
    with inside(ends.b):
        listener = socket.create_server((ends.address, 0))
    with listener, inside(ends.a):
        address, opened, begun = listener.getsockname(), 0, time.monotonic()
        # A timeout of Python would add system calls. This one also applies to `accept`.
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_RCVTIMEO, struct.pack("ll", TIMEOUT, 0))
        while (took := time.monotonic() - begun) < seconds:
            with socket.socket() as client:
                # The client resets the connection, so that no port stays in TIME_WAIT.
                client.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
                client.connect(address)
                server, _ = listener.accept()
            server.close()
            opened += 1
    return opened / took


def traffic(folder, rounds, seconds):
    """Measures traffic on pairs of hosts with different numbers of policies. Returns the rows of the table."""
    with Lab("traffic", 2 * len(TRAFFIC_POLICIES)) as lab:
        pairs = []
        for pair, count in enumerate(TRAFFIC_POLICIES.values()):
            host = 2 * pair + 1
            lab("launch", host, "--ipalloc-init", "founder")
            lab("launch", host + 1, f"h{host}")
            lab("ready", host, host + 1)
            lab.pod(host, "a")
            near, far = lab.pod(host, "b"), lab.pod(host + 1, "c")
            if count is None:
                disable_enforcement(lab, host, folder)
            else:
                apply(lab, folder, policies(count), count, (host, host + 1))
            source = lab.namespace(host, "a")
            ends = [Ends(source, lab.namespace(host, "b"), near), Ends(source, lab.namespace(host + 1, "c"), far)]
            for end in ends:
                wait_until(30, f"the Pods of the hosts {host} and {host + 1} do not reach each other", answers, end)
            pairs.append(ends)

        def stream(end, seconds):
            return gbps(iperf(end, seconds))

        kinds = {
            "one TCP stream, same node, Gbit/s": (stream, 0), "new connections, same node, 1/s": (connections, 0),
            "one TCP stream, two nodes, Gbit/s": (stream, 1), "new connections, two nodes, 1/s": (connections, 1),
        }
        found = {title: [[] for _ in pairs] for title in kinds}
        for number in range(rounds):
            for title, (measure, place) in kinds.items():
                for ends, values in zip(pairs, found[title]):
                    values.append(measure(ends[place], seconds))
            say(f"  round {number + 1} of {rounds}")
    rows = []
    for title, values in found.items():
        none, empty, few, many = map(statistics.median, values)
        rows.append(([title], [none, empty, few, many, empty / none, few / none, many / none, many / empty]))
    return rows


def exchanges(ends: Ends, seconds: float) -> float:
    """Returns the number of one-byte round trips per second on one connection, both ends of which have one thread."""
    with inside(ends.b):
        listener = socket.create_server((ends.address, 0))
    with listener, inside(ends.a), socket.create_connection(listener.getsockname()) as client, listener.accept()[0] as server:
        for end in (client, server):
            end.setsockopt(socket.SOL_SOCKET, socket.SO_RCVTIMEO, struct.pack("ll", TIMEOUT, 0))
        count, begun = 0, time.monotonic()
        while (took := time.monotonic() - begun) < seconds:
            client.send(b"x")
            server.send(server.recv(1))
            client.recv(1)
            count += 1
    return count / took


def paired(folder: Path, rounds: int, setups: list[tuple[int, str]], seconds: float) -> list[tuple[list[str], list[float]]]:
    """Measures two meshes in short turns, each with a number of ClusterNetworkPolicies and a value of `record-flows`. Returns the rows of the table."""
    with Lab("paired", 4) as lab:
        meshes = []
        for host, (count, record) in zip((1, 3), setups):
            lab("launch", host, "--ipalloc-init", "founder", "--record-flows", record)
            lab("launch", host + 1, f"h{host}", "--record-flows", record)
            lab("ready", host, host + 1)
            lab.pod(host, "a")
            near, far = (Ends(lab.namespace(host, "a"), lab.namespace(at, name), lab.pod(at, name)) for at, name in [(host, "b"), (host + 1, "c")])
            apply(lab, folder, cluster_policies(count), count, (host, host + 1))
            wait_until(30, "the Pods do not reach each other", answers, far)
            meshes.append({"same node": near, "two nodes": far, "own host": Ends(near.a, lab.namespace(host), f"10.99.0.{host}")})
        kinds = [
            ("one TCP stream, {}, Gbit/s", lambda ends: gbps(iperf(ends, 1)), ["same node", "two nodes"], 3 * rounds),
            ("round trips of one connection, {}, 1/s", lambda ends: exchanges(ends, TURN), ["same node", "own host"], TURNS * rounds),
            ("new connections, {}, 1/s", lambda ends: connections(ends, seconds), ["same node", "two nodes", "own host"], TURNS * rounds),
        ]
        rows = []
        for title, measure, places, turns in kinds:
            for place in places:
                found: tuple[list[float], list[float]] = ([], [])
                # Neither mesh always comes first.
                for turn in range(2 * turns):
                    mesh = (turn + 1) // 2 % 2
                    found[mesh].append(measure(meshes[mesh][place]))
                low, middle, high = statistics.quantiles([many / none for none, many in zip(*found)], method="inclusive")
                rows.append(([title.format(place)], [*map(statistics.median, found), middle, low, high]))
    return rows


def bench(given, folder):
    times, seconds = (10, 1) if given.quick else (50, 2)
    rounds = given.rounds or (1 if given.quick else 5)
    build(folder)
    messages = cargo("bench", "-p", "weft-policy", "--bench", "policy", "--no-run", "--message-format", "json").splitlines()
    built = next(line for line in map(json.loads, messages) if line.get("executable") and line["target"]["name"] == "policy")
    program = shutil.copy2(built["executable"], folder / "policy")
    busy = percent_busy()
    say("Rulesets")
    rulesets = json.loads(run("unshare", "-n", program, "rulesets"))
    say(f"Changes with {KNOWN_PODS} known Pods")
    with Lab("change", 3) as lab:
        lab.start(*RANGES)
        know_many(lab, folder)
        changed = changes(lab, times)
        memory = run("ps", "-o", "rss=", "-p", lab.pid(1))
    say("Traffic")
    rows = traffic(folder, rounds, seconds)
    say("ClusterNetworkPolicies")
    tier_rows = paired(folder, rounds, [(0, "on"), (CLUSTER_POLICIES, "on")], TURN)
    say("The record of flows")
    record_rows = paired(folder, rounds, [(0, "off"), (0, "on")], RECORD_TURN)
    flooded = flood(100_000 if given.quick else 1_000_000)
    report = Report("policy", "Performance of policies", "All hosts and their Pods share the processors.", busy, nft=run("nft", "--version").split()[1])
    report.table(
        "Rulesets", ["Pods", "policies"],
        [Measure("chains"), Measure("sets"), Measure("elements"),
         *(Measure(name, "ms", 1) for name in ("compile", "write as text", "load with `nft`", "compute the difference", "load it with `nft`"))],
        [([f"{one['pods']:,}", f"{one['policies']:,}"],
          [one[key] for key in ("chains", "sets", "elements", "compile_ms", "text_ms", "load_ms", "difference_ms", "change_ms")]) for one in rulesets],
        "The rules for IPv4 and IPv6, with 100 Pods in each namespace and at most 100 Pods on this node. The last two columns are for the change of a "
        "port in one policy.",
    )
    report.table(
        f"Changes, with {KNOWN_PODS:,} Pods and {KNOWN_POLICIES:,} policies", ["change"],
        [Measure("number"), *(Measure(f"{place}, {part}", "ms") for place in ("command", "this node", "other node") for part in ("median", "worst"))],
        [([kind], [times, *(value for durations in found for value in (statistics.median(durations), max(durations)))]) for kind, found in changed.items()],
        "The times from the start of the command until it has ended, and until the change is in force in the kernels of this node and of another one. The "
        "records of the Pods come from real daemons, which have ended since.",
    )
    report.table(
        "Traffic", [""],
        [*(Measure(count, digits=2, better="more") for count in TRAFFIC_POLICIES),
         *(Measure(name, digits=2, better="more") for name in ("0 / none", "10 / none", "1,000 / none", "1,000 / 0"))],
        rows,
        f"Medians of {rounds} rounds of {seconds} s. The last columns are ratios; *none* stands for nodes without enforcement, which have no nftables rules "
        "and do not filter bridged packets. One of the policies selects and allows the measured Pods. The others are for other namespaces. "
        "For new connections, one thread of Python connects, accepts and resets, one connection at a time. Its own work is part of each figure.",
    )
    report.table(
        "ClusterNetworkPolicies", [""],
        [Measure(name, digits=2, better="more") for name in ("none", str(CLUSTER_POLICIES), "ratio", "lower quartile", "upper quartile")],
        tier_rows,
        f"A mesh without and one with {CLUSTER_POLICIES} policies, in {TURNS * rounds} pairs of turns of {TURN} s (streams: {3 * rounds} pairs of 1 s); medians, and "
        "the ratios within the pairs. Every policy selects the Pods, and has a rule for each direction that does not match. A connection that matches a rule can need more look-ups, and is not measured.",
    )
    report.table(
        "The record of flows", [""],
        [Measure(name, digits=2, better="more") for name in ("off", "on", "ratio", "lower quartile", "upper quartile")],
        record_rows,
        f"The same for `record-flows`, with turns of {RECORD_TURN} s for new connections. {flooded}",
    )
    slowest = max(max(durations) for found in changed.values() for durations in found[1:])
    report.note(f"The slowest change took {slowest:.0f} ms. The daemon on this node used {int(memory) / 1024:.1f} MiB of memory.")
    return report
