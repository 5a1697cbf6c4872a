"""the traffic, processor time and memory of meshes of different sizes, and how fast they notice changes

The nodes are simulated: the engines of the daemon, connected by an event queue instead of a network. Each packet takes 50 ms, and
one in a hundred is lost. Memory is measured on one real daemon that receives the records of as many nodes.
"""

import json
import math
import os
import shutil
from concurrent.futures import ThreadPoolExecutor

from lab import REPOSITORY, Failed, build, cargo, percent_busy, run, say
from report import Measure, Report

SIZES = (10, 30, 100, 300, 1000, 3000)


def flags(parser, number):
    def sizes(text):
        return sorted(number(10, 4000)(size) for size in text.split(","))

    parser.add_argument("--nodes", type=sizes, metavar="N,..", default=SIZES,
                        help=f"sizes of the meshes (default: {','.join(map(str, SIZES))}). 1,000 nodes take 15 minutes and 2 GB of memory, "
                        "3,000 take up to three hours and 20 GB")


def build_tests(folder, *selection):
    """Builds tests, and returns a copy of their program."""
    messages = map(json.loads, cargo("test", "--no-run", "--message-format=json", *selection).splitlines())
    return shutil.copy2(next(it["executable"] for it in messages if it.get("executable") and it["profile"]["test"]), folder)


def build_simulator(folder):
    say("Building the simulator")
    return build_tests(folder, "--profile=simulation", "--config=profile.simulation.overflow-checks=false", "-p", "weft-engine", "--lib")


def figures(program, test, **settings):
    """Runs a test, and returns the figures that it prints."""
    environment = {**os.environ, **{f"WEFT_MESH_{name.upper()}": str(value) for name, value in settings.items()}}
    if test.startswith("figures_of_"):
        # Huge pages make it a tenth faster.
        environment["GLIBC_TUNABLES"] = "glibc.malloc.hugetlb=1"
    lines = run(program, test, "--quiet", "--nocapture", env=environment, cwd=REPOSITORY / "router").splitlines()
    return json.loads(next(line for line in lines if line.startswith("{")))


def false_alarms_of_a_day(simulator, links):
    """Simulates each link for a day, on all processors."""
    parts = os.cpu_count()
    with ThreadPoolExecutor(parts) as pool:
        days = pool.map(lambda seed: figures(simulator, "figures_of_a_lossy_day", links=math.ceil(links / parts), seed=seed), range(1, parts + 1))
        return sum(day["false_alarms"] for day in days)


def measure(nodes, simulator, lab_tests):
    say(f"Measuring {nodes} nodes")
    daemon = figures(lab_tests, "many_records::", nodes=nodes)
    mesh = figures(simulator, "figures_of_a_mesh", nodes=nodes, cold_seconds=30)
    idle = {key: value / mesh["idle"]["seconds"] for key, value in mesh["idle"].items()}
    say(f"  one mesh after {mesh['start']['seconds']:.1f} s, idle with cold caches {100 * mesh['cold_load']:.4f} % of a core")
    return {**mesh, "idle": idle, "daemon": daemon, "day": false_alarms_of_a_day(simulator, mesh["links"])}


def add_tables(report, results):
    def table(title, about, columns, plotted=0):
        rows = [([f"{one['nodes']:,}"], [value(one) for _, value in columns]) for one in results]
        measures = [measure for measure, _ in columns]
        report.table(title, ["nodes"], measures, rows, about, [measure.name for measure in measures[:plotted]])

    def extra(one, cost, key):
        return max(0, cost[key] - one["idle"][key] * (cost["seconds"] + cost["tail"]))

    table("An idle node", "Gossip is counted without the headers of QUIC. The processor time includes that of the simulator. "
          "Simulated nodes share the caches of one processor, and only small meshes fit into them. So the time is also measured with caches that are "
          "emptied every 50 simulated milliseconds, which treats all sizes alike.", [
        (Measure("gossip and probes per second", "B"), traffic),
        (Measure("processor time, cold caches", "% of a core", 3), lambda one: 100 * one["cold_load"]),
        (Measure("processor time, shared caches", "% of a core", 3), lambda one: 100 * one["idle"]["processor_seconds"]),
        (Measure("of the traffic, gossip", "B"), lambda one: one["idle"]["gossip_bytes"]),
        (Measure("links", digits=1), lambda one: 2 * one["links"] / one["nodes"]),
    ], 2)
    table("Speed", "At the start, all nodes dial the same one. A start or a join is complete when all nodes reach each other, have addresses, and agree on "
          "the ring. Nine nodes write a policy, one after another.", [
        (Measure("all start at once", "s", 1), lambda one: one["start"]["seconds"]),
        (Measure("one joins", "s", 1), lambda one: one["join"]["seconds"]),
        (Measure("one dies: all know it", "s", 1), lambda one: one["death"]["seconds"]),
        (Measure("a policy: 99.9 % know it", "s", 2), lambda one: [it["seconds"] for it in one["changes"]]),
        (Measure("a removal: complete on all", "s", 1), lambda one: one["removal"]["seconds"]),
    ], 4)
    table("Cost of changes", "The gossip of an average node beyond that of an idle one, until the mesh is quiet again. The processor time is without "
          "signatures: a removal needs two checks for each node.", [
        (Measure("a policy of 300 bytes", "B"), lambda one: [extra(one, it, "gossip_bytes") for it in one["changes"]]),
        *((Measure(phase, "B"), lambda one, phase=phase: extra(one, one[phase], "gossip_bytes")) for phase in ("start", "join", "death", "removal")),
        (Measure("processor time for a removal", "ms"), lambda one: 1000 * extra(one, one["removal"], "processor_seconds")),
        (Measure("received by the new node", "B"), lambda one: one["newcomer_bytes"]),
    ], 1)
    table("False alarms at 5 % loss", "The links that were taken for dead. A node counts as dead only if all its links do. The whole mesh runs for two minutes. "
          "For the day, only the failure detectors at both ends of each link run.", [
        (Measure("false alarms in a day", "links"), lambda one: one["day"]),
        (Measure("in the whole mesh", "links"), lambda one: one["false_alarms"]),
        (Measure("of", "links"), lambda one: one["links"]),
    ], 1)
    table("One real daemon", "It has 100 policies, and receives the records of nodes with 30 Pods each over one connection. Then it assigns addresses to 30 "
          "Pods. Each answer waits for the disk and for the Pod's rules. One Pod in three needs new rules, and so a run of `nft`.", [
        (Measure("resident memory of a real daemon", "MiB"), lambda one: one["daemon"]["memory"] / 2**20),
        (Measure("a Pod is attached", "ms", 1), lambda one: one["daemon"]["attach"]),
        (Measure("idle", "% of a core", 2), lambda one: one["daemon"]["idle"]),
        (Measure("processor time to join", "s", 1), lambda one: one["daemon"]["join"]),
    ], 2)


def traffic(one):
    return one["idle"]["gossip_bytes"] + one["idle"]["probe_bytes"]


def add_figures(report, results):
    for one in results[-1:]:
        report.figure(f"redundant copies of a change that a node among {one['nodes']:,} receives", max(it["repeated"] for it in one["changes"]))
    for one in results:
        if one["nodes"] == 1000:
            report.check("false alarms among 1,000 in a day", one["day"] + one["false_alarms"], 0, digits=0)


def bench(given, folder):
    build(folder)
    programs = build_simulator(folder), build_tests(folder, "--workspace", "--test", "lab")
    report = Report(
        "gossip", "Cost and speed of gossip", "Except in the last table, the nodes are simulated: the engines of the daemon, without QUIC and the kernel, on one "
        "thread. Each packet takes 50 ms, and one in a hundred is lost. Bandwidth is unlimited. A node needs 60 µs for each new record.", percent_busy(),
    )
    results = []
    # The largest mesh is first, so that a lack of memory shows early. The figures of the other sizes are kept then.
    for nodes in reversed(given.nodes):
        try:
            results.insert(0, measure(nodes, *programs))
        except Failed as failure:
            say(failure)
            report.check(f"failed runs of {nodes:,} nodes", 1, 0, digits=0)
            report.note(f"The run of {nodes:,} nodes failed: {failure}")
    add_tables(report, results)
    add_figures(report, results)
    return report
