"""the interruptions during a rolling update of the DaemonSet, on the Kubernetes lab"""

import json
import statistics

from lab import build, kube, kube_lab, kubernetes_version, percent_busy
from report import Measure, Report

TRAFFIC = {"ping": "ping, every 20 ms", "stream": "one TCP connection, 4 bytes every 20 ms", "connect": "new TCP connections, every 50 ms"}
PATHS = {True: "within a node", False: "between nodes"}


def flags(parser, number):
    parser.add_argument("--rounds", type=number(1, 99), default=5, help="number of updates (default: 5)")
    parser.add_argument("--stall", type=float, default=1, help="fails if the median update interrupts for longer, in seconds (default: 1)")


def bench(given, folder):
    build(folder)
    busy = percent_busy()
    with kube_lab("up"):
        kube("rollout", given.rounds, folder / "rounds.json")
    return page(json.loads((folder / "rounds.json").read_text(encoding="utf-8")), given.stall, busy)


def page(rounds, stall, busy):
    """Creates the report from the probes of all rounds."""
    probes = [probe for one in rounds for probe in one["probes"]]

    def total(kind, same, value):
        return sum(value(probe) for probe in probes if (probe["kind"], probe["same_node"]) == (kind, same))

    def lost(probe):
        return probe["sent"] - probe["answered"]

    def pause(same, kinds=tuple(TRAFFIC)):
        return max(probe["longest_pause_s"] for probe in probes if probe["kind"] in kinds and probe["same_node"] == same)

    report = Report(
        "upgrade", "Interruptions during a rolling update of the DaemonSet",
        f"Both nodes were updated {len(rounds)} times, which took {min(one['seconds'] for one in rounds):.0f} to "
        f"{max(one['seconds'] for one in rounds):.0f} s each. During this time, a Pod on each node sent to a Pod on each node. A NetworkPolicy allows "
        "only this traffic.", busy, Kubernetes=kubernetes_version(),
    )
    report.table(
        "", ["traffic", "path"], [Measure("sent"), Measure("lost"), Measure("longest interruption", "s", 2)],
        [([words, path], [total(kind, same, lambda probe: probe["sent"]), total(kind, same, lost), pause(same, [kind])])
         for same, path in PATHS.items() for kind, words in TRAFFIC.items()],
    )
    denied = {same: [total("denied", same, lambda probe: probe[key]) for key in ("sent", "answered")] for same in PATHS}
    report.table(
        "", ["denied connections, every 10 ms"], [Measure("attempts"), Measure("succeeded")],
        [([path], denied[same]) for same, path in PATHS.items()],
    )
    broken = sum(probe["kind"] == "stream" and probe["error"] is not None for probe in probes)
    report.check("lost within a node", sum(total(kind, True, lost) for kind in TRAFFIC), 0, digits=0)
    pauses = [max(probe["longest_pause_s"] for probe in one["probes"] if probe["kind"] in TRAFFIC) for one in rounds]
    report.check("longest interruption of an update, median", statistics.median(pauses), stall, unit="s")
    report.check("longest interruption between nodes", pause(False), 2 * stall, unit="s")
    report.check("broken connections", broken, 0, digits=0)
    report.check("successful connections that a policy denies", sum(row[1] for row in denied.values()), 0, digits=0)
    return report
