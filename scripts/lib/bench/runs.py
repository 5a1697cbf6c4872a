"""the processor time for each byte of an encrypted TCP stream, run by run, with perf

It shows what differs between fast and slow runs, and which throughput this machine would allow if Weft itself cost nothing.
"""

import json
import os
import re
import statistics

import systems
from lab import answers, build, gbps, inside, iperf, listens, percent_busy, run, say, start, wait_until
from profile import TASKS, added, install_perf, shares
from report import Measure, Report

SECONDS = 3
# The tasks that handle each byte. The encrypted path needs more of them than a plain route, however it is programmed.
PER_BYTE = ("cipher", "copies", "clearing buffers")
SHOWN = (*PER_BYTE, "waking and switching threads", "all else", "idle")


def flags(parser, number):
    parser.add_argument("--runs", type=number(5, 99), default=30, help="number of runs (default: 30)")


def measure(ends, folder):
    """Runs one stream. Returns its throughput as `speed`, and the seconds of each task for a gigabyte."""
    server = start(ends.b, "iperf3", "--server", "--one-off")
    wait_until(5, "iperf3 does not listen", listens, ends.b)
    samples = folder / "perf.data"
    perf = ("perf", "record", "--quiet", "--no-buildid", "--event", "cpu-clock", "--freq", 2000, "--all-cpus", "--output", samples, "--")
    with inside(ends.a):
        speed = gbps(json.loads(run(*perf, "iperf3", "--client", ends.address, "--time", SECONDS, "--json"))["end"])
    server.wait()
    tasks = ((next(task for task, pattern in TASKS if re.search(pattern, name)), share) for name, share in shares(samples, "symbol"))
    tasks = added((task if task in SHOWN else "all else", share) for task, share in tasks)
    return {"speed": speed, **{task: tasks.get(task, 0) / sum(tasks.values()) * convert(speed) for task in SHOWN}}


def convert(value):
    """Converts Gbit/s to the seconds that all processors together have for a gigabyte, or back."""
    return os.cpu_count() * 8 / value


def bench(given, folder):
    install_perf()
    build(folder)
    busy = percent_busy()
    encrypted, routed, raw = [], [], []
    with systems.Hosts("veth", folder) as plain, systems.Hosts("weft", folder) as hosts, systems.Hosts("weftroutes", folder) as trusted:
        veth, weft, routes = systems.veth(plain).ends, systems.weft(hosts).ends, systems.weft_trusted(trusted, "route").ends
        for ends in (weft, routes):
            wait_until(20, "the two Pods do not reach each other", answers, ends)
        for turn in range(1, given.runs + 1):
            encrypted.append(measure(weft, folder))
            routed.append(measure(routes, folder))
            raw.append(gbps(iperf(veth, 1)))
            say(f"  run {turn} of {given.runs}: {encrypted[-1]['speed']:.2f} Gbit/s")
    return page(encrypted, routed, statistics.median(raw), busy)


def page(encrypted, routed, raw, busy):
    """Creates the report. `raw` is the throughput of a raw veth pair."""
    report = Report(
        "runs", "Fast and slow runs of an encrypted TCP stream",
        f"One stream ran {len(encrypted)} times for {SECONDS} s between two Pods, with policies in force, while `perf` took samples of all "
        "processors. After each run, one ran over a plain route and one over a raw veth pair.", busy,
    )
    rows = []
    for path, runs in (("encrypted", encrypted), ("plain route", routed)):
        runs, fifth = sorted(runs, key=lambda each: each["speed"]), len(runs) // 5
        for name, group in (("the slowest fifth", runs[:fifth]), ("the others", runs[fifth:-fifth]), ("the fastest fifth", runs[-fifth:])):
            rows.append(([path, name], [[each[column] for each in group] for column in ("speed", *SHOWN)]))
    report.table(
        "Runs", ["path", "runs"], [Measure("throughput", "Gbit/s", 2, "more"), *(Measure(task, "s/GB", 2) for task in SHOWN)], rows,
        "Medians, with the minimum and maximum in parentheses. The cipher executes the same instructions for each byte. If it takes longer, the "
        "processor is slower.",
    )

    def seconds(runs, tasks):
        return statistics.median(sum(each[task] for task in tasks) for each in runs)

    rest = ("waking and switching threads", "all else")
    costs = {
        "as measured": seconds(encrypted, SHOWN),
        "if only Pods, bridge, policies, cipher and copies cost time": seconds(encrypted, PER_BYTE) + seconds(routed, rest),
        "if only cipher and copies cost time": seconds(encrypted, PER_BYTE),
    }
    report.table(
        "Limits of the encrypted path", [""],
        [Measure("processor time", "s/GB", 2), Measure("throughput", "Gbit/s", 2, "more"), Measure("of raw veth", digits=2)],
        [([name], [cost, convert(cost), convert(cost) / raw]) for name, cost in costs.items()],
        f"The raw veth pair reached {raw:.1f} Gbit/s. The second row adds what the encrypted path spends on each byte to what a plain route spends on all "
        "else. So it assumes that TAP, UDP, the workers and their wake-ups cost nothing, and that no processor is ever idle. In both limits, "
        "copies include the clearing of their buffers.",
    )
    return report
