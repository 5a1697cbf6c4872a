"""why a system is slower than another one: the processor time that each gets and needs, measured with perf

A rate is the processor time that the programs get, divided by the time that they need for each unit of work. The report has both.
"""

import argparse
import collections
import contextlib
import re
import subprocess
from collections.abc import Callable
from pathlib import Path
from profile import TASKS, install_perf
from typing import NamedTuple

import services
import systems
from dataplane import PING_INTERVAL, Bench, start_systems
from lab import Failed, build, percent_busy, run, say
from report import Measure, Report

SECONDS = 2
# Samples per second. Each one costs some microseconds in a virtual machine.
FREQUENCY = 2000
DAEMONS = r"weft|nebula"
CLIENTS = r"iperf3|wrk|nginx|ping|ksoftirqd"
# The columns, and the tasks of `scripts/bench profile` in each.
COLUMNS = {
    "cipher": ("cipher",),
    "copies": ("copies", "clearing buffers"),
    "bridge, netfilter": ("bridge, netfilter and policies",),
    "waking": ("waking and switching threads",),
}


class Load(NamedTuple):
    """A measurement of `scripts/bench dataplane`, its unit of work, and how many of these per second a result of 1 stands for."""

    title: str
    unit: str
    scale: float
    systems: tuple[str, ...]


OWN = ("weft", "weftone", "baseline")
KERNEL = ("flannel", "weftroutes", "weftvxlan")
LOADS = {
    "tcp": Load("One TCP stream", "MB", 125, (*OWN, "nebulapods", *KERNEL)),
    "udp64": Load("64-byte datagrams", "datagram", 1000, (*OWN, "nebulapods", *KERNEL)),
    "ping": Load("Ping", "ping", 0, KERNEL),
    "requests": Load("Requests on one connection", "request", 1000, OWN),
    "connections": Load("Short connections", "connection", 1000, OWN),
}


def flags(parser: argparse.ArgumentParser, number: Callable[[int, int], Callable[[str], int]]) -> None:
    parser.add_argument("--rounds", type=number(1, 99), default=3, help="number of rounds (default: 3)")
    parser.add_argument("--baseline", type=Path, metavar="DIR", help="also measures another build of Weft, whose programs are in DIR")


def sample(bench: Bench, key: str, is_busy: bool, running: systems.Running) -> collections.Counter[str]:
    """Runs a load. Returns the number of its units, and the microseconds of processor time: in all, in daemons, and in each column."""
    samples = bench.folder / "perf.data"
    # Ping spins between its packets. On a kernel path, the whole round trip happens in the call that sends one.
    record, select = (["-g"], ["--parent", "sys_sendto", "--exclude-other", "--call-graph", "none"]) if key == "ping" else ([], [])
    command = ["perf", "record", "--quiet", "--no-buildid", "--event", "cpu-clock", "--freq", str(FREQUENCY), "--all-cpus", "--output", str(samples), *record]
    # perf starts its command when it is recording, and ends with it.
    with subprocess.Popen([*command, "--", "sh", "-c", "echo; exec cat"], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as perf:
        if perf.stdout is None or not perf.stdout.readline():
            raise Failed("perf does not record")
        with services.busy_machine() if is_busy else contextlib.nullcontext():
            result = getattr(bench, key)(running)[key]
    found = collections.Counter({"units": bench.pings if key == "ping" else round(result * LOADS[key].scale * SECONDS)})
    report = run("perf", "report", "--input", samples, "--no-children", "--show-nr-samples", "--sort", "comm,symbol", "--field-separator", "|", *select)
    for line in report.splitlines():
        if line.startswith("#") or line.count("|") < 3:
            continue
        count, program, function = (field.strip() for field in line.split("|")[1:4])
        if re.match(f"{DAEMONS}|{CLIENTS}", program):
            task = next(task for task, pattern in TASKS if re.search(pattern, function.partition(" ")[2]))
            column = next((column for column, tasks in COLUMNS.items() if task in tasks), "rest")
            found.update(dict.fromkeys(["all", column, "daemons" if re.match(DAEMONS, program) else "clients"], int(count) * 1_000_000 // FREQUENCY))
    return found


def bench(given: argparse.Namespace, folder: Path) -> Report:
    install_perf()
    systems.install()
    build(folder)
    busy = percent_busy()
    measured = Bench(True, folder)
    measured.tcp_seconds, measured.seconds, measured.pings = SECONDS, SECONDS, round(2 * SECONDS / PING_INTERVAL)
    cases = [(key, is_busy) for is_busy in (False, True) for key in LOADS if not (is_busy and key == "ping")]
    sums: dict[tuple[str, bool], dict[str, collections.Counter[str]]] = {case: collections.defaultdict(collections.Counter) for case in cases}
    with contextlib.ExitStack() as stack:
        running, _ = start_systems(stack, [*OWN, "nebulapods", *KERNEL], given.baseline, folder)
        for turn in range(1, given.rounds + 1):
            say(f"  round {turn} of {given.rounds}")
            for key, is_busy in cases:
                for name in filter(running.__contains__, OWN if is_busy else LOADS[key].systems):
                    sums[key, is_busy][name].update(sample(measured, key, is_busy, running[name]))
    report = Report(
        "gaps", "What the differences consist of",
        f"The systems and loads are those of [`dataplane`](dataplane.md). `perf` sampled all processors (cpu-clock) in {given.rounds} interleaved rounds of "
        f"{SECONDS} s, and slows them down. A rate is the number of processors that the daemons, clients and servers get, divided by their time for a unit. "
        "That time is divided as in the [profile](profile.md). For ping, only the time in the kernel's path counts.", busy,
    )
    for (key, is_busy), found in sums.items():
        load, seconds, columns = LOADS[key], SECONDS * given.rounds, ["all", "daemons", *COLUMNS, "rest"]
        rates = [Measure("rate", f"{load.unit}/s"), Measure("processors", digits=2)] if load.scale else []
        times = [Measure({"all": f"time for a {load.unit}", "daemons": "in daemons"}.get(column, column), "µs", 1) for column in columns]
        rows = [
            ([systems.SYSTEMS[name][1]], [one["units"] / seconds, one["all"] / 1e6 / seconds][:len(rates)] + [one[column] / one["units"] for column in columns])
            for name, one in found.items()
        ]
        report.table(f"{load.title}, on a busy machine" if is_busy else load.title, ["system"], rates + times, rows)
    return report
