"""the duration of CNI ADD and DEL, compared with Debian's plugins bridge and host-local

The plugins take turns with the same namespaces, so that other load on the machine affects all of them equally. The
times include the start of the plugin's process, as for a container runtime, but not the creation of the namespaces.
"""

import json
import os
import random
import subprocess
import time

from lab import Failed, Lab, build, inside, percent_busy, percentile, run
from report import Measure, Report

CONTAINER_NETWORKS = "/usr/lib/cni"
SCHEDULING = {os.SCHED_OTHER: "SCHED_OTHER", os.SCHED_FIFO: "SCHED_FIFO", os.SCHED_RR: "SCHED_RR"}


def flags(parser, number):
    parser.add_argument("--rounds", type=number(1, 9999), default=300, help="number of calls, one after the other (default: 300)")
    parser.add_argument("--parallel", type=number(1, 9999), default=100, help="number of calls at the same time (default: 100)")


def plugins(socket, folder):
    """Returns the program and the configuration of each plugin."""
    weft = os.environ["WEFT_BIN_DIR"] + "/weft-net"
    ipam = {"type": "host-local", "dataDir": f"{folder}/host-local", "ranges": [[{"subnet": "10.88.0.0/16"}]], "routes": [{"dst": "0.0.0.0/0"}]}
    return {
        # The first one is configured like `weft setup-cni` does. The second one is exempt from masquerading.
        "weft": (weft, {"type": "weft-net", "name": "weft", "socket": socket, "ipMasq": True}),
        "weft, not ipMasq": (weft, {"type": "weft-net", "name": "plain", "socket": socket}),
        "bridge+host-local": (CONTAINER_NETWORKS + "/bridge", {"type": "bridge", "name": "debian", "bridge": "cni0", "isGateway": True, "ipam": ipam}),
    }


def call(plugin, verb, namespace, container):
    """Starts a plugin."""
    program, config = plugin
    environment = dict(os.environ, CNI_COMMAND=verb, CNI_CONTAINERID=container, CNI_NETNS=f"/run/netns/{namespace}", CNI_IFNAME="eth0",
                       CNI_PATH=f"{os.environ['WEFT_BIN_DIR']}:{CONTAINER_NETWORKS}")
    process = subprocess.Popen([program], env=environment, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.STDOUT)
    process.stdin.write(json.dumps({"cniVersion": "1.0.0", **config}).encode())
    process.stdin.close()
    return process


def error(process):
    """Waits for a plugin. Returns its output if it has failed."""
    output = process.stdout.read().decode()
    return None if process.wait() == 0 else output.strip()


def timed(plugin, verb, namespace, container):
    begun = time.perf_counter()
    failure = error(call(plugin, verb, namespace, container))
    took = (time.perf_counter() - begun) * 1000
    if failure is not None:
        raise Failed(f"{verb} by {plugin[0]}: {failure}")
    return took


def sequential(every, namespace, rounds):
    """Returns for each plugin the durations of ADD and DEL in milliseconds."""
    times = {name: ([], []) for name in every}
    for plugin in every.values():
        # The first call creates bridges and nftables tables.
        timed(plugin, "ADD", namespace, "warm")
        timed(plugin, "DEL", namespace, "warm")
    for turn in range(rounds):
        # After a DEL, the kernel cleans up in the background. With a random order, this does not always affect the same
        # plugin.
        for name in random.sample(list(every), len(every)):
            for verb, durations in zip(("ADD", "DEL"), times[name]):
                durations.append(timed(every[name], verb, namespace, f"c{turn}"))
    return times


def parallel(plugin, namespaces):
    """Returns for ADD and DEL the time until the last call has ended, and the number of failed calls."""
    values = []
    for verb in ("ADD", "DEL"):
        begun = time.perf_counter()
        running = [call(plugin, verb, namespace, f"p{n}") for n, namespace in enumerate(namespaces)]
        failures = [failure for failure in map(error, running) if failure is not None]
        values += [(time.perf_counter() - begun) * 1000, len(failures)]
    return values


def bench(given, folder):
    build(folder)
    busy = percent_busy()
    with Lab("cni", 1) as lab:
        lab.start()
        namespaces = [lab.namespace(1, f"p{n}") for n in range(given.parallel)]
        for namespace in namespaces:
            run("ip", "netns", "add", namespace)
        every = plugins(lab.socket(1), folder)
        with inside(lab.namespace(1)):
            times = sequential(every, namespaces[0], given.rounds)
            together = {name: parallel(plugin, namespaces) for name, plugin in every.items()}
    report = Report(
        "cni", "Duration of CNI ADD and DEL",
        f"The plugins and the daemon ran as {SCHEDULING.get(os.sched_getscheduler(0), 'another class')}. The times are in milliseconds, from the start of "
        "the plugin's process to its end.", busy,
    )
    parts = [("p50", 0.5), ("p90", 0.9), ("p99", 0.99), ("max", 1)]
    report.table(
        f"Sequential calls, {given.rounds} of each plugin, in random order", ["plugin"],
        [Measure(f"{verb} {part}", digits=1) for verb in ("ADD", "DEL") for part, _ in parts],
        [([name], [percentile(durations, part) for durations in verbs for _, part in parts]) for name, verbs in times.items()],
    )
    report.table(
        f"{given.parallel} parallel calls, until the last one has ended", ["plugin"],
        [Measure("ADD"), Measure("failed"), Measure("DEL"), Measure("failed")], [([name], values) for name, values in together.items()],
    )
    failed = sum(values[1] + values[3] for name, values in together.items() if name.startswith("weft"))
    report.check("failed parallel calls of weft", failed, 0, digits=0)
    return report
