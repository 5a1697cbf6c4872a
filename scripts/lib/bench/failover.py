"""the longest interruption of traffic when a node is killed"""

import itertools
import select
import socket
import subprocess
import time

from lab import SCRIPTS, Failed, Lab, build, inside, percent_busy, say, wait_until
from report import Measure, Report

HOSTS = 5
PORT = 5005
# The time between two messages of a connection, the duration of a measurement, and the time until a node is killed, in
# seconds.
INTERVAL, SECONDS, KILL = 0.05, 10, 4


def flags(parser, number):
    parser.add_argument("--shape", action="append", choices=["mesh", "ring"], help="shape of the underlay; repeatable (default: both)")
    parser.add_argument("--limit", type=float, default=3, help="fails if an interruption is longer, in seconds (default: 3)")


def servers(namespace):
    """Returns sockets that accept UDP packets and TCP connections in a Pod."""
    with inside(namespace):
        udp = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        udp.bind(("", PORT))
        return udp, socket.create_server(("", PORT))


def clients(namespace, address):
    """Returns sockets in a Pod that are connected to another Pod by UDP and TCP."""
    with inside(namespace):
        udp = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        udp.connect((address, PORT))
        tcp = socket.create_connection((address, PORT), timeout=3)
    tcp.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return udp, tcp


def longest_pauses(pods, kill):
    """Sends between all Pods, which are pairs of a namespace and an address. Calls `kill` in the middle.

    Returns the longest times without a reply, by UDP and by TCP.
    """
    listening = [servers(namespace) for namespace, _ in pods]
    datagrams, listeners = ([pair[kind] for pair in listening] for kind in (0, 1))
    pairs = [clients(one, address) for (one, _), (_, address) in itertools.combinations(pods, 2)]
    replied = {sock: time.monotonic() for pair in pairs for sock in pair}
    pauses = dict.fromkeys(replied, 0.0)
    echoing = []
    for sock in [*datagrams, *listeners, *replied]:
        sock.setblocking(False)
    begun = due = time.monotonic()
    while (now := time.monotonic()) < begun + SECONDS:
        if kill and now >= begun + KILL:
            kill = kill()
        if now >= due:
            due += INTERVAL
            for sock in replied:
                try:
                    sock.send(b"weft")
                except OSError:
                    pass  # The peer is unreachable or the buffer is full, which counts as an interruption.
        for sock in select.select([*datagrams, *listeners, *echoing, *replied], [], [], max(0, due - now))[0]:
            try:
                if sock in listeners:
                    echoing.append(sock.accept()[0])
                elif sock in datagrams:
                    sock.sendto(*sock.recvfrom(100))
                elif sock in echoing:
                    sock.send(sock.recv(1000))
                elif sock.recv(1000):
                    pauses[sock] = max(pauses[sock], time.monotonic() - replied[sock])
                    replied[sock] = time.monotonic()
            except OSError:
                pass  # The other end is unreachable.
    for sock, last in replied.items():
        pauses[sock] = max(pauses[sock], time.monotonic() - last)
    for sock in [*datagrams, *listeners, *echoing, *replied]:
        sock.close()
    return [max(pauses[pair[kind]] for pair in pairs) for kind in (0, 1)]


def kill_each(shape):
    """Kills each node of a lab once. Returns the longest interruptions."""
    rows = []
    with Lab(shape, HOSTS, shape) as lab:
        def restored():
            wait_until(90, f"the nodes of a {shape} are not all connected", lab.is_meshed)
            wait_until(60, f"the Pods of a {shape} do not all reach each other", lambda: lab("pingall", 1).strip().endswith("20 of 20 pings"))

        lab.start()
        pods = {host: (lab.namespace(host, "a"), lab.pod(host)) for host in range(1, HOSTS + 1)}
        for victim in pods:
            restored()
            # This does not wait for the end of the node, because the traffic must continue.
            command = [SCRIPTS / "lab", "--tag", lab.tag, "kill", str(victim), "-9"]
            killers = []
            pauses = longest_pauses([pod for host, pod in pods.items() if host != victim], lambda: killers.append(subprocess.Popen(command)))
            if killers[0].wait() != 0:
                raise Failed(f"h{victim} could not be killed")
            say(f"  {shape}, h{victim} killed: ping {pauses[0]:.2f} s, TCP {pauses[1]:.2f} s")
            rows.append(([shape, f"h{victim}"], pauses))
            lab("launch", victim, f"h{victim % HOSTS + 1}")
    return rows


def bench(given, folder):
    build(folder)
    busy = percent_busy()
    rows = [row for shape in given.shape or ["mesh", "ring"] for row in kill_each(shape)]
    report = Report(
        "failover", "Interruptions when a node is killed",
        f"Each of {HOSTS} nodes is killed once (SIGKILL), during traffic between all Pods of the other nodes. The table shows the longest time without "
        "a reply between any two Pods.", busy,
    )
    report.table("", ["shape", "killed"], [Measure("ping", "s", 2), Measure("TCP", "s", 2)], rows)
    report.check("longest interruption", max(max(pauses) for _, pauses in rows), given.limit, unit="s")
    return report
