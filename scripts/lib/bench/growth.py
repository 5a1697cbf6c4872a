"""how the costs of an attach, of a policy and of `weft policy matrix` grow from 100 to 1,000 Pods or policies"""

import argparse
import concurrent.futures
import contextlib
import json
import os
import statistics
import time
from collections.abc import Callable, Iterator
from pathlib import Path

from lab import Lab, build, inside, percent_busy, run, say
from policies import typical
from report import Measure, Report

# The Pods and policies of each node.
SIZES = [(100, 100), (1000, 100), (100, 1000)]
APPS = 10


def flags(parser: argparse.ArgumentParser, number: Callable[[int, int], Callable[[str], int]]) -> None:
    parser.add_argument("--rounds", type=number(1, 20), default=20, help="number of measurements of each kind (default: 20)")


def weft(*arguments: object, text: str | None = None) -> None:
    run(f"{os.environ['WEFT_BIN_DIR']}/weft", *arguments, input=text)


def policy(number: int, port: int = 9000) -> object:
    return typical(number, "default", f"a{number}", f"a{(number + 1) % APPS}", port)


class Node:
    """A daemon without peers, whose Pods have real interfaces."""

    def __init__(self, lab: Lab, host: int) -> None:
        self.namespace, self.socket, self.pid = lab.namespace(host), lab.socket(host), lab.pid(host)
        self.pods = 0

    def new_namespaces(self, count: int) -> list[str]:
        names = [f"{self.namespace}-p{self.pods + number}" for number in range(count)]
        self.pods += count
        run("ip", "-batch", "-", input="".join(f"netns add {name}\n" for name in names))
        return names

    def attach(self, name: str) -> None:
        app = int(name.rpartition("-p")[2]) % APPS
        with inside(self.namespace):
            weft("--socket", self.socket, "attach", "--netns", f"/run/netns/{name}", "--pod", name, "--label", f"app=a{app}", "--port", "web=8080")

    def apply(self, items: list[object]) -> None:
        weft("--socket", self.socket, "policy", "apply", "-f", "-", text=json.dumps({"apiVersion": "v1", "kind": "List", "items": items}))

    def milliseconds(self) -> float:
        """Returns the processor time of the daemon's threads."""
        return sum(int(path.read_text(encoding="ascii").split()[0]) for path in Path(f"/proc/{self.pid}/task").glob("*/schedstat")) / 1e6

    @contextlib.contextmanager
    def measured(self, costs: list[float]) -> Iterator[None]:
        """Appends the daemon's processor time for the block, with the work that follows the reply."""
        before = self.milliseconds()
        yield
        time.sleep(0.4)
        costs.append(self.milliseconds() - before)


def changes(rounds: int) -> list[list[list[float]]]:
    """Returns for each size the costs of attaches, and those of changing a policy."""
    costs: list[list[list[float]]] = [[[], []] for _ in SIZES]
    with Lab("growth", len(SIZES)) as lab, concurrent.futures.ThreadPoolExecutor(8) as pool:
        nodes = []
        for host, (pods, policies) in enumerate(SIZES, 1):
            say(f"Creating {pods} Pods and {policies} policies")
            lab("launch", host, "--ipalloc-init", "founder")
            lab("ready", host)
            lab("weft", host, "expose")
            nodes.append(node := Node(lab, host))
            list(pool.map(node.attach, node.new_namespaces(pods)))
            node.apply([policy(number) for number in range(policies)])
        time.sleep(15)
        say("Measuring")
        for turn in range(rounds):
            for node, (attaches, applies) in zip(nodes, costs):
                [name] = node.new_namespaces(1)
                with node.measured(attaches):
                    node.attach(name)
                with node.measured(applies):
                    node.apply([policy(0, 9001 + turn)])
    return costs


def matrix(folder: Path, pods: int) -> float:
    """Returns the microseconds for each cell. Each Pod has a policy of its own."""
    items = [{"apiVersion": "v1", "kind": "Pod", "metadata": {"name": f"p{n}", "labels": {"app": f"a{n}"}}, "status": {"podIP": f"10.32.{n // 256}.{n % 256}"}} for n in range(pods)]
    file = folder / "cluster.json"
    file.write_text(json.dumps({"apiVersion": "v1", "kind": "List", "items": [*items, *map(policy, range(pods))]}), encoding="utf-8")
    begun = time.monotonic()
    weft("policy", "matrix", "--port", 9000, "-f", file)
    return (time.monotonic() - begun) * 1e6 / pods**2


def bench(given: argparse.Namespace, folder: Path) -> Report:
    build(folder)
    report = Report("growth", "Growth of costs with Pods and policies", "All nodes share the processors.", percent_busy())
    costs = changes(given.rounds)
    report.table("The daemon's processor time", ["Pods", "policies"], [Measure("`weft attach`", "ms", 1), Measure("a port in one policy", "ms", 1)],
                 [([f"{pods:,}", f"{policies:,}"], values) for (pods, policies), values in zip(SIZES, costs)],
                 f"The nodes take turns, for {given.rounds} rounds. Each Pod has a veth, and {APPS} of the policies select a tenth of the Pods each. "
                 "The time includes 0.4 s after the command, but not the program `nft`.")
    cells = {pods: [matrix(folder, pods) for _ in range(3)] for pods in (100, 1000)}
    report.table("`weft policy matrix`", ["Pods, each with a policy"], [Measure("time for each cell", "µs", 2)], [([f"{pods:,}"], [values]) for pods, values in cells.items()])
    (attach, apply), *larger = ([statistics.median(values) for values in size] for size in costs)
    for what, (more_attach, more_apply) in zip(("Pods", "policies"), larger):
        report.check(f"attach with 1,000 {what}, divided by that with 100", more_attach / attach, 2)
        report.check(f"change of a policy with 1,000 {what}, divided by that with 100", more_apply / apply, 2)
    report.check("cell among 1,000 Pods, divided by that among 100", statistics.median(cells[1000]) / statistics.median(cells[100]), 2)
    return report
