"""Makes the virtual links of a lab behave like real ones: packets travel one by one, and a line is slow and long."""

import collections
import contextlib
import fcntl
import os
import random
import select
import struct
import threading
import time
from collections.abc import Iterator

import systems
from lab import Lab, inside, run

# The queue holds a sixth of the round trip.
LINE = "tbf rate 100mbit burst 16k latency 5ms"
LINE_ROUND_TRIP = 0.030
# The two ends of the delay, in the namespace of the switch.
TAPS = ("near", "far")
# linux/if_tun.h: TUNSETIFF, and IFF_TAP with IFF_NO_PI.
SET_INTERFACE, TAP = 0x400454CA, 0x1002


def shell(namespace: str, script: str) -> str:
    with inside(namespace):
        return str(run("sh", "-ec", script))


def switch(lab: Lab) -> str:
    return f"weft-{lab.tag}-net"


def cut_batches(lab: Lab) -> None:
    """Makes each host cut its batches into packets, and join those that it receives. A veth pair would pass 64 KiB whole."""
    for host in range(1, lab.hosts + 1):
        shell(lab.namespace(host), "ethtool -K eth0 tso off tx-udp-segmentation off tx-udp_tnl-segmentation off tx-udp_tnl-csum-segmentation off gro on")
        # A veth joins only the packets of a peer that could not have sent them joined.
        shell(switch(lab), f"ethtool -K h{host} tso off")


class Cabled(systems.Hosts):  # type: ignore[misc, unused-ignore]
    """Two hosts at a switch that carries single packets."""

    def connect(self) -> None:
        for host in (1, 2):
            shell(switch(self), f"ip link add h{host} up master underlay type veth peer name eth0 netns {self.namespace(host)}")
        cut_batches(self)


@contextlib.contextmanager
def shaped(lab: Lab, ports: tuple[str, ...] = ("h1", "h2")) -> Iterator[None]:
    """Limits ports of the switch to the rate of `LINE`."""
    for port in ports:
        shell(switch(lab), f"tc qdisc add dev {port} root {LINE}")
    try:
        yield
    finally:
        for port in ports:
            shell(switch(lab), f"tc qdisc delete dev {port} root")


@contextlib.contextmanager
def delayed(lab: Lab, host: int, seconds: float, loss: float = 0) -> Iterator[None]:
    """Delays the packets of a host in each direction, and loses a share of them. This works on kernels without netem."""
    taps, done = [], threading.Event()
    with inside(switch(lab)):
        for name in TAPS:
            taps.append(os.open("/dev/net/tun", os.O_RDWR))
            fcntl.ioctl(taps[-1], SET_INTERFACE, struct.pack("16sH", name.encode(), TAP))

    def carry() -> None:
        # No daemon interrupts a line, not even one with real-time priority.
        os.sched_setscheduler(0, os.SCHED_FIFO, os.sched_param(50))
        waiting: collections.deque[tuple[float, int, bytes]] = collections.deque()
        while not done.is_set():
            for tap in select.select(taps, [], [], max(0, waiting[0][0] - time.monotonic()) if waiting else 0.2)[0]:
                packet = os.read(tap, 65536)
                if random.random() >= loss:
                    waiting.append((time.monotonic() + seconds, sum(taps) - tap, packet))
            while waiting and waiting[0][0] <= time.monotonic():
                os.write(*waiting.popleft()[1:])

    thread = threading.Thread(target=carry)
    shell(switch(lab), f"ip link add line up type bridge; ip link set near up master line; ip link set far up master underlay; ip link set h{host} master line")
    thread.start()
    try:
        yield
    finally:
        done.set()
        thread.join()
        shell(switch(lab), f"ip link set h{host} master underlay; ip link set far nomaster; ip link delete line")
        for tap in taps:
            os.close(tap)


@contextlib.contextmanager
def long_line(lab: Lab) -> Iterator[None]:
    """Puts host 2 behind `LINE` with its round trip. The queue comes first, so that the unevenness of the delay does not overflow it."""
    with delayed(lab, 2, LINE_ROUND_TRIP / 2), shaped(lab, TAPS):
        yield
