"""how the cost of an idle node grows with the size of its mesh

The nodes are simulated, as for `scripts/bench gossip`. One large mesh takes turns with as many nodes in meshes of 300.
"""

import argparse
import math
import statistics

from gossip import build_simulator, figures, traffic
from lab import percent_busy, say
from report import Measure, Report

SMALL = 300
ROUNDS = 15


def flags(parser, number):
    def size(text):
        nodes = number(2 * SMALL, 10 * SMALL)(text)
        if nodes % SMALL:
            raise argparse.ArgumentTypeError(f"must be a multiple of {SMALL}, not {text}")
        return nodes

    parser.add_argument("--nodes", type=size, default=1500, help=f"size of the large mesh, a multiple of {SMALL}. The default, 1500, "
                        "takes half an hour and 6 GB of memory")


def bench(given, folder):
    simulator = build_simulator(folder)
    report = Report(
        "idle", "Growth of an idle node's cost",
        f"One simulated mesh of {given.nodes:,} nodes takes turns with {given.nodes // SMALL} meshes of {SMALL}, in {ROUNDS} rounds. So both sizes have the "
        "same share of the processor's caches, and of the machine's noise. The nodes are the engines of the daemon, without QUIC and the kernel.", percent_busy(),
    )
    say(f"Starting {2 * given.nodes:,} simulated nodes")
    found = figures(simulator, "figures_of_idle_meshes", nodes=given.nodes, small=SMALL, rounds=ROUNDS, cold_seconds=5)
    large, small = found["sizes"]

    def row(place):
        size = found["sizes"][place]
        loads = [[100 * turn[place][caches] for turn in found["rounds"]] for caches in ("shared", "cold")]
        return [f"{size['nodes']:,}"], [size["links"] / size["nodes"], traffic(size) / size["idle"]["tail"], *loads]

    report.table("An idle node", ["nodes"], [
        Measure("links", digits=1), Measure("gossip and probes per second", "B"),
        Measure("processor time, shared caches", "% of a core", 4), Measure("processor time, cold caches", "% of a core", 4),
    ], [row(1), row(0)], "Medians, with the minimum and maximum of all rounds in parentheses. The processor time includes that of the simulator. "
        "Cold caches are emptied every 50 simulated milliseconds.")
    ratios = {"traffic": traffic(large) / traffic(small)}
    for caches in ("shared", "cold"):
        ratios[f"processor time with {caches} caches"] = statistics.median(one[caches] / other[caches] for one, other in found["rounds"])
    for name, ratio in ratios.items():
        report.figure(f"{name} among {given.nodes:,}, divided by that among {SMALL}", ratio)
    report.note(f"A cost that grows with the logarithm of the number of nodes has the ratio {math.log(given.nodes, SMALL):.2f}.")
    return report
