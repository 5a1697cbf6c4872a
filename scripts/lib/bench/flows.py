"""The memory and the processor time of the record of flows, for `scripts/bench policy`."""

import contextlib
import json
import re
import socket
import struct
from pathlib import Path

from lab import Lab, inside

# Each end of a connection has a row, so these pairs nearly fill the record.
CLIENTS, PORTS = 20, 180


def memory(process: Path) -> float:
    """Returns the resident memory of a process without its code, in MiB."""
    return int(re.findall(r"RssAnon:\s*(\d+)", (process / "status").read_text())[0]) / 1024


def flood(count: int) -> str:
    """Opens about this number of connections on one node, and returns sentences about their cost."""
    with Lab("flood", 1) as lab, contextlib.ExitStack() as stack:
        lab("launch", 1, "--ipalloc-init", "founder")
        address = lab.pod(1, "server")
        for number in range(CLIENTS):
            lab.pod(1, f"c{number}")
        with inside(lab.namespace(1, "server")):
            servers = [stack.enter_context(socket.create_server((address, 1000 + port))) for port in range(PORTS)]
        process = Path(f"/proc/{lab.pid(1)}")
        before, turns = memory(process), -(-count // PORTS)
        for turn in range(turns):
            with inside(lab.namespace(1, f"c{turn % CLIENTS}")):
                for server in servers:
                    with socket.create_connection(server.getsockname(), 10) as client:
                        client.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
                        accepted, _ = server.accept()
                    accepted.close()
        grown, opened = memory(process) - before, turns * PORTS
        thread = next(task for task in (process / "task").iterdir() if (task / "comm").read_text() == "weft-flows\n")
        ticks = sum(map(int, (thread / "stat").read_text().split()[13:15]))
        flows = json.loads(lab("weft", 1, "flows", "--json", "--outcome", "answered"))["flows"]
        return (
            f"{opened:,} connections of {CLIENTS} Pods to {PORTS} ports added {grown:.1f} MiB to the daemon, and took {ticks * 1e4 / opened:.1f} µs each "
            f"in its thread. `weft flows` counted {sum(flow['connections'] for flow in flows):,}, and left the daemon {memory(process) - before:.1f} MiB larger than at first."
        )
