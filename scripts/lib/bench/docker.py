"""the start of a container on Weft, compared with a bridge network of Docker, and what many starts leave behind

Docker and Weft run on a machine with Debian 13, as in the tests. The networks take turns, so that other load affects both equally.
"""

import argparse
import json
import os
import random
import subprocess
import time
from collections.abc import Callable
from pathlib import Path

from lab import (
    REPOSITORY,
    SCRIPTS,
    Failed,
    Lab,
    build,
    percent_busy,
    percentile,
    run,
    start,
    wait_until,
)
from report import Measure, Report

NETWORKS = {"weft": "-d weft --ipam-driver weft -o isolate=true", "docker-bridge": "-d bridge"}
# The number of containers that start at the same time when leftovers are counted.
AT_ONCE = 4

Shell = Callable[[str], str]


def flags(parser: argparse.ArgumentParser, number: Callable[[int, int], Callable[[str], int]]) -> None:
    parser.add_argument("--rounds", type=number(1, 9999), default=100, help="number of timed starts of each kind (default: 100)")
    parser.add_argument("--churn", type=number(1, 99999), default=1000, help="number of containers that come and go (default: 1000)")


def boot(lab: Lab) -> Shell:
    """Boots a machine with Docker and Weft, and returns a function that runs a script there."""
    debian, folder = REPOSITORY / "target/debian-machines/containers", Path(lab.socket(1)).parents[1]
    run(SCRIPTS / "lib/docs/debian", debian, "containers")
    start(lab.namespace(1), "unshare", "--mount", "--propagation", "slave", SCRIPTS / "lib/docs/machines", debian, folder,
          lab.namespace(1).removesuffix("-h1"), 1, os.environ["WEFT_BIN_DIR"])
    wait_until(90, "the machine does not boot", (folder / "h1.machine").exists)
    enter = ["nsenter", "--target", (folder / "h1.machine").read_text(encoding="ascii").strip(), "--all", "env", "--ignore-environment",
             "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin", "bash", "-euo", "pipefail", "-c"]

    def shell(script: str) -> str:
        return str(run(*enter, script, stdin=subprocess.DEVNULL))

    shell(f"load-images docker; {REPOSITORY}/scripts/install --from /built; weft secret new >/etc/weft/secret; systemctl start weft")
    for name, driver in NETWORKS.items():
        shell(f"docker network create {driver} {name}; docker network create {driver} --internal {name}-back")
    return shell


def timed(shell: Shell, script: str) -> float:
    begun = time.perf_counter()
    shell(script)
    return (time.perf_counter() - begun) * 1000


def starts(shell: Shell, rounds: int) -> dict[tuple[str, str], list[float]]:
    """Returns the durations in milliseconds, by kind of start and network. The first round is not counted."""
    times: dict[tuple[str, str], list[float]] = {}
    for turn in range(rounds + 1):
        for network in random.sample(list(NETWORKS), len(NETWORKS)):
            container = f"--stop-signal KILL --network {network} busybox sleep 1000"
            took = {"new container": timed(shell, f"docker run -d --name c{turn} {container}")}
            shell(f"docker stop c{turn}")
            took["stopped container"] = timed(shell, f"docker start c{turn}")
            took["new, with a published port"] = timed(shell, f"docker run -d --name p{turn} -p 8080:80 {container}")
            took["new, with two networks"] = timed(shell, f"docker run -d --name t{turn} --network {network}-back {container}")
            shell(f"docker rm -f c{turn} p{turn} t{turn}")
            for kind, duration in took.items():
                times.setdefault((kind, network), []).extend([duration] if turn else [])
    return times


def inventory(shell: Shell) -> dict[str, int]:
    """Counts what containers could leave behind."""
    return {
        "attachments": len(json.loads(shell("weft ps --json"))),
        "addresses in use": int(json.loads(shell("weft status --json"))["ipam"]["active"]),
        "names": len(json.loads(shell("weft dns list --json"))),
        "interfaces": len(json.loads(shell("ip -json link"))),
        "static entries of the bridge": shell("bridge fdb show br weft").count("static"),
        "elements in nftables": sum(len(part.get("elem", [])) for entry in json.loads(shell("nft -json list ruleset"))["nftables"]
                                    for part in entry.values() if "timeout" not in part),
        "open files of the daemon, except sockets": int(shell("find /proc/$(systemctl show -P MainPID weft)/fd -type l ! -lname 'socket:*' | wc -l")),
    }


def bench(given: argparse.Namespace, folder: Path) -> Report:
    build(folder)
    busy = percent_busy()
    with Lab("docker", 1) as lab:
        shell = boot(lab)
        version = shell("docker version --format {{.Server.Version}}").strip()
        times = starts(shell, given.rounds)
        before = inventory(shell)
        shell(f"seq {given.churn} | xargs -P {AT_ONCE} -I N docker run --rm --name churn-N --network weft -p 80 busybox true")
        after = inventory(shell)
        if json.loads(shell("weft status --json"))["warnings"]:
            raise Failed(shell("weft status"))
    report = Report("docker", "Start of a container with Docker", f"Docker {version}. The times are in milliseconds, for the whole command.", busy)
    report.table(
        f"{given.rounds} starts of each kind, in random order", ["start", "network"], [Measure("p50"), Measure("p90")],
        [(list(key), [percentile(times[key], part) for part in (0.5, 0.9)]) for key in sorted(times)],
    )
    report.table(
        f"{given.churn} containers with a name and a published port, {AT_ONCE} at a time", ["count of"], [Measure("before"), Measure("after")],
        [([name], [count, after[name]]) for name, count in before.items()],
    )
    for kind in sorted({kind for kind, _ in times}):
        weft, bridge = (percentile(times[kind, network], 0.5) for network in NETWORKS)
        report.check(f"{kind}: Weft / bridge", weft / bridge, 1.1)
    report.check("things left behind", sum(max(after[name] - count, 0) for name, count in before.items()), 0, digits=0)
    return report
