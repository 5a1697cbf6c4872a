"""Redis and PostgreSQL, each with its own benchmark as the client."""

import contextlib
import csv
import re
import shutil
import signal
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

from lab import Ends, Failed, inside, listens, percentile, run, start, wait_until

REDIS_PORT = 6379
POSTGRES_PORT = 5432
# The numbers of connections. redis-benchmark has no time limit, so each has its number of requests for about a second.
REDIS_CLIENTS = {1: 3_000, 8: 15_000, 50: 25_000}
POSTGRES_CLIENTS = (8, 50)
# PostgreSQL refuses to run as root.
AS_NOBODY = ("setpriv", "--reuid", "nobody", "--regid", "nogroup", "--clear-groups")


class Result(NamedTuple):
    """The requests per second, and the 99th percentile of their times in microseconds."""

    rate: float
    p99: float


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


def redis(ends: Ends, seconds: int) -> dict[int, Result]:
    """Measures GET, for each number of connections."""
    results = {}
    with server(ends.b, REDIS_PORT, "redis-server", "--protected-mode", "no", "--save", ""), inside(ends.a):
        for clients, requests in REDIS_CLIENTS.items():
            text = run("timeout", 60 * seconds, "redis-benchmark", "-h", ends.address, "-t", "get", "-c", clients, "-n", requests * seconds, "--csv")
            row = next(csv.DictReader(text.splitlines()))
            results[clients] = Result(float(row["rps"]), float(row["p99_latency_ms"]) * 1000)
    return results


class Postgres:
    """A database with the tables of pgbench. The servers of all systems use it in turn."""

    def __init__(self, stack: contextlib.ExitStack) -> None:
        found = sorted(Path("/usr/lib/postgresql").glob("*/bin/postgres"))
        if not found:
            raise Failed("PostgreSQL is not installed")
        self.programs = found[-1].parent
        self.folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="weft-bench.")))
        self.data, self.is_filled = self.folder / "data", False
        shutil.chown(self.folder, "nobody")
        run(*AS_NOBODY, self.programs / "initdb", "--no-sync", "--username", "bench", self.data, cwd=self.folder)
        (self.data / "pg_hba.conf").write_text("host all all all trust\n", encoding="ascii")

    def measure(self, ends: Ends, seconds: int) -> dict[int, Result]:
        """Measures a prepared SELECT of one row, for each number of connections."""
        command = (*AS_NOBODY, self.programs / "postgres", "-D", self.data, "-F", "-h", "*", "-k", self.folder)
        place = ("--host", ends.address, "--username", "bench")
        with server(ends.b, POSTGRES_PORT, *command), inside(ends.a):
            wait_until(10, "PostgreSQL does not start", run, self.programs / "pg_isready", *place)
            if not self.is_filled:
                run(self.programs / "pgbench", *place, "--initialize", "postgres")
                self.is_filled = True
            return {clients: self.select(*place, "--client", clients, "--time", seconds) for clients in POSTGRES_CLIENTS}

    def select(self, *flags: object) -> Result:
        """Runs pgbench. Only its log has the times of single requests."""
        text = run(self.programs / "pgbench", *flags, "--select-only", "--no-vacuum", "--protocol", "prepared", "--log", "postgres", cwd=self.folder)
        times = []
        for log in self.folder.glob("pgbench_log.*"):
            times += [int(line.split()[2]) for line in log.read_text(encoding="ascii").splitlines()]
            log.unlink()
        rate = re.search(r"tps = ([\d.]+)", text)
        if rate is None or not times:
            raise Failed("pgbench reports no rate")
        return Result(float(rate[1]), percentile(times, 0.99))
