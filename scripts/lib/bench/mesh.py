"""the time until many daemons that start at once are one mesh, and the cost of an idle daemon"""

import concurrent.futures
import json
import socket
import time
from pathlib import Path

from lab import TICKS, Lab, build, inside, percent_busy, say, wait_until
from report import Measure, Report

# The time after which sessions without traffic have ended, and the duration of a measurement, in seconds.
SETTLING, SECONDS = 100, 30


def flags(parser, number):
    def sizes(text):
        return [number(2, 250)(size) for size in text.split(",")]

    parser.add_argument("--nodes", type=sizes, metavar="N,..", default=(10, 30, 100), help="sizes of the meshes (default: 10,30,100)")


def processor_time(lab):
    """Returns the seconds of processor time that all daemons have used."""
    stats = (Path(f"/proc/{lab.pid(host)}/stat").read_text(encoding="ascii") for host in range(1, lab.hosts + 1))
    return sum(sum(map(int, stat.rsplit(")", 1)[1].split()[11:13])) for stat in stats) / TICKS


def sent(lab, host):
    """Returns the bytes that a host has sent to others, with all headers."""
    with inside(lab.namespace(host)):
        lines = Path("/proc/thread-self/net/dev").read_text(encoding="ascii").splitlines()
    return next(int(line.split()[9]) for line in lines if line.strip().startswith("eth0:"))


def memory(lab, host):
    """Returns the memory that belongs to a daemon alone, in bytes."""
    text = Path(f"/proc/{lab.pid(host)}/smaps_rollup").read_text(encoding="ascii")
    return 1024 * sum(int(line.split()[1]) for line in text.splitlines() if line.startswith("Private_"))


def ask(lab, host, path):
    """Returns an answer of a daemon's control socket. Starting `weft status` would take time from the daemons."""
    with socket.socket(socket.AF_UNIX) as connection:
        connection.connect(lab.socket(host))
        connection.sendall(f"GET {path} HTTP/1.0\r\n\r\n".encode())
        return json.loads(connection.makefile("rb").read().split(b"\r\n\r\n", 1)[1])


def measure(nodes):
    hosts = range(1, nodes + 1)
    with Lab(f"n{nodes}", nodes) as lab:
        def launch(host):
            return lab("launch", host, *(["--ipalloc-init", "founder"] if host == 1 else ["h1", "h2"]))

        def knows_all(host):
            rows = ask(lab, host, "/v1/status/nodes")
            return sum(row["state"] in ("own", "reachable") for row in rows) == nodes and ask(lab, host, "/v1/status")["ready"]

        say(f"Starting {nodes} daemons")
        begun = time.monotonic()
        with concurrent.futures.ThreadPoolExecutor(nodes) as pool:
            list(pool.map(launch, hosts))
        for host in hosts:
            wait_until(300, f"h{host} does not see all nodes", knows_all, host)
        start, used = time.monotonic() - begun, processor_time(lab)
        say(f"  one mesh after {start:.0f} s")
        time.sleep(SETTLING)
        before, bytes_before, since = processor_time(lab), sum(sent(lab, host) for host in hosts), time.monotonic()
        time.sleep(SECONDS)
        idle, traffic = processor_time(lab) - before, sum(sent(lab, host) for host in hosts) - bytes_before
        per_node = nodes * (time.monotonic() - since)
        return start, used / nodes, before / nodes, 100 * idle / per_node, traffic / per_node, sum(memory(lab, host) for host in hosts) / nodes


def bench(given, folder):
    build(folder)
    busy = percent_busy()
    results = [(nodes, measure(nodes)) for nodes in given.nodes]
    report = Report(
        "mesh", "Many daemons on one machine", "All daemons start at the same moment, each in a network namespace of its own, and share the processors. "
        "They know the addresses of two nodes. They are one mesh when each sees all others, and has addresses for Pods.", busy,
    )
    start = [Measure("one mesh", "s"), Measure("processor time of a daemon until then", "s", 2), Measure(f"the same {SETTLING} s later, with all its neighbours", "s", 2)]
    report.table("The start", ["daemons"], start, [([str(nodes)], row[:3]) for nodes, row in results])
    idle = [Measure("processor time", "% of a core", 2), Measure("sent per second, with all headers", "B"), Measure("memory", "B")]
    report.table("An idle daemon", ["daemons"], idle, [([str(nodes)], row[3:]) for nodes, row in results], f"The mean of all daemons over {SECONDS} s.")
    return report
