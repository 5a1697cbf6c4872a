#!/usr/bin/env python3
"""Runs a tier of the tests in the current directory with cargo-nextest, and reports skipped, flaky and failed ones.

The attribute #[ignore = "REASON"] decides whether a test belongs to a tier, and what it needs (docs/dev/testing.md).
"""

import argparse
import os
import re
import shutil
import subprocess
import sys
import time
from collections.abc import Iterable
from dataclasses import dataclass, field
from pathlib import Path
from typing import NamedTuple
from xml.etree import ElementTree

LONG = "run by scripts/test --long"
# The tests of what protects Pods, which the long tier repeats over the kernel's paths.
PROTECTIONS = "binary(lab) & test(/^(captured|hostile_pod|mtu|netpol|policies|ports)::/)"
# `Promise::check` of the lab prints this.
BROKEN_PROMISE = "broken promise: "


class Failure(NamedTuple):
    """A failed run of a test."""

    name: str
    log: Path
    may_retry: bool


@dataclass
class Results:
    """The results so far. Each entry of the lists is a line of the summary."""

    logs: Path
    skipped: list[str]
    passed: int = 0
    flaky: list[str] = field(default_factory=list)
    failed: list[Failure] = field(default_factory=list)

    def run(self, label: str, profile: str, selection: str, **environment: str) -> list[Failure]:
        """Runs tests, keeps their times and the logs of failures, and returns the failures."""
        report = Path("target/nextest", profile, "junit.xml")
        report.unlink(missing_ok=True)
        command = ["cargo", "nextest", "run", "--workspace", "--tests", "--locked", "--cargo-quiet", "--run-ignored=all",
                   "--retries=0", "--failure-output=never", "--profile", profile, "--filterset", selection]
        status = subprocess.run(command, env=os.environ | environment, check=False).returncode
        folder = self.logs / label
        folder.mkdir(parents=True, exist_ok=True)
        failures = []
        for case in ElementTree.parse(shutil.copy(report, folder)).iter("testcase") if report.exists() else ():
            if case.find("failure") is None and case.find("error") is None:
                self.passed += 1
                continue
            name, program = case.attrib["name"], case.attrib["classname"]
            output = case.findtext("system-out", "") + case.findtext("system-err", "")
            log = folder / f"{program}.{name}.log".replace("::", ".")
            log.write_text(f"{output}\nThe test has failed after {case.get('time')} s.\n", encoding="utf-8")
            failures.append(Failure(name, log, program.endswith("::lab") and BROKEN_PROMISE not in output))
        if status != 0 and not failures:
            sys.exit(f"cargo nextest has failed with exit code {status}")
        return failures

    def retry(self, failures: list[Failure]) -> None:
        """Runs each failed test of whole hosts once more, alone."""
        for first in failures:
            if not first.may_retry:
                self.failed.append(first)
            elif again := self.run("alone", "default", f"binary(lab) & test(={first.name})"):
                self.failed += again
            else:
                print_end(first.log)
                self.flaky.append(f"{first.name}: {first.log}")

    def summary(self) -> str:
        """Returns the last lines of a run."""
        lines = [f"skipped: {line}" for line in self.skipped] + [f"flaky: {line}" for line in self.flaky]
        lines += [f"failed: {failure.name}: {failure.log}" for failure in self.failed]
        return "\n".join([*lines, f"{self.passed} passed, {len(self.failed)} failed, {len(self.skipped)} skipped\n"])


def print_end(log: Path) -> None:
    """Prints the end of a log, because the output is often all that is kept of a run."""
    lines = [line[:300] for line in log.read_text(encoding="utf-8").splitlines() if not re.match(r" +(\d+:|at) ", line)]
    print(f"\n---- {log}", *lines[-80:], sep="\n", flush=True)


def output_of(*command: str) -> str:
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True).stdout


def reasons() -> dict[str, str]:
    """Returns the reasons of the tests with #[ignore], by the names of their functions. nextest does not report them."""
    found: dict[str, str] = {}
    for file in filter(os.path.exists, output_of("git", "ls-files", "-co", "--exclude-standard", "*.rs").splitlines()):
        text = Path(file).read_text(encoding="utf-8")
        for reason, name in re.findall(r'(?ms)^ *#\[ignore(?: = "(.*?)")?\].*?\bfn (\w+)', text):
            if not reason.startswith(("needs ", "run by ")) or found.setdefault(name, reason) != reason:
                sys.exit(f'{file}: {name} needs a unique name, and a reason that begins with "needs" or "run by"')
    return found


def missing(need: str) -> str | None:
    """Returns why this machine does not meet a need, or None if it does."""
    match need:
        case "root":
            return None if os.geteuid() == 0 else "run scripts/test as root"
        case "an API server" | "Nomad":
            return None if Path("target/apiserver/packages").exists() else "install micromamba (https://mamba.readthedocs.io)"
        case "a kubelet":
            file, wanted = Path("/sys/fs/cgroup/cgroup.controllers"), {"cpu", "cpuset", "memory", "pids"}
            lacking = sorted(wanted - set(file.read_text(encoding="ascii").split())) if file.exists() else []
            return f"cgroup v2 lacks the controllers {', '.join(lacking)} here" if lacking else missing("an API server")
        case "the conformance data":
            exists = "WEFT_CONFORMANCE_DIR" in os.environ or Path("../shared/conformance").is_dir()
            return None if exists else "it is not part of the repository; set WEFT_CONFORMANCE_DIR to its directory"
        case "Podman 4":
            return missing("podman") or (None if " 4." in output_of("podman", "--version") else "this machine has another version")
        case _:
            return None if shutil.which(need) else f"{need} is not installed, and the distribution may lack it"


def named(names: Iterable[str]) -> str:
    """Returns the filterset for the tests with these function names."""
    return f"test(/(^|::)({'|'.join(names)})$/)"


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("tier", choices=["quick", "usual", "long"])
    parser.add_argument("--no-skips", action="store_true", help="fails if anything is skipped")
    parser.add_argument("--skipped", action="append", default=[], help="a check that the caller has skipped, for the summary")
    parser.add_argument("--filter", default="all()", help="runs only the tests in this filterset")
    given = parser.parse_args()
    results = Results(Path("target/test-logs", time.strftime(f"%Y%m%d-%H%M%S-{os.getpid()}")), given.skipped)
    marked, left_out = reasons(), []
    for name, reason in marked.items():
        if given.tier == "quick" or reason.startswith("run by "):
            left_out.append(name)
        elif why := next(filter(None, map(missing, reason.removeprefix("needs ").split(" and "))), None):
            left_out.append(name)
            results.skipped.append(f"{name}: {reason}: {why}")
    usual = f"({given.filter}) - {named(left_out)}"
    if given.tier == "long":
        results.failed += results.run("long", "long", f"({usual}) | ({given.filter}) & {named(it for it in marked if marked[it] == LONG)}")
        for label, routes in ("vxlan", "off"), ("plain-routes", "on"):
            results.failed += results.run(label, "long", f"({usual}) & {PROTECTIONS}", WEFT_TRUSTED_SUBNETS="10.99.0.0/24",
                                          WEFT_PLAIN_ROUTES=routes, NEXTEST_NO_TESTS="fail" if given.filter == "all()" else "pass")
    else:
        results.retry(results.run("first", "default", f"{usual} - binary(lab)" if given.tier == "quick" else usual))
    for failure in results.failed:
        print_end(failure.log)
    if results.failed and shutil.disk_usage(".").free < 200 << 20:
        print("The disk is nearly full, which makes tests fail")
    if is_incomplete := given.no_skips and results.skipped:
        print("This run fails, because --no-skips allows no skipped test")
    Path("target/test-logs/summary").write_text(results.summary(), encoding="utf-8")
    return 1 if results.failed or is_incomplete else 0


if __name__ == "__main__":
    sys.exit(main())
