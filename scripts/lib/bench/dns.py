"""the answers to 10,000 DNS queries a second, and their effect on the pings of other Pods"""

import re
import threading

from lab import Lab, build, inside, percent_busy, percentile, run, wait_until
from report import Measure, Report

# One Pod alone may not send more than 10,000.
CLIENTS, QUERIES, ROUNDS, SECONDS = 2, 10_000, 5, 5
NAMES = ("b.default.pod", "h2.node")


def flags(_, __):
    """There are no options."""


def pings(lab, address):
    """Returns the round-trip times of pings between Pods on two hosts, in milliseconds."""
    with inside(lab.namespace(1, "b")):
        text = run("ping", "-n", "-i", "0.01", "-c", SECONDS * 100, address)
    return [float(time) for time in re.findall(r"time=([\d.]+) ms", text)]


def ask(lab, client, server, names, results):
    """Sends a part of the queries from a Pod."""
    rate = QUERIES // CLIENTS
    command = ["dnsperf", "-s", server, "-d", names, "-Q", rate, "-l", SECONDS, "-c", 4, "-T", 1, "-t", 2]
    # This thread has a namespace of its own.
    with inside(lab.namespace(1, client)):
        text = run(*command)
    results.append([float(re.search(pattern, text).group(1)) for pattern in (
        r"Queries completed:\s+(\d+)", r"Queries lost:\s+(\d+)", r"Average Latency \(s\):\s+([\d.]+)")])


def busy_ticks(lab):
    """Returns the processor time that the first daemon has used, in ticks."""
    with open(f"/proc/{lab.pid(1)}/stat", encoding="ascii") as stat:
        return sum(int(field) for field in stat.read().rsplit(")", 1)[1].split()[11:13])


def bench(_, folder):
    build(folder)
    busy = percent_busy()
    names = folder / "names"
    names.write_text("".join(f"{name}.weft.internal A\n" for name in NAMES), encoding="ascii")
    quiet, loaded, answers, ticks = [], [], [], 0
    with Lab("dns", 2) as lab:
        lab.start()
        clients = [f"client{number}" for number in range(CLIENTS)]
        for client in clients:
            lab.pod(1, client)
        lab.pod(1, "b")
        other = lab.pod(2, "b")
        server = lab("weft", 1, "expose").split("/")[0]
        wait_until(10, "the DNS server does not answer", ask, lab, clients[0], server, names, [])
        for _ in range(ROUNDS):
            quiet += pings(lab, other)
            before = busy_ticks(lab)
            threads = [threading.Thread(target=ask, args=(lab, client, server, names, answers)) for client in clients]
            for thread in threads:
                thread.start()
            loaded += pings(lab, other)
            for thread in threads:
                thread.join()
            ticks += busy_ticks(lab) - before
    if len(answers) != ROUNDS * CLIENTS:
        raise RuntimeError("a client of the DNS server has failed")
    completed, lost = (sum(column) for column in list(zip(*answers))[:2])
    report = Report(
        "dns", "DNS queries and pings",
        f"{CLIENTS} Pods together send {QUERIES} queries a second to the DNS server of their node, in {ROUNDS} rounds of {SECONDS} s. "
        "Another Pod of this node sends pings to a Pod on a second node, before and during each round.", busy,
    )
    report.table(
        "", ["pings"], [Measure("median", "ms", 3), Measure("99th percentile", "ms", 3)],
        [([name], [percentile(times, 0.5), percentile(times, 0.99)]) for name, times in (("without queries", quiet), ("with queries", loaded))],
    )
    added = percentile(loaded, 0.5) - percentile(quiet, 0.5)
    report.check("time that the queries add to the median ping", added, 1.0, unit="ms")
    latency = sum(count * mean for count, _, mean in answers) / max(completed, 1)
    report.table(
        "", ["queries"], [Measure("answered per second", better="more"), Measure("lost", "%", 3), Measure("average latency", "ms", 3), Measure("processor time of the daemon", "%", 0)],
        [(["all"], [completed / ROUNDS / SECONDS, lost / (completed + lost) * 100, latency * 1000, ticks / ROUNDS / SECONDS])],
    )
    return report
