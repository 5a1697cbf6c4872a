"""the pause of traffic and of DNS when a daemon is restarted"""

import argparse
import contextlib
import select
import socket
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from lab import Lab, build, inside, percent_busy
from report import Measure, Report

PORT = 5005
# The time between two messages, and the time for which a round goes on after the start of the daemon, in seconds.
INTERVAL, AFTER = 0.01, 2.5
LIMIT = 0.5


def flags(parser: argparse.ArgumentParser, _number: object) -> None:
    parser.add_argument("--rounds", type=int, choices=range(1, 100), default=5, metavar="N", help="restarts of each node (default: 5)")


def question(pod: str) -> bytes:
    """Returns a DNS query for the address of a Pod."""
    labels = f"{pod}.default.pod.weft.internal".split(".")
    return bytes([0, 1, 0, 0, 0, 1, *[0] * 6]) + b"".join(bytes([len(it)]) + it.encode() for it in labels) + bytes([0, 0, 1, 0, 1])


def client(namespace: str, server: tuple[str, int]) -> socket.socket:
    with inside(namespace):
        sock = socket.socket(socket.AF_INET, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK)
    sock.connect(server)
    return sock


def restart(lab: Lab, host: int) -> None:
    time.sleep(0.3)
    lab("kill", host)
    lab("launch", host, *(["h1"] if host > 1 else []))
    time.sleep(AFTER)


def pauses(lab: Lab, host: int, pods: dict[int, str], resolvers: dict[int, str]) -> list[float]:
    """Restarts a daemon. Returns the longest times without an echo, and without an address from it and from the other one."""
    other = 3 - host
    here, there = (lab.namespace(it, f"p{it}") for it in (host, other))
    with inside(there):
        echo = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
    echo.bind(("", PORT))
    requests = {
        client(here, (pods[other], PORT)): b"an echo, which passes for a DNS answer with records",
        client(here, (resolvers[host], 53)): question(f"p{other}"),
        client(there, (resolvers[other], 53)): question(f"p{host}"),
    }
    due = time.monotonic()
    answered, longest = dict.fromkeys(requests, due), dict.fromkeys(requests, 0.0)
    with ThreadPoolExecutor() as pool:
        work = pool.submit(restart, lab, host)
        while not work.done():
            now = time.monotonic()
            for sock, request in requests.items():
                longest[sock] = max(longest[sock], now - answered[sock])
                if now >= due:
                    with contextlib.suppress(OSError):
                        sock.send(request)
            due = now + INTERVAL if now >= due else due
            for sock in select.select([echo, *requests], [], [], INTERVAL)[0]:
                with contextlib.suppress(OSError):
                    message, sender = sock.recvfrom(512)
                    if sock is echo:
                        echo.sendto(message, sender)
                    elif message[7] > 0:
                        answered[sock] = time.monotonic()
        work.result()
    for sock in (echo, *requests):
        sock.close()
    return list(longest.values())


def bench(given: argparse.Namespace, folder: Path) -> Report:
    build(folder)
    about = (
        "A daemon gets SIGTERM, and starts again when it has ended. Meanwhile, Pods on both nodes send a datagram and a DNS query about "
        "each other every 10 ms. The table shows the longest time without an echo or an address."
    )
    report, rows = Report("restart", "Pauses when a daemon restarts", about, percent_busy()), []
    with Lab("restart", 2) as lab:
        lab.start()
        pods = {host: lab.pod(host, f"p{host}") for host in (1, 2)}
        resolvers = {host: lab("weft", host, "expose").split("/")[0] for host in pods}
        lab("weft", 1, "wait")
        for host, name in ((2, "the node that has dialled"), (1, "the node that was dialled")):
            rounds = [pauses(lab, host, pods, resolvers) for _ in range(given.rounds)]
            rows.append(([name], [list(column) for column in zip(*rounds, strict=True)]))
    report.table("", ["restart of"], [Measure(it, "s", 2) for it in ("traffic", "DNS there", "DNS elsewhere")], rows)
    report.check("longest pause", max(max(column) for _, columns in rows for column in columns), LIMIT, unit="s")
    return report
