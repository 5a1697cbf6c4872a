"""what a change costs a daemon before and after the state has grown tenfold, in counts that depend on no machine"""

from pathlib import Path

from lab import build, percent_busy
from report import Measure, Report

from gossip import build_tests, figures

ABOUT = (
    "Two daemons run. One has the Pods, and has written as many policies. The counts are those of the other one, which tracks "
    "thirty flows for each Pod. The test `growth::` takes them, and fails if they grow with the size."
)


def flags(_parser: object, _number: object) -> None:
    """Adds no flags."""


def bench(_given: object, folder: Path) -> Report:
    build(folder)
    tests = build_tests(folder, "--workspace", "--test", "lab")
    report = Report("growth", "What a change costs", ABOUT, percent_busy())
    sizes = figures(tests, "growth::")
    rows = [([change, size], counts[change]) for change in sizes["40"] for size, counts in sizes.items()]
    measures = [
        Measure("gossip received", "B"),
        Measure("growth of the data directory", "B"),
        Measure("compilations of all Pods", ""),
        Measure("walks through all flows", ""),
    ]
    report.table("Counts", ["change", "Pods"], measures, rows)
    return report
