#!/usr/bin/env python3
"""Serves the page of `weft ui` with an invented mesh, because no machine here can run hundreds of daemons.

Usage: invented_mesh.py COUNT PORT

COUNT is the number of nodes and of services. A real `weft ui` must run at its default port, to arrange them.
"""

import http.server
import json
import pathlib
import random
import sys
import time
import urllib.request

from invented_flows import flows

PAGE = pathlib.Path(__file__).parents[3] / "router/cli/src/ui"
KINDS = {".html": "text/html", ".css": "text/css", ".js": "text/javascript"}
START = time.time()


def invent(count):
    """Returns the data of a mesh with this number of nodes, by the path of the API."""
    dice = random.Random(count)
    names = [f"{number:064x}" for number in range(1, count + 1)]
    nodes = []
    for number, name in enumerate(names, start=1):
        state = "own" if number == 1 else "unreachable" if number % 97 == 13 else "reachable"
        relayed = state == "reachable" and number % 17 == 5
        nodes.append({
            "peer": name, "nickname": f"node{number}", "state": state, "since_s": 7200, "address": None,
            "path": "relay" if relayed else "direct", "via": names[2] if relayed else None,
            "rtt_us": dice.randrange(200, 30_000), "loss_percent": 0, "active": dice.randrange(20),
            "version": "0.1.0", "detail": "no answer within 10 s" if state == "unreachable" else None,
        })
    links = [
        {"peer": name, "connections": [{"peer": other, "established": True} for other in names if other != name]}
        for name in names
    ]
    history, sent, received, level = [], 0, 0, 5e7
    for step in range(360):
        level = max(level * dice.uniform(0.85, 1.17), 1e6)
        sent, received = sent + int(level), received + int(level / dice.uniform(2.5, 3.5))
        time_of_day = 1_700_000_000 + 10 * step
        history.append({"time": time_of_day, "sent": sent, "received": received})
    status = {"router": {"name": names[0], "nickname": "node1"}, "warnings": []}
    return {"status": status, "status/nodes": nodes, "status/peers": links, "traffic/history": history}


def traffic(nodes, name):
    """Returns counters that grow with the time."""
    dice = random.Random(name)
    seconds = time.time() - START
    peers = [
        {"peer": node["peer"], "sent": int(dice.random() ** 30 * 1e8 * seconds), "received": int(20 * seconds)}
        for node in nodes if node["peer"] != name and node["state"] == "reachable"
    ]
    pods = [
        {"pod": f"shop/pod-{name[-4:]}-{number}", "address": f"10.32.{int(name[-2:], 16)}.{number}",
         "sent": int(1e6 * seconds), "received": int(1e5 * seconds)}
        for number in range(1, dice.randrange(2, 12))
    ]
    return {"time_ms": int(seconds * 1000), "peers": peers, "pods": pods, "drops": []}


class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        path = self.path.removeprefix("/v1/")
        if path == self.path:
            file = PAGE / (path.partition("?")[0].strip("/") or "index.html")
            return self.answer(file.read_bytes(), KINDS[file.suffix])
        if path == "problems":
            return self.answer(b"[]", "application/json")
        node, _, rest = path.removeprefix("at/").partition("/")
        data = MESH.get(rest if path.startswith("at/") else path) or traffic(MESH["status/nodes"], node)
        return self.answer(json.dumps(data).encode(), "application/json")

    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers["content-length"]))
        if self.path == "/v1/flows":
            return self.answer(json.dumps(flows(int(sys.argv[1]))).encode(), "application/json")
        request = urllib.request.Request("http://127.0.0.1:6784" + self.path, body, {"authorization": self.headers["authorization"]})
        return self.answer(urllib.request.urlopen(request).read(), "application/json")

    def answer(self, body, kind):
        self.send_response(200)
        self.send_header("content-type", kind)
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_):
        pass


MESH = invent(int(sys.argv[1]))
http.server.ThreadingHTTPServer(("127.0.0.1", int(sys.argv[2])), Handler).serve_forever()
