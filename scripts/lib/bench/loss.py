"""the throughput of a TCP stream on an underlay that loses packets, compared with TCP without Weft"""

import collections
import contextlib
import multiprocessing
import random
import select
import socket
import statistics
import time
from pathlib import Path

from lab import Ends, Lab, answers, build, gbps, inside, iperf, percent_busy, run, say, wait_until
from report import Measure, Report

# Each cipher has its own lab. The measurement without Weft uses the underlay of the first one.
CIPHERS = ("chacha20-poly1305", "aes-256-gcm")
ETH_P_ALL = 3
LONGEST, BUFFER = 65_536, 4 << 20
# SO_RCVBUFFORCE in Linux. Python has no name for it.
RECEIVE_BUFFER = 33


def flags(parser, number):
    parser.add_argument("--percent", type=number(1, 99), default=1, help="packet loss (default: 1)")
    parser.add_argument("--delay", type=number(1, 99), default=10,
                        help="additional round-trip time of the last measurement, in milliseconds (default: 10)")
    parser.add_argument("--rounds", type=number(1, 99), default=5, help="number of measurements (default: 5)")
    parser.add_argument("--seconds", type=number(1, 99), default=8, help="duration of each measurement (default: 8)")
    parser.add_argument("--least", type=float, default=0.8, help="fails if a ratio is lower (default: 0.8)")


def wire(namespace, names, milliseconds, percent):
    """Forwards packets between two interfaces. Drops some of them, and delays the others by half of `milliseconds`.

    The process stays in the namespace, so `lab down` ends it.
    """
    with inside(namespace):
        ports = [socket.socket(socket.AF_PACKET, socket.SOCK_RAW, socket.htons(ETH_P_ALL)) for _ in names]
        for port, name in zip(ports, names):
            port.setsockopt(socket.SOL_SOCKET, RECEIVE_BUFFER, BUFFER)
            port.bind((name, 0))
            port.setblocking(False)
        opposite = dict(zip(ports, reversed(ports)))
        chance = random.Random(1)
        under_way = collections.deque()
        while True:
            wait = None if not under_way else max(0.0, under_way[0][0] - time.monotonic())
            for port in select.select(ports, [], [], wait)[0]:
                with contextlib.suppress(BlockingIOError):
                    while True:
                        packet, source = port.recvfrom(LONGEST)
                        if source[2] != socket.PACKET_OUTGOING and chance.random() * 100 >= percent:
                            under_way.append((time.monotonic() + milliseconds / 2000, opposite[port], packet))
            while under_way and under_way[0][0] <= time.monotonic():
                _, port, packet = under_way.popleft()
                with contextlib.suppress(OSError):  # If the interface's queue is full, the packet is lost.
                    port.send(packet)


def shape(lab, percent, delay):
    """Sets the packet loss and the additional round-trip time of a lab's underlay."""
    if delay == 0:
        lab("shape", f"lossy={percent}")
        return
    # Not all kernels have netem. A Python program is fast enough for the throughput that remains with loss and delay.
    lab("shape", "mesh")
    switch = f"weft-{lab.tag}-net"
    for port in ("h1", "h2"):
        run("ip", "-n", switch, "link", "set", port, "nomaster", "promisc", "on")
    multiprocessing.Process(target=wire, args=(switch, ("h1", "h2"), delay, percent), daemon=True).start()


def bench(given, folder):
    build(folder)
    busy = percent_busy()
    # With CUBIC, packet loss slows the sender, and more so with a longer round-trip time. BBR mostly ignores loss, so
    # with a delay it would reach the limit of the program that simulates it.
    own = Path("/proc/sys/net/ipv4/tcp_congestion_control").read_text(encoding="ascii").strip()
    conditions = [*dict.fromkeys([(0, "cubic"), (0, own)]), (given.delay, "cubic")]
    rows, lowest = [], []
    with contextlib.ExitStack() as stack:
        labs = [stack.enter_context(Lab(cipher.split("-")[0], 2)) for cipher in CIPHERS]
        systems = {"bare": Ends(labs[0].namespace(1), labs[0].namespace(2), "10.99.0.2")}
        for lab, cipher in zip(labs, CIPHERS):
            lab.start("--cipher", cipher)
            lab.pod(1)
            systems[f"weft, {cipher}"] = Ends(lab.namespace(1, "a"), lab.namespace(2, "a"), lab.pod(2))
            for host in (1, 2):
                # Without these offloads, the underlay loses single packets, and not batches of up to 50.
                with inside(lab.namespace(host)):
                    run("ethtool", "--offload", "eth0", *"tx off gso off tso off gro off tx-udp-segmentation off".split())
        for delay, congestion in conditions:
            say(f"Measuring with {given.percent} % loss, {delay} ms additional round-trip time, TCP {congestion}")
            for lab in labs:
                shape(lab, given.percent, delay)
            for name, ends in systems.items():
                wait_until(20, f"{name}: no ping succeeded", answers, ends)
            rates = {name: [] for name in systems}
            for _ in range(given.rounds):
                for name, ends in systems.items():
                    # The first second is omitted because of TCP's slow start.
                    rates[name].append(gbps(iperf(ends, given.seconds, "--omit", 1, "--congestion", congestion)) * 1000)
                say("  " + ", ".join(f"{name} {found[-1]:.1f}" for name, found in rates.items()), "Mbit/s")
            for name, found in rates.items():
                ratio = statistics.median(found) / statistics.median(rates["bare"])
                each = [rate / bare for rate, bare in zip(found, rates["bare"])]
                rows.append(([f"{delay} ms", congestion, name], [statistics.median(found), ratio, min(each), max(each)]))
                if name != "bare":
                    lowest.append(ratio)
    report = Report(
        "loss", "TCP on an underlay that loses packets",
        f"The underlay loses {given.percent} % of its packets at random, in both directions. The systems take turns with a TCP stream of {given.seconds} s, "
        f"in {given.rounds} rounds. The throughput is the median over all rounds. Ratios are relative to *bare*, which is TCP on the underlay without "
        "Weft, and the last two columns are those of single rounds.", busy,
    )
    report.table(
        "", ["additional round-trip time", "TCP", "system"],
        [Measure("throughput", "Mbit/s", 1, "more"), *(Measure(name, digits=2, better="more") for name in ("ratio", "lowest", "highest"))], rows,
    )
    report.check("lowest ratio", min(lowest), given.least, better="more")
    return report
