"""Follows the logs of the clients of `kube-lab migrate`, which the kubelet deletes with their Pods.

Arguments: FILE NODE_DIRECTORY... After SIGTERM, FILE has the results of each kind of client, as JSON. Those of the
strangers count from the creation of FILE.enforced.
"""

import datetime
import json
import pathlib
import signal
import sys
import threading
import time
from typing import TextIO


def summary(logs: list[list[tuple[float, str]]]) -> dict[str, float]:
    """Counts the results, and finds the longest time that a client has waited for an answer through failures."""
    longest = 0.0
    for log in logs:
        since = log[0][0]
        for (at, result), (_, before) in zip(log[1:], log):
            if "failed" in (result, before):
                longest = max(longest, at - since)
            if result == "answered":
                since = at
    results = [result for log in logs for _, result in log]
    return {"pods": len(logs), "answered": results.count("answered"), "failed": results.count("failed"),
            "longest_failure_s": round(longest, 2)}


def main(file: str, directories: list[str]) -> None:
    ended, began = threading.Event(), time.time()
    signal.signal(signal.SIGTERM, lambda *_: ended.set())
    opened: dict[pathlib.Path, TextIO] = {}
    while not ended.wait(0.5):
        for path in (it for directory in directories for it in pathlib.Path(directory).glob("log/pods/weft-move_*/ask/*.log")):
            if path not in opened:
                opened[path] = path.open(encoding="utf-8")
    kinds: dict[str, list[list[tuple[float, str]]]] = {}
    for path, stream in opened.items():
        lines = [line.split() for line in stream]
        log = [(datetime.datetime.fromisoformat(words[0]).timestamp(), words[-1]) for words in lines]
        kind = path.parts[-3].split("_")[1].split("-")[0]
        start = pathlib.Path(file + ".enforced").stat().st_mtime if kind == "stranger" else began
        log = [(at, result) for at, result in log if at >= start]
        if log:
            kinds.setdefault(kind, []).append(log)
    pathlib.Path(file).write_text(json.dumps({kind: summary(logs) for kind, logs in kinds.items()}), encoding="utf-8")


if __name__ == "__main__":
    main(sys.argv[1], sys.argv[2:])
