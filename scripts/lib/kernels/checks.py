#!/usr/bin/env python3
"""Checks Weft on the kernel of this machine. Prints a JSON object for each result."""

import concurrent.futures
import contextlib
import functools
import json
import os
import socket
import sys
import tempfile
import traceback
from pathlib import Path

sys.dont_write_bytecode = True

from guards import held_stream, ipvs, latches  # noqa: E402
from hosts import FLAGS, PATIENCE, PORT, Hosts  # noqa: E402
from lab import Ends, Failed, gbps, inside, iperf, run, wait_until  # noqa: E402
from observations import flows, presence  # noqa: E402
from policies import apply, cluster_policies, policy  # noqa: E402
from systems import configure_wireguard  # noqa: E402

GROUP = "239.1.2.3"
# linux/udp.h
UDP_SEGMENT = 103
DATAGRAMS, LENGTH = 40, 1000
# The length of a TCP stream, in bytes.
STREAM = 4 << 20
# The duration of a measurement.
SECONDS = 8


def start(hosts):
    if Path("/proc/sys/net/bridge").exists():
        raise Failed("br_netfilter was loaded before")
    hosts.start(*FLAGS)
    for host in (1, 2):
        for name in ("a", "b"):
            hosts.pod(host, name)


def docker(hosts):
    hosts.await_pings((1, "a"), (1, "b"))


def ufw(hosts):
    hosts.await_pings((2, "a"), (2, "b"))


def remote_pods(hosts):
    hosts.await_pings((1, "a"), (2, "a"))
    hosts.await_pings((2, "b"), (1, "b"), size=8000)


def stream(hosts):
    """Compares the data itself, because a kernel can compute a correct checksum of damaged data."""
    data = os.urandom(STREAM)

    def send(address):
        with hosts.dial((1, "a"), address) as connection:
            connection.settimeout(PATIENCE)
            connection.sendall(data)

    with hosts.listen((2, "a")) as server, concurrent.futures.ThreadPoolExecutor() as pool:
        for address in hosts.addresses((2, "a")):
            sending = pool.submit(send, address)
            connection = server.accept()[0]
            connection.settimeout(PATIENCE)
            with connection, connection.makefile("rb") as received:
                if received.read() != data:
                    raise Failed(f"{address} received other data than was sent")
            sending.result()


def datagrams(hosts):
    """Sends datagrams to a Pod and to a multicast group. The kernel gets them joined, and separates them."""
    own, other = (hosts.addresses((host, "a"))[0] for host in (1, 2))
    with inside(hosts.namespace(1, "a")):
        sender = socket.socket(type=socket.SOCK_DGRAM)
    with inside(hosts.namespace(2, "a")):
        receiver = socket.socket(type=socket.SOCK_DGRAM)
    with sender, receiver:
        sender.setsockopt(socket.IPPROTO_IP, socket.IP_MULTICAST_IF, socket.inet_aton(own))
        sender.setsockopt(socket.IPPROTO_UDP, UDP_SEGMENT, LENGTH)
        receiver.setsockopt(socket.IPPROTO_IP, socket.IP_ADD_MEMBERSHIP, socket.inet_aton(GROUP) + socket.inet_aton(other))
        receiver.settimeout(5)
        receiver.bind(("", PORT))

        def all_arrive(address):
            sender.sendto(bytes(DATAGRAMS * LENGTH), (address, PORT))
            with contextlib.suppress(socket.timeout):
                return all(len(receiver.recv(2 * LENGTH)) == LENGTH for _ in range(DATAGRAMS))
            return False

        for address in (other, GROUP):
            wait_until(PATIENCE, f"not all of {DATAGRAMS} datagrams to {address} arrive", all_arrive, address)


def policies(hosts):
    allowed, server = hosts.addresses((1, "a"))[0], hosts.addresses((2, "a"))[0]

    def allow(*sources):
        apply(hosts, hosts.folder, [policy("only", "default", {}, list(sources), [{}])], 1, (1, 2))

    with hosts.listen((2, "a")):
        wait_until(PATIENCE, "no connection without a policy", hosts.can_dial, (1, "b"), server)
        allow()
        if hosts.can_dial((1, "a"), server):
            raise Failed("a connection although the policy allows none")
        allow({"from": [{"ipBlock": {"cidr": f"{allowed}/32"}}]})
        wait_until(PATIENCE, "no connection although the policy allows it", hosts.can_dial, (1, "a"), server)
        if hosts.can_dial((1, "b"), server):
            raise Failed("a connection from an address that the policy does not allow")
    hosts.await_drop(2, "isolated for ingress by default/only")
    hosts("weft", 1, "policy", "delete", "default/only")


def tiers(hosts: Hosts) -> None:
    """Keeps Pods from their hosts, with a rule behind so many others that their look-ups are joined."""
    pod = (1, "a")
    gateway = json.loads(hosts("weft", 1, "ps", "--json"))[0]["ips"][0].split("/")[0]
    *others, last = cluster_policies(21)
    last["spec"]["egress"] = [{"name": "away", "action": "Deny", "to": [{"nodes": {}}]}]
    wait_until(PATIENCE, "no reply from the host without a policy", hosts.pings, pod, gateway)
    apply(hosts, hosts.folder, [*others, last], len(others) + 1, (1, 2))
    if hosts.pings(pod, gateway):
        raise Failed("a reply from the host although a policy denies it")
    hosts.await_drop(1, "(away) of Baseline policy")
    hosts.await_pings(pod, (2, "a"))
    hosts("weft", 1, "policy", "delete", "-f", hosts.folder / "policies.json")
    apply(hosts, hosts.folder, [], 0, (1, 2))


def spoofing(hosts):
    victim, target = hosts.addresses((2, "a"))[0], hosts.addresses((1, "b"))[0]
    pod = hosts.namespace(1, "a")
    run("ip", "-n", pod, "address", "add", f"{victim}/32", "dev", "eth0")
    if hosts.pings((1, "a"), target, "-I", victim):
        raise Failed("a Pod can use the address of another one")
    run("ip", "-n", pod, "address", "delete", f"{victim}/32", "dev", "eth0")
    # If the Pod no longer knows the MAC address of the target, its ARP request is dropped instead.
    hosts.await_drop(1, "not the Pod's")


def restart(hosts):
    near, before = hosts.addresses((1, "b"))[0], hosts("weft", 1, "ps")
    hosts("kill", 1, "-9")
    if not hosts.pings((1, "a"), near):
        raise Failed("Pods on the same host do not reach each other without the daemon")
    hosts("launch", 1, "h2", *FLAGS)
    hosts.await_pings((1, "a"), (2, "a"))
    if hosts("weft", 1, "ps") != before:
        raise Failed("the Pods have changed")
    hosts.await_no_warnings()


def control(hosts):
    """Changes policies during a transfer. Control messages use the same port as the data, and the kernel must not mix them."""
    def misdirected():
        counts = []
        for host in (1, 2):
            with inside(hosts.namespace(host)):
                lines = run("curl", "-sS", "http://127.0.0.1:6782/metrics").splitlines()
            counts += [float(line.split()[-1]) for line in lines if line.startswith("weft_dataplane_drops_total") and '"bad_header"' in line]
        return sum(counts)

    def disconnections():
        return sum(hosts("log", host).count("disconnected") for host in (1, 2))

    ends, before, changes = hosts.pod_ends(), (misdirected(), disconnections()), 0
    # At the full rate, an emulated processor would have no time for anything else.
    rate = int(gbps(iperf(ends, 3)) * 1e9 / 2)
    with concurrent.futures.ThreadPoolExecutor() as pool:
        transfer = pool.submit(iperf, ends, 4 * SECONDS, "--bitrate", rate)
        while not transfer.done():
            changes += 1
            apply(hosts, hosts.folder, [policy(f"p{changes}", "other", {}, [], [])], changes, (1, 2))
        transfer.result()
    hosts("weft", 1, "policy", "delete", *(f"other/p{change}" for change in range(1, changes + 1)))
    if misdirected() != before[0]:
        raise Failed(f"the kernel mixed {misdirected() - before[0]:.0f} control messages with data")
    if disconnections() != before[1]:
        raise Failed("the hosts lost their connection")


def loss(hosts):
    eth0 = ["dev", "eth0", "root", "netem"]
    with inside(hosts.namespace(1)):
        run("tc", "qdisc", "add", *eth0, "delay", "20ms", "loss", "1%")
    stream(hosts)
    with inside(hosts.namespace(1)):
        run("tc", "qdisc", "delete", *eth0)
    if not hosts.is_meshed():
        raise Failed("the hosts lost their connection")


def throughput(hosts):
    """Compares a TCP stream between Pods with one through a WireGuard tunnel between their hosts."""
    for host in (1, 2):
        hosts.ip(host, "link add wg0 type wireguard")
    # Host 2 dials, because the firewall of host 1 accepts connections.
    configure_wireguard(hosts, {1: "wg0", 2: "wg0"}, "10.81.0")
    weft = gbps(iperf(hosts.pod_ends(), SECONDS))
    wireguard = gbps(iperf(Ends(hosts.namespace(2), hosts.namespace(1), "10.81.0.1"), SECONDS))
    return f"{weft / wireguard:.1f}"


def kernel_path(transport, port, hosts):
    """Starts both daemons again on a trusted network. Repeats the checks of streams and policies on this kernel path."""
    def is_used():
        return all(row["transport"] == transport for host in (1, 2) for row in hosts.status(host, "connections")) and hosts.is_meshed()

    def sent():
        return json.loads(run("ip", "-n", hosts.namespace(1), "-json", "-stats", "link", "show", port))[0]["stats64"]["tx"]["bytes"]

    with inside(hosts.namespace(2)):
        run("ufw", "allow", "6784/udp")
    for host in (1, 2):
        hosts("kill", host)
        hosts("launch", host, f"h{3 - host}", *FLAGS, "--trusted-subnets", "10.99.0.0/24", "--plain-routes", "on" if transport == "route" else "off")
    wait_until(PATIENCE, f"the hosts do not use the transport {transport}", is_used)
    remote_pods(hosts)
    before = sent()
    stream(hosts)
    # There is a stream for each address family. If the machine is very slow, a path can fail for a moment.
    if (carried := sent() - before) < 1.5 * STREAM:
        raise Failed(f"{port} carried only {carried} of {2 * STREAM} bytes")
    policies(hosts)
    hosts.await_no_warnings()


def networks(hosts: Hosts) -> None:
    """Reaches a LAN under another prefix, a server behind an exit, and a further address of a Pod. All are at host 1."""
    device, router = hosts.namespace(1, "device"), hosts.namespace(1, "router")
    for namespace in (device, router):
        run("ip", "netns", "add", namespace)
    for command in (f"link add lan up type veth peer name eth0 netns {device}", "address add 192.168.7.1/24 dev lan", "route replace default via 192.168.7.50"):
        hosts.ip(1, command)
    for command in ("link set eth0 up", "address add 192.168.7.50/24 dev eth0", "address add 198.51.100.7/32 dev eth0"):
        run("ip", "-n", device, *command.split())
    pod = f"--netns /run/netns/{router}"
    for add, address, remove in (
        ("route add 192.168.7.0/24 --as 10.201.0.0/24", "10.201.0.50", "route remove 10.201.0.0/24"),
        ("exit add out --via h1 --namespace default", "198.51.100.7", "exit remove out"),
        (f"attach {pod} --allowed-addresses 192.0.2.10", "192.0.2.10", f"detach {pod}"),
    ):
        if hosts.pings((2, "a"), address):
            raise Failed(f"{address} answers before `weft {add}`")
        hosts("weft", 1, *add.split())
        if add.startswith("attach"):
            run("ip", "-n", router, "address", "add", f"{address}/32", "dev", "eth0")
        wait_until(PATIENCE, f"{address} does not answer after `weft {add}`", hosts.pings, (2, "a"), address)
        hosts.await_no_warnings()
        hosts("weft", 1, *remove.split())


def sites(hosts: Hosts) -> None:
    """Connects a LAN at each host, both with the same prefixes. Then one device falls silent, and its gateway must notice."""
    routes = {host: [("192.168.8.0/24", f"10.21{host}.0.0/24"), ("fd08::/64", f"fd21:{host}::/64")] for host in (1, 2)}
    for host in (1, 2):
        device = hosts.namespace(host, "camera")
        run("ip", "netns", "add", device)
        for command in (f"link add site up type veth peer name eth0 netns {device}", "address add 192.168.8.1/24 dev site",
                        "address add fd08::1/64 dev site nodad", "route replace ::/0 dev eth0"):
            hosts.ip(host, command)
        for command in ("link set eth0 up", "address add 192.168.8.50/24 dev eth0", "address add fd08::50/64 dev eth0 nodad",
                        "route add default via 192.168.8.1", "route add default via fd08::1"):
            run("ip", "-n", device, *command.split())
        for network, alias in routes[host]:
            hosts("weft", host, "route", "add", network, "--as", alias, *["--keep-addresses"] * (host == 2))
        hosts("weft", host, "expose")
    # With two nodes, each needs the rules that lead its Pods to the other one.
    hosts("weft", 1, *"exit add both --via h1,h2 --namespace other".split())
    for host, other in ((1, 2), (2, 1)):
        for address in (f"10.21{other}.0.50", f"10.21{other}.0.1", f"fd21:{other}::50", f"fd21:{other}::1"):
            wait_until(PATIENCE, f"the LAN of h{host} does not reach {address}", hosts.pings, (host, "camera"), address)

    def is_failing() -> bool:
        hosts.pings((2, "a"), "10.211.0.50")
        rows = json.loads(hosts("weft", 2, "route", "list", "--json"))
        return any(row["prefix"] == "10.211.0.0/24" and row["health"]["failing"] for row in rows)

    wait_until(PATIENCE, "a gateway that works counts as failing", lambda: not is_failing())
    run("ip", "-n", hosts.namespace(1, "camera"), "address", "flush", "dev", "eth0")
    wait_until(PATIENCE, "a gateway to a silent LAN does not count as failing", is_failing)
    hosts("weft", 1, "exit", "remove", "both")
    for host in (1, 2):
        for _, alias in routes[host]:
            hosts("weft", host, "route", "remove", alias)
        hosts("weft", host, "hide", "--keep-address")
        hosts.ip(host, "link delete site")
    hosts.await_no_warnings()


def isolation(hosts: Hosts) -> None:
    """Attaches a Pod on each host to an isolated network. They reach each other, but no other Pod."""
    for host in (1, 2):
        run("ip", "netns", "add", hosts.namespace(host, "member"))
        hosts("weft", host, "attach", "--netns", f"/run/netns/{hosts.namespace(host, 'member')}", "--pod", "member", "--network", "back")
    hosts.await_pings((1, "member"), (2, "member"))
    for source, target in (((1, "a"), (2, "member")), ((2, "member"), (1, "a"))):
        if any(hosts.pings(source, address) for address in hosts.addresses(target)):
            raise Failed(f"{source} reaches {target}")
    hosts.await_drop(2, "share no network")
    for host in (1, 2):
        hosts("weft", host, "detach", "--netns", f"/run/netns/{hosts.namespace(host, 'member')}")
    hosts.await_no_warnings()


def guest(hosts: Hosts) -> None:
    """Checks host 1 as a guest: it filters no other bridge, forwards only for Pods, and answers DNS beside another server."""
    hosts("weft", 1, "expose")
    sides = [hosts.namespace(1, f"side{number}") for number in (5, 6)]
    for number, side in zip((5, 6), sides):
        run("ip", "netns", "add", side)
        for command in (f"link add br{number} up type bridge", f"link add side{number} up master br{number} type veth peer name eth0 netns {side}",
                        f"address add 192.168.{number}.1/24 dev br{number}"):
            hosts.ip(1, command)
        for command in ("link set eth0 up", f"address add 192.168.{number}.2/24 dev eth0", f"route add default via 192.168.{number}.1"):
            run("ip", "-n", side, *command.split())
    with inside(hosts.namespace(1)):
        if Path("/proc/sys/net/bridge/bridge-nf-call-iptables").read_text(encoding="utf-8").strip() != "0":
            raise Failed("the frames of all bridges pass the firewall")
        run("iptables-nft", "-I", "FORWARD", "-s", "192.168.4.0/22", "-j", "ACCEPT")
        other = socket.create_server(("", 53))
    wait_until(PATIENCE, "the host does not answer", hosts.pings, (1, "side5"), "192.168.5.1")
    if hosts.pings((1, "side5"), "192.168.6.2"):
        raise Failed("the host forwards between other networks")
    with inside(hosts.namespace(1)):
        Path("/proc/sys/net/ipv4/ip_forward").write_text("1", encoding="utf-8")
    wait_until(PATIENCE, "the host does not forward when the operator wants it", hosts.pings, (1, "side5"), "192.168.6.2")
    server = json.loads(hosts("weft", 1, "ps", "--json"))[0]["ips"][0].split("/")[0]
    query = b"\0\1\1\0\0\1\0\0\0\0\0\0\2h2\4node\4weft\10internal\0\0\1\0\1"
    for kind, length in ((socket.SOCK_DGRAM, b""), (socket.SOCK_STREAM, len(query).to_bytes(2, "big"))):
        with inside(hosts.namespace(2, "a")), socket.socket(socket.AF_INET, kind) as client:
            client.settimeout(PATIENCE)
            client.connect((server, 53))
            client.send(length + query)
            if b"\2h2" not in client.recv(512):
                raise Failed("the DNS server gives another answer")
    other.close()


def traces(hosts):
    """Older kernels send no reply, and say so."""

    def trace(address, port):
        try:
            return hosts("weft", 1, "trace", own, address, port)
        except Failed as error:
            return str(error)

    def is_noted():
        hosts.can_dial((1, "b"), other)
        return "chain office" in json.dumps(hosts.status(2)["notes"])

    own, other = (hosts.addresses((host, "b"))[0] for host in (1, 2))
    with inside(hosts.namespace(2)):
        run("nft", f"table inet theirs {{ chain office {{ type filter hook forward priority 5; tcp dport {PORT} drop; }}; }}")
    try:
        for address, port, part in ((other, PORT, "chain office"), (other, "80/udp", "\nreply "), (other, 80, "\nreply ")):
            if part not in (found := trace(address, port)):
                raise Failed(found)
        wait_until(PATIENCE, "the status does not name the rule", is_noted)
    finally:
        with inside(hosts.namespace(2)):
            run("nft", "delete table inet theirs")
    return "without the reply" if "no reply was sent" in found else None


def neighbours(hosts):
    """All namespaces share the limit, so only a virtual machine may lower it."""

    def problems():
        return [problem for problem in hosts.status(1)["problems"] if problem["code"] == "neighbours-full"]

    def overflows():
        with inside(hosts.namespace(1, "a")), socket.socket(type=socket.SOCK_DGRAM) as sender:
            for number in range(1, 200):
                with contextlib.suppress(OSError):
                    sender.sendto(b"", socket.MSG_DONTWAIT, (f"10.33.0.{number}", PORT))
        return bool(problems())

    run("ip", *"ntable change name arp_cache thresh2 32 thresh3 32".split())
    wait_until(PATIENCE, "the status does not notice the full table", overflows)
    run("sh", "-c", problems()[0]["fixes"][0]["command"])
    wait_until(PATIENCE, "the advice does not end the problem", lambda: not problems())


def many_partners(hosts):
    """40 Pods each talk with 30 others, which needs more neighbours than the kernel allows by default."""
    servers, clients = [(2, f"s{number}") for number in range(30)], [(1, f"c{number}") for number in range(40)]
    for pod in servers + clients:
        hosts("pod", *pod)
    addresses = [hosts.addresses(server)[0] for server in servers]
    with contextlib.ExitStack() as stack:

        def bound(pod):
            with inside(hosts.namespace(*pod)):
                end = stack.enter_context(socket.socket(type=socket.SOCK_DGRAM))
            end.bind(("", PORT))
            end.settimeout(PATIENCE)
            return end

        def talk(senders):
            for sender in senders:
                for address in addresses:
                    sender.sendto(b"x", (address, PORT))
                for receiver in receivers:
                    receiver.recv(1)

        def warns():
            # The hosts share the kernel, so the servers' entries count too.
            for sender in senders:
                if int(Path("/proc/net/stat/arp_cache").read_text().splitlines()[1].split()[0], 16) < 850:
                    talk([sender])
            found.extend(problem for problem in hosts.status(1)["problems"] if "three quarters" in str(problem))
            return bool(found)

        receivers, senders = list(map(bound, servers)), list(map(bound, clients))
        if (limit := run("cat", "/proc/sys/net/ipv4/neigh/default/gc_thresh3").strip()) != "1024":
            raise Failed(f"the limit is {limit}, and not the default")
        found = []
        wait_until(PATIENCE, "the status does not warn before packets are lost", warns)
        run("sh", "-c", found[0]["fixes"][0]["command"])
        talk(senders)
    for pod in servers + clients:
        hosts("unpod", *pod)


def stop(hosts):
    for host in (1, 2):
        for name in ("a", "b"):
            hosts("unpod", host, name)
        # A host with an address in the mesh keeps its guards.
        hosts("weft", host, "hide")
        hosts("kill", host)
        with inside(hosts.namespace(host)):
            left = run("ip", "-brief", "link") + run("nft", "list", "tables") + run("iptables-save") + run("ip6tables-save")
        # The operator has written the rules in the chains of ufw for users.
        if found := [line for line in left.splitlines() if "weft" in line and "-user-input " not in line]:
            raise Failed(f"left on h{host}: {'; '.join(found)}")


def kernel_log(_):
    signs = ("WARNING:", "BUG:", "Oops", "Call Trace", "segfault")
    log = run("dmesg")
    if found := [line for line in log.splitlines() if any(sign in line for sign in signs)]:
        # The console shows only the most urgent messages, and no call traces.
        print(log, file=sys.stderr)
        raise Failed("; ".join(found[:3]))


CHECKS = {
    "Weft starts although `br_netfilter` is not loaded": start,
    "Pods reach each other despite the firewall rules of Docker": docker,
    "Pods reach each other despite ufw": ufw,
    "Pods on two hosts reach each other, over IPv4 and IPv6": remote_pods,
    "`weft status` shows no warnings": Hosts.await_no_warnings,
    "TCP streams arrive unchanged": stream,
    "UDP datagrams arrive, also multicast": datagrams,
    "`weft trace` and `weft status` name a rule of other software": traces,
    "With the default limit, `weft status` warns before 40 Pods lack neighbours": many_partners,
    "A full table of neighbours is noticed, and the advice helps": neighbours,
    "A NetworkPolicy denies and allows connections": policies,
    "`weft flows` counts connections by their outcome": flows,
    "Rules see whether a node is deserted": presence,
    "A ClusterNetworkPolicy keeps a Pod from its host": tiers,
    "Policies hold through Services of IPVS": ipvs,
    "An isolated Pod is closed without its rules": latches,
    "A Pod cannot use the address of another one": spoofing,
    "A node continues after `kill -9`": restart,
    "Changes of policies reach the other host during a transfer": control,
    "TCP streams arrive with a delay of 20 ms and 1 % loss": loss,
    "TCP throughput, relative to WireGuard in the kernel": throughput,
    "Streams and policies work over VXLAN": functools.partial(kernel_path, "vxlan", "weft-vxlan4"),
    "Streams and policies work over plain routes": functools.partial(kernel_path, "route", "weft-route"),
    "Pods reach a LAN, an exit and a Pod's further address": networks,
    "Only the client reopens a stream that gets masqueraded": held_stream,
    "Two LANs reach each other, and a silent one is noticed": sites,
    "Only the members of an isolated network reach each other": isolation,
    "Other networks and port 53 stay as they are": guest,
    "Weft removes everything when it stops": stop,
    "The kernel logs no errors": kernel_log,
}


def main():
    def result(name, text, reason=None):
        print(json.dumps({"name": name, "result": text, "reason": reason}), flush=True)

    result("kernel", os.uname().release)
    result("nft", run("nft", "--version").split()[1].lstrip("v"))
    with tempfile.TemporaryDirectory() as folder, Hosts("kernels", Path(folder)) as hosts:
        for name, check in CHECKS.items():
            try:
                result(name, check(hosts) or "yes")
            except Exception as error:  # The other checks run all the same.
                result(name, "no", str(error) or repr(error))
                traceback.print_exc()
                print(*(hosts("log", host)[-3000:] for host in (1, 2)), sep="\n----\n", file=sys.stderr)
                if check is start:
                    break


if __name__ == "__main__":
    main()
