"""Redis, with its own benchmark as the client."""

import contextlib
import csv
import signal
from collections.abc import Iterator

from lab import Ends, inside, listens, run, start, wait_until

REDIS_PORT = 6379
# The numbers of connections. redis-benchmark has no time limit, so each has its number of requests for about a second.
REDIS_CLIENTS = {1: 3_000, 8: 15_000, 50: 25_000}


@contextlib.contextmanager
def server(namespace: str, port: int, *command: object) -> Iterator[None]:
    """Runs a server in a network namespace."""
    process = start(namespace, *command)
    try:
        wait_until(10, f"no server listens at port {port}", listens, namespace, port)
        yield
    finally:
        process.send_signal(signal.SIGINT)
        process.wait()


def redis(ends: Ends) -> dict[int, float]:
    """Returns the GET requests per second, for each number of connections."""
    results = {}
    with server(ends.b, REDIS_PORT, "redis-server", "--protected-mode", "no", "--save", ""), inside(ends.a):
        for clients, requests in REDIS_CLIENTS.items():
            text = run("timeout", 60, "redis-benchmark", "-h", ends.address, "-t", "get", "-c", clients, "-n", requests, "--csv")
            results[clients] = float(next(csv.DictReader(text.splitlines()))["rps"])
    return results
