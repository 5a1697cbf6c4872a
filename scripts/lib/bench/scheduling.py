"""what holds only on an idle machine: the placement of workers, the order and batching of packets, and the pacing of uplinks"""

import argparse
import contextlib
import json
import os
import re
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import NamedTuple

from lab import (
    Ends,
    Failed,
    Lab,
    answers,
    build,
    iperf,
    percent_busy,
    start,
    wait_until,
)
from links import router
from report import Report
from wires import shell


class Worker(NamedTuple):
    """A worker thread: the number of CPUs on which it may run, its CPU time in nanoseconds, and how often it has run."""

    allowed: int
    ran: int
    slices: int


def flags(_parser: argparse.ArgumentParser, _number: Callable[[int, int], Callable[[str], int]]) -> None:
    """This benchmark has no flags."""


def connect(lab: Lab, *settings: str) -> Ends:
    """Starts the daemons, and returns a connection from a Pod on host 2 to one on host 1."""
    lab("launch", 1, "--ipalloc-init", "founder", *settings)
    for host in range(2, lab.hosts + 1):
        lab("launch", host, "h1", *settings)
    wait_until(30, "the nodes do not connect", lab.is_meshed)
    lab.pod(2)
    ends = Ends(lab.namespace(2, "a"), lab.namespace(1, "a"), lab.pod(1))
    wait_until(30, "the Pods do not reach each other", answers, ends)
    return ends


@contextlib.contextmanager
def running(namespace: str, command: str) -> Iterator[None]:
    """Runs a load, and gives the workers two seconds to notice it."""
    with start(namespace, *command.split()) as process:
        try:
            time.sleep(2)
            yield
        finally:
            process.kill()


def work(lab: Lab) -> list[Worker]:
    """Returns what the workers of host 1 do in three seconds."""
    def read(task: Path) -> Worker:
        ran, _, slices = map(int, (task / "schedstat").read_text(encoding="ascii").split())
        return Worker(len(os.sched_getaffinity(int(task.name))), ran, slices)

    tasks = [it for it in Path(f"/proc/{lab.pid(1)}/task").iterdir() if (it / "comm").read_bytes().startswith(b"weft-worker")]
    before = [read(task) for task in tasks]
    time.sleep(3)
    return [Worker(new.allowed, new.ran - old.ran, new.slices - old.slices) for old, new in zip(before, map(read, tasks))]


def reordered(ends: Ends) -> int:
    return int(shell(ends.b, "nstat -asz TcpExtTCPOFOQueue").split()[2])


def workers(report: Report) -> None:
    processors = len(os.sched_getaffinity(0))
    if processors < 2:
        raise Failed("this benchmark needs two CPUs")
    with Lab("workers", 2) as lab:
        ends = connect(lab, "--workers", "2")

        def check_light(when: str) -> None:
            # A worker checks its placement when it wakes up, so an idle one never does.
            with running(ends.a, f"ping -qni 0.01 -w 30 {ends.address}"):
                report.check(f"CPUs of a worker under light load, {when}", max(it.allowed for it in work(lab) if it.slices > 100), processors - 1, digits=0)

        check_light("at first")
        # The last rate is near the limit between the two modes. If two workers shared a stream, there would be hundreds.
        for rate in ("20M", "100M", "250M"):
            before = reordered(ends)
            iperf(ends, 3, "--bitrate", rate)
            report.check(f"segments out of order at {rate}bit/s", reordered(ends) - before, 19, digits=0)
        with running(ends.b, "iperf3 -s"), running(ends.a, f"iperf3 -c {ends.address} -t 30 -P 16 -b 25M"):
            before, shares = reordered(ends), [it.ran for it in work(lab)]
            report.check("segments out of order in 16 slow streams", reordered(ends) - before, 99, digits=0)
            report.check("largest share of a worker in 16 slow streams", max(shares) / sum(shares), 0.9, better="more")
        with running(ends.b, "iperf3 -s"), running(ends.a, f"iperf3 -c {ends.address} -t 30 -P 16"):
            heavy = work(lab)
            report.check("smallest share of a worker in 16 fast streams", min(it.ran for it in heavy) / sum(it.ran for it in heavy), 0.05, better="more")
            report.check("CPUs of a worker under heavy load", min(it.allowed for it in heavy if it.slices > 100), processors, digits=0, better="more")
        check_light("after heavy load")


def relay(report: Report) -> None:
    with Lab("relay", 3) as lab:
        ends = connect(lab, "--workers", "3")
        lab("cut", 1, 2)
        wait_until(30, "no relay takes over", answers, ends)
        iperf(ends, 2, "--parallel", 8)

        def metric(host: int, name: str) -> float:
            lines = shell(lab.namespace(host), "curl -fsS --noproxy '*' 127.0.0.1:6782/metrics").splitlines()
            return sum(float(line.split()[-1]) for line in lines if line.startswith(f"weft_dataplane_{name}"))

        sent = sum(metric(host, 'packets_total{direction="out"}') for host in (1, 2))
        written = json.loads(shell(lab.namespace(1), "ip -j -s link show weft-tap"))[0]["stats64"]["rx"]["packets"]
        report.check("packets sent for each relayed one", sent / metric(3, "relayed_packets_total"), 1 / 1.2, better="more")
        report.check("frames written for each relayed packet", written / metric(1, 'packets_total{direction="in"}'), 0.5)


def count_bytes(lab: Lab, interface: str) -> Callable[[], int]:
    """Returns a function that reads the bytes of UDP on an interface of host 2."""
    chains = (f"chain {hook} {{ type filter hook {hook} priority 0; {way} {interface} meta l4proto udp counter; }};"
              for hook, way in (("prerouting", "iifname"), ("postrouting", "oifname")))
    shell(lab.namespace(2), f"nft 'table inet bytes {{ {' '.join(chains)} }}'")
    return lambda: sum(map(int, re.findall(r"bytes (\d+)", shell(lab.namespace(2), "nft list table inet bytes"))))


def await_quiet(counted: Callable[[], int], most: int) -> None:
    """Waits for four seconds with at most this number of bytes."""
    def is_quiet() -> bool:
        before = counted()
        time.sleep(4)
        return counted() - before <= most

    wait_until(90, "the uplink does not become quiet", is_quiet)


def uplinks(report: Report) -> None:
    with Lab("quiet", 6) as lab:
        lab("nat", 2, "restricted")
        counted, ends = count_bytes(lab, "eth0"), connect(lab)
        # This is 30 MB a day.
        await_quiet(counted, 1400)
        report.check("error of the own bytes in `weft status`", abs(lab.status(2)["router"]["uplink"]["own_bytes_today"] / counted() - 1), 0.1)
        shell(router(lab, 2), "tc qdisc add dev eth0 root tbf rate 128kbit burst 3000 limit 32k")
        iperf(ends, 8, "--length", 4096, "--window", "32K")
        await_quiet(counted, 1400)
    with Lab("fair", 2) as lab:
        lab("nat", 2, "restricted")
        ends = connect(lab, "--uplink-rate", "900kbit")
        # The line's queue is too short for TCP's first window.
        shell(router(lab, 2), "tc qdisc add dev eth0 root tbf rate 1mbit burst 4000 limit 6000")
        iperf(ends, 4)
        report.check("packets that the line drops with uplink-rate", json.loads(shell(router(lab, 2), "tc -j -s qdisc show dev eth0"))[0]["drops"], 0, digits=0)


def spare_uplink(report: Report) -> None:
    with Lab("spare", 3) as lab:
        for host in (2, 3):
            lab("nat", host, "restricted")
        edge = lab.namespace(2)
        shell(router(lab, 3), f"ip link add lte up type veth peer name wwan0 netns {edge}; ip address add 192.168.8.1/24 dev lte")
        shell(edge, "ip address add 192.168.8.2/24 dev wwan0; ip link set wwan0 up; ip route add default via 192.168.8.1 metric 700; "
              "sysctl -qw net.ipv4.conf.all.rp_filter=2")
        # Host 3 only lends its router as the mobile network.
        lab.hosts = 2
        counted, ends = count_bytes(lab, "wwan0"), connect(lab, "--metered", "wwan0")
        with running(ends.a, f"ping -qni 0.1 -w 150 {ends.address}"):
            shell(edge, "ip link set eth0 down")
            wait_until(30, "the spare uplink does not take over", answers, ends)
            shell(edge, "ip link set eth0 up; ip route add default via 192.168.2.1")
            await_quiet(counted, 0)
            before = counted()
            lab.pod(2, "b")
            lab("weft", 2, "wait")
            report.check("bytes on the spare uplink for a new Pod", counted() - before, 0, digits=0)


def bench(_given: argparse.Namespace, folder: Path) -> Report:
    build(folder)
    report = Report("scheduling", "Workers and uplinks on an idle machine", "All hosts share the CPUs.", percent_busy())
    for part in (workers, relay, uplinks, spare_uplink):
        part(report)
    return report
