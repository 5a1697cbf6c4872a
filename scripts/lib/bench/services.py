"""Loads like those of services, and a machine that is busy with other work."""

import contextlib
import os
import re
import subprocess
from collections.abc import Iterator
from pathlib import Path

from lab import Ends, Failed, inside, listens, run, start, wait_until

PORT = 8080
# The number of short connections at the same time.
PARALLEL = 8
# The number of computing processes for each processor of a busy machine.
SPINNERS = 4


def connections(ends: Ends, seconds: int, folder: Path) -> float:
    """Returns the number of HTTP requests per second, each on a new connection."""
    settings = folder / "nginx.conf"
    settings.write_text(
        f"daemon off; master_process off; pid {folder}/nginx.pid; events {{}} "
        f"http {{ access_log off; server {{ listen {PORT}; return 200 ok; }} }}", encoding="utf-8")
    server = start(ends.b, "nginx", "-e", "stderr", "-c", settings)
    try:
        wait_until(5, "nginx does not listen", listens, ends.b, PORT)
        options = ["--connections", str(PARALLEL), "--header", "Connection: close"]
        with inside(ends.a):
            text = run("wrk", "--threads", 1, "--duration", seconds, *options, f"http://{ends.address}:{PORT}/")
    finally:
        server.kill()
        server.wait()
    rate = re.search(r"Requests/sec: *([\d.]+)", text)
    if rate is None:
        raise Failed("wrk reports no rate")
    return float(rate[1])


@contextlib.contextmanager
def busy_machine() -> Iterator[None]:
    """Keeps all processors busy. Each process has its own session, and so competes like a container."""
    count = SPINNERS * (os.cpu_count() or 1)
    spinners = [subprocess.Popen(["timeout", "120", "sh", "-c", "while :; do :; done"], start_new_session=True) for _ in range(count)]
    try:
        yield
    finally:
        for spinner in spinners:
            spinner.terminate()
            spinner.wait()
