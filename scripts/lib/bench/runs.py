"""the processor time for each byte of an encrypted TCP stream, run by run, measured with perf

It shows what differs between fast and slow runs, and how much time a given throughput would leave for each byte.
"""

import json
import os
import re
import shutil
import statistics

import systems
from lab import answers, build, gbps, inside, iperf, listens, percent_busy, run, say, start, wait_until
from profile import TASKS, added, shares
from report import Measure, Report

SECONDS = 3
# The target for one TCP stream, as a part of a raw veth pair's throughput.
TARGET = 0.33
# The tasks whose work for a byte is the same in every run, and those that get a column as well.
FIXED = ("cipher", "copies")
SHOWN = (*FIXED, "waking and switching threads", "all else", "idle")


def flags(parser, number):
    parser.add_argument("--runs", type=number(5, 99), default=20, help="number of runs (default: 20)")


def measure(ends, folder):
    """Runs one stream. Returns its throughput, and the seconds of each task for a gigabyte."""
    server = start(ends.b, "iperf3", "--server", "--one-off")
    wait_until(5, "iperf3 does not listen", listens, ends.b)
    samples = folder / "perf.data"
    with inside(ends.a):
        perf = ("perf", "record", "--quiet", "--no-buildid", "--event", "cpu-clock", "--freq", 2000, "--all-cpus", "--output", samples, "--")
        speed = gbps(json.loads(run(*perf, "iperf3", "--client", ends.address, "--time", SECONDS, "--json"))["end"])
    server.wait()
    tasks = ((next(task for task, pattern in TASKS if re.search(pattern, name)), share) for name, share in shares(samples, "symbol"))
    tasks = added((task if task in SHOWN else "all else", share) for task, share in tasks)
    return speed, {task: tasks.get(task, 0) / sum(tasks.values()) * seconds_per_gigabyte(speed) for task in SHOWN}


def seconds_per_gigabyte(speed):
    """Returns the time of all processors for a gigabyte at this throughput."""
    return os.cpu_count() * 8 / speed


def bench(given, folder):
    if shutil.which("perf") is None:
        run("apt-get", "install", "-yq", "--no-install-recommends", "linux-perf")
    build(folder)
    busy = percent_busy()
    runs = []
    with systems.Hosts("veth", folder) as plain, systems.Hosts("weft", folder) as hosts:
        raw, ends = systems.veth(plain).ends, systems.weft(hosts).ends
        wait_until(20, "the two Pods do not reach each other", answers, ends)
        for turn in range(1, given.runs + 1):
            runs.append((*measure(ends, folder), gbps(iperf(raw, 1))))
            say(f"  run {turn} of {given.runs}: {runs[-1][0]:.2f} Gbit/s")
    runs.sort(key=lambda each: each[0])
    report = Report(
        "runs", "Fast and slow runs of an encrypted TCP stream",
        f"One stream ran {given.runs} times for {SECONDS} s between two Pods, with policies in force, while `perf` took samples of all processors. "
        "After each run, one ran over a raw veth pair.", busy,
    )
    measures = [Measure("Weft", "Gbit/s", 2, "more"), *(Measure(task, "s/GB", 2) for task in SHOWN), Measure("raw veth", "Gbit/s", 1, "more")]
    fifth = len(runs) // 5
    groups = {"the slowest fifth": runs[:fifth], "the others": runs[fifth:-fifth], "the fastest fifth": runs[-fifth:]}
    columns = lambda group: [list(column) for column in zip(*([speed, *tasks.values(), veth] for speed, tasks, veth in group))]
    report.table(
        "Results", ["runs"], measures, [([name], columns(group)) for name, group in groups.items()],
        "Medians, with the minimum and maximum in parentheses. The cipher executes the same instructions for each byte. If it takes longer, the "
        "processor is slower.",
    )
    median = lambda figure: statistics.median(figure(*each) for each in runs)
    raw = median(lambda _speed, _tasks, veth: veth)
    fixed = median(lambda _speed, tasks, _veth: sum(tasks[task] for task in FIXED))
    report.note(
        f"{TARGET} of the raw veth pair is {TARGET * raw:.1f} Gbit/s. At this throughput, all processors together have {seconds_per_gigabyte(TARGET * raw):.2f} s "
        f"for a gigabyte. The cipher and the copies take {fixed:.2f} s of {median(lambda speed, *_: seconds_per_gigabyte(speed)):.2f} s."
    )
    return report
