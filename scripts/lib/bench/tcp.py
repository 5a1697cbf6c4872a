"""the path over TCP for networks without UDP: throughput, a lossy line, and the changes between paths"""

import argparse
import statistics
import time
from collections.abc import Callable
from pathlib import Path

from failover import longest_pauses
from lab import Ends, Lab, build, gbps, iperf, percent_busy, say, wait_until
from links import upload
from report import Measure, Report
from wires import delayed, shell

LINE = "tbf rate 20mbit burst 6000 latency 50ms"
ONE_WAY_SECONDS, LOSS = 0.02, 0.01
# A path that has been dead for a minute is probed less often.
BLOCKED_SECONDS = 65


def flags(parser: argparse.ArgumentParser, number: Callable[[int, int], Callable[[str], int]]) -> None:
    parser.add_argument("--rounds", type=number(1, 99), default=5, help="number of rounds for throughput (default: 5)")


def block_udp(lab: Lab, host: int) -> None:
    shell(lab.namespace(host), """nft 'table inet wall { chain in { type filter hook input priority -9; iifname eth0 meta l4proto udp drop; };
        chain out { type filter hook output priority -9; oifname eth0 meta l4proto udp drop; }; }'""")


def await_transport(lab: Lab, host: int, transport: str) -> None:
    def is_used() -> bool:
        rows = [row for row in lab.status(host, "connections") if row["state"] == "established"]
        return len(rows) == lab.hosts - 1 and all(row["transport"] == transport for row in rows)

    wait_until(90, f"host {host} does not use {transport}", is_used)


def start_pair(lab: Lab, transport: str) -> Ends:
    """Starts a listener and a second node, which sends."""
    if transport == "tcp":
        block_udp(lab, 2)
    lab("launch", 1, "--ipalloc-init", "founder", "--tcp-listen", 443)
    lab("launch", 2, "h1", "https://10.99.0.1")
    await_transport(lab, 2, transport)
    lab.pod(2)
    return Ends(lab.namespace(2, "a"), lab.namespace(1, "a"), lab.pod(1))


def throughput(report: Report, rounds: int) -> None:
    say("Measuring the throughput")
    with Lab("udp", 2) as udp, Lab("tcp", 2) as tcp:
        ends = {"UDP": start_pair(udp, "udp"), "TCP": start_pair(tcp, "tcp")}
        results: dict[str, list[list[float]]] = {name: [[], []] for name in ends}
        for _ in range(rounds):
            for name, pair in ends.items():
                results[name][0].append(gbps(iperf(pair, 3)))
                results[name][1].append(gbps(iperf(pair, 3, "--reverse")))
    measures = [Measure("to the listener", "Gbit/s", 2, "more"), Measure("from it", "Gbit/s", 2, "more")]
    report.table("Throughput", ["path"], measures, [([name], values) for name, values in results.items()], "One TCP stream between two Pods, for 3 s.")
    ratios = (statistics.median(one) / statistics.median(other) for one, other in zip(results["TCP"], results["UDP"]))
    report.check("throughput over TCP / over UDP, the lower direction", min(ratios), 0.4, better="more")


def lossy_line(report: Report, rounds: int, folder: Path) -> None:
    say("Measuring on a lossy line")
    with Lab("lossy", 2) as lab, delayed(lab, 2, ONE_WAY_SECONDS, LOSS):
        shell(f"weft-{lab.tag}-net", f"tc qdisc add dev near root {LINE}; tc qdisc add dev far root {LINE}")
        ends = {"plain TCP": Ends(lab.namespace(2), lab.namespace(1), "10.99.0.1"), "Weft over TCP": start_pair(lab, "tcp")}
        results: dict[str, list[float]] = {name: [] for name in ends}
        for _ in range(rounds):
            for name, pair in ends.items():
                results[name].append(gbps(iperf(pair, 10)) * 1000)
        delay = upload(ends["Weft over TCP"], ends["Weft over TCP"], folder / "pings")[1]
    control = Path("/proc/sys/net/ipv4/tcp_congestion_control").read_text(encoding="ascii").strip()
    report.table("A lossy line", ["connection"], [Measure("upload", "Mbit/s", 1, "more")], [([name], [values]) for name, values in results.items()],
                 f"20 Mbit/s, a round trip of 40 ms, and 1 % loss in each direction. One stream with {control} sends for 10 s.")
    report.figure("delay of pings beside an upload on that line, 95th percentile", delay, "ms", 0)
    report.check("Weft over TCP / plain TCP", statistics.median(results["Weft over TCP"]) / statistics.median(results["plain TCP"]), 0.7, better="more")


def changes(report: Report) -> None:
    say("Changing between paths")
    with Lab("change", 4) as lab:
        lab("launch", 1, "--ipalloc-init", "founder", "--tcp-listen", 443)
        for host, arguments in ((2, ["--tcp-listen", "443"]), (3, []), (4, [])):
            lab("launch", host, "h1", *arguments)
        await_transport(lab, 4, "udp")
        pods = [(lab.namespace(host, "a"), lab.pod(host)) for host in (3, 4)]
        rows = {"UDP is blocked": longest_pauses(pods, lambda: block_udp(lab, 4))}
        time.sleep(BLOCKED_SECONDS)
        await_transport(lab, 4, "tcp")
        waited = []

        def unblock() -> None:
            shell(lab.namespace(4), "nft delete table inet wall")
            waited.append(time.monotonic())

        rows["UDP returns"] = longest_pauses(pods, unblock)
        await_transport(lab, 4, "udp")
        report.check("time until all paths are UDP again, at most", time.monotonic() - waited[0], 60, unit="s", digits=0)
        block_udp(lab, 4)
        time.sleep(BLOCKED_SECONDS / 4)
        await_transport(lab, 4, "tcp")
        via = next(row["via"] for row in lab.status(4, "connections") if row["nickname"] == "h3")
        relay = 1 if via == lab.status(1)["router"]["name"] else 2

        def unplug() -> None:
            shell(f"weft-{lab.tag}-net", f"ip link set h{relay} nomaster")

        rows["the listener in use goes silent"] = longest_pauses(pods, unplug)
    report.table("Changes", ["change"], [Measure("UDP", "s", 2), Measure("TCP", "s", 2)], [([name], list(pauses)) for name, pauses in rows.items()],
                 "The Pods of two nodes exchange a message every 50 ms, and two other nodes are listeners. The table has the longest time without a reply.")
    report.check("longest pause", max(max(pauses) for pauses in rows.values()), 5, unit="s")


def bench(given: argparse.Namespace, folder: Path) -> Report:
    build(folder)
    report = Report("tcp", "The path over TCP", "All hosts share the processors.", percent_busy())
    throughput(report, given.rounds)
    lossy_line(report, given.rounds, folder)
    changes(report)
    return report
