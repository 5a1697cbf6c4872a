"""Labs, network namespaces and loads, for all benchmarks."""

import contextlib
import ctypes
import json
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from typing import NamedTuple

SCRIPTS = Path(__file__).resolve().parents[2]
REPOSITORY = SCRIPTS.parent
# linux/sched.h
CLONE_NEWNET = 0x40000000
TICKS = os.sysconf("SC_CLK_TCK")
LIBC = ctypes.CDLL(None, use_errno=True)
# On a quiet machine, other processes use at most this share of the processors, in per cent.
QUIET_PERCENT = 5
# Whether the benchmark refuses a busy machine, because its results go into the docs.
must_be_quiet = False


class Failed(Exception):
    """A step of a benchmark has failed."""


def say(*words):
    print(*words, file=sys.stderr, flush=True)


def run(*command, **options):
    """Runs a program and returns its output."""
    done = subprocess.run([str(part) for part in command], text=True, capture_output=True, check=False, **options)
    if done.returncode != 0:
        last = (done.stderr.strip() or done.stdout.strip()).splitlines()[-3:]
        raise Failed(f"{Path(command[0]).name} {' '.join(map(str, command[1:5]))}: {' '.join(last)}")
    return done.stdout


def wait_until(seconds, otherwise, condition, *arguments):
    """Waits until a condition neither fails nor returns False. After some seconds, raises Failed with the text `otherwise`."""
    deadline = time.monotonic() + seconds
    while True:
        with contextlib.suppress(Failed):
            if condition(*arguments) is not False:
                return
        if time.monotonic() > deadline:
            raise Failed(otherwise)
        time.sleep(0.05)


@contextlib.contextmanager
def inside(namespace):
    """Moves this thread to a network namespace. The sockets and programs that the block creates stay there."""
    with open("/proc/thread-self/ns/net", "rb") as home, open(f"/run/netns/{namespace}", "rb") as there:
        if LIBC.setns(there.fileno(), CLONE_NEWNET) != 0:
            raise Failed(f"cannot enter the namespace {namespace}: {os.strerror(ctypes.get_errno())}")
        try:
            yield
        finally:
            LIBC.setns(home.fileno(), CLONE_NEWNET)


def start(namespace, *command, log=subprocess.DEVNULL):
    """Starts a program in a network namespace, and returns its process."""
    with inside(namespace):
        return subprocess.Popen([str(part) for part in command], stdin=subprocess.DEVNULL, stdout=log, stderr=log, start_new_session=True)


def prepare():
    """Prepares this machine, and returns a directory for the run. All programs that the script starts end with it."""
    if os.getuid() != 0:
        raise Failed("benchmarks create network namespaces, which needs root: run them with sudo")
    for step in ("install", "capabilities"):
        run(SCRIPTS / "test", "--only", step)
    run(SCRIPTS / "lab", "reap")
    os.environ["WEFT_LAB_OWNER"] = str(os.getpid())
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    return tempfile.TemporaryDirectory(prefix="weft-bench.")


def build(folder):
    """Builds Weft, unless WEFT_BIN_DIR is set. The benchmark uses copies, so that another build does not affect it."""
    programs = os.environ.get("WEFT_BIN_DIR")
    if not programs:
        say("Building weft, weft-net and weft-ipam")
        cargo("build", "--release", "-p", "weft-router", "-p", "weft-cni-shim")
        programs = target() / "release"
    (folder / "bin").mkdir()
    for name in ("weft", "weft-net", "weft-ipam"):
        shutil.copy2(Path(programs) / name, folder / "bin")
    os.environ["WEFT_BIN_DIR"] = str(folder / "bin")


def cargo(*arguments):
    """Runs cargo in the repository and returns its output."""
    if shutil.which("cargo") is None:
        raise Failed("cargo is not in the PATH: install Rust, or become root as README.md shows")
    return run("cargo", arguments[0], "--locked", "--quiet", *arguments[1:], cwd=REPOSITORY)


def target():
    """Returns the target directory of cargo."""
    return Path(json.loads(cargo("metadata", "--format-version", "1", "--no-deps"))["target_directory"])


def is_tree_clean() -> bool:
    """Returns whether everything is committed, except the pages that measurements write."""
    return not run("git", "-C", REPOSITORY, "status", "--porcelain", "--", ".", ":!docs/dev/bench", ":!docs/dev/kernels.md")


def require_clean_tree() -> None:
    """Fails unless a commit describes the sources."""
    if not is_tree_clean():
        raise Failed("the docs take only results that a commit describes: commit your changes, or leave out --update-docs")


def source() -> str:
    """Returns the version and the commit of the checkout."""
    version = next(line for line in (REPOSITORY / "Cargo.toml").read_text(encoding="utf-8").splitlines() if line.startswith("version"))
    commit = run("git", "-C", REPOSITORY, "rev-parse", "--short", "HEAD").strip()
    return "{} at commit {}{}".format(version.split('"')[1], commit, "" if is_tree_clean() else "-dirty")


def machine_busy():
    """Returns the number of ticks that all processors were busy, without the time that the hypervisor took."""
    fields = [int(field) for field in Path("/proc/stat").read_text(encoding="ascii").split("\n", 1)[0].split()[1:]]
    return sum(fields[:3] + fields[5:7])


def percent_busy():
    """Measures for two seconds how busy the processors are. If other processes use them, warns or fails."""
    before = machine_busy()
    time.sleep(2)
    busy = (machine_busy() - before) / TICKS / os.cpu_count() / 2 * 100
    if busy > QUIET_PERCENT:
        if must_be_quiet:
            raise Failed(f"other processes keep this machine {busy:.0f} % busy, and the docs take no results above {QUIET_PERCENT} %: "
                         "stop these processes, or leave out --update-docs")
        say(f"Warning: other processes keep this machine {busy:.0f} % busy, so the results are unreliable.")
    return busy


class Lab:
    """A lab of `scripts/lab`, which ends with the `with` block."""

    def __init__(self, name, hosts, shape="mesh"):
        self.tag, self.hosts, self.shape = f"b{os.getpid()}{name}", hosts, shape
        # Additional environment variables.
        self.environment = {}

    def __enter__(self):
        self("up", self.hosts, self.shape, "--lan")
        return self

    def __exit__(self, *_):
        self("down")

    def __call__(self, *arguments):
        return run(SCRIPTS / "lab", "--tag", self.tag, *arguments, env={**os.environ, **self.environment})

    def start(self, *flags):
        """Starts a daemon on each host. Each connects to the one before it, which it can reach in all shapes."""
        for host in range(1, self.hosts + 1):
            self("launch", host, *(["--ipalloc-init", "founder"] if host == 1 else [f"h{host - 1}"]), *flags)
        self("ready", *range(1, self.hosts + 1))

    def pod(self, host, name="a"):
        """Creates a Pod and returns its address."""
        return self("pod", host, name).strip()

    def namespace(self, host, pod=None):
        """Returns the name of the network namespace of a host, or of a Pod on it."""
        return f"weft-{self.tag}-h{host}" + (f"-{pod}" if pod else "")

    def socket(self, host):
        """Returns the path of a daemon's control socket."""
        return f"/run/weft-lab/{self.tag}/h{host}/weft.sock"

    def pid(self, host):
        """Returns the process ID of a daemon."""
        return int(Path(self.socket(host)).with_name("weft.pid").read_text(encoding="ascii").split()[0])

    def status(self, host, *table):
        """Returns the output of `weft status` on a host."""
        return json.loads(self("weft", host, "status", *table, "--json"))

    def is_meshed(self):
        """Returns whether each node is connected to all others."""
        return all(self.status(host)["router"]["connections"]["established"] == self.hosts - 1 for host in range(1, self.hosts + 1))


class Ends(NamedTuple):
    """The two ends of a connection to measure, as network namespaces, and the address of the second one."""

    a: str
    b: str
    address: str


def answers(ends):
    """Returns whether the second end replies to a ping."""
    with inside(ends.a):
        return run("ping", "-n", "-q", "-c", "1", "-W", "1", ends.address)


def iperf(ends, seconds, *flags):
    """Sends from the first to the second end with iperf3, and returns the end of its report."""
    server = start(ends.b, "iperf3", "--server", "--one-off")
    try:
        wait_until(5, "the iperf3 server does not listen", listens, ends.b)
        with inside(ends.a):
            report = run("iperf3", "--client", ends.address, "--connect-timeout", 5000, "--time", seconds, "--json", *flags, timeout=seconds + 15)
        return json.loads(report)["end"]
    except subprocess.TimeoutExpired as error:
        raise Failed("iperf3 does not end") from error
    finally:
        # If the client has failed, the server would wait forever.
        with contextlib.suppress(subprocess.TimeoutExpired):
            server.wait(2)
        server.kill()
        server.wait()


def listens(namespace, port=5201):
    """Returns whether a program accepts TCP connections at a port of a network namespace."""
    with inside(namespace):
        return "LISTEN" in run("ss", "-Hltn", f"sport = :{port}")


def gbps(end):
    """Returns the received throughput of a report of iperf3."""
    return end["sum_received"]["bits_per_second"] / 1e9


def percentile(values, part):
    """Returns the nearest rank of sorted or unsorted values, for example with 0.99."""
    return sorted(values)[min(len(values) - 1, int(part * len(values)))]


def kube(*arguments):
    """Runs `scripts/kube-lab`."""
    return run(SCRIPTS / "kube-lab", *arguments)


@contextlib.contextmanager
def kube_lab(*arguments):
    """Starts the Kubernetes lab for the duration of the block."""
    if Path("/var/tmp/weft-kube").exists():
        raise Failed("the Kubernetes lab is running: stop it with scripts/kube-lab down")
    try:
        say("Starting the Kubernetes lab")
        kube(*arguments)
        yield
    finally:
        kube("down")


def kubernetes_version():
    """Returns the version of Kubernetes that the lab runs."""
    text = (SCRIPTS / "lib/install.sh").read_text(encoding="utf-8")
    return "v" + text.split("kubernetes-server=", 1)[1].split(" ", 1)[0]
