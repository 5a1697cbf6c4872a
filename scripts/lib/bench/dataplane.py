"""throughput, latency, processor time and memory of Weft and other overlay networks

Each system runs between two Pods, whose hosts exchange single packets through a switch, as on a cable. Weft has 100 policies
in force. The other systems are built from their newest releases. If Go cannot build Nebula, set WEFT_BENCH_NEBULA to a
directory with nebula and nebula-cert.
"""

import argparse
import collections
import concurrent.futures
import contextlib
import functools
import statistics
import time
from pathlib import Path

import databases
import services
import systems
import wires
from lab import TICKS, Ends, Failed, Lab, answers, build, gbps, inside, iperf, machine_busy, percent_busy, percentile, run, say, wait_until
from policies import TABLE_POLICIES, apply, policies
from report import Measure, Report

TCP_SECONDS, SECONDS, IDLE_SECONDS = 2, 1, 20
# TCP first gets a second to find the rate of the line.
LINE_SECONDS = 3
PINGS, PING_INTERVAL = 300, 0.002

THROUGHPUT = {
    "tcp": Measure("TCP, 1 stream", "Gbit/s", 2, "more"),
    "tcp4": Measure("TCP, 4 streams", "Gbit/s", 2, "more"),
    "udp64": Measure("UDP 64 B, overload", "kpps", 0, "more"),
}
COST = {
    "ping": Measure("ping, median", "µs"),
    "loaded_p99": Measure("ping beside a stream, p99", "µs"),
    "cpu": Measure("CPU, machine", "s/GB", 2),
    "daemon_cpu": Measure("CPU, daemons", "s/GB", 2),
    "memory": Measure("memory of a daemon", "MiB", 1),
}
SERVICES = {
    **{f"redis{count}": Measure(f"Redis, {count}", "1,000/s", 1, "more") for count in databases.REDIS_CLIENTS},
    "connections": Measure("short connections", "1,000/s", 1, "more"),
}
LINE = {"line_tcp": Measure("line: TCP", "Mbit/s", 1, "more"), "line_udp64": Measure("line: UDP 64 B", "kpps", 1, "more")}
BUSY = {"busy_tcp": Measure("busy: TCP", "Gbit/s", 2, "more"), "busy_udp64": Measure("busy: UDP 64 B", "kpps", 0, "more")}
MEASURES = ("tcp", "udp64", "ping", "redis", "tcp4", "loaded", "connections", "line", "busy", "relay", "idle")
# These measurements are only for Weft's encrypted path and its nearest rival.
CLOSE_UP = ("tcp4", "loaded", "connections", "line", "busy")
RIVALS = ("nebula", "weft", "baseline")


def flags(parser, number):
    def names(valid):
        def parse(text):
            unknown = set(text.split(",")) - set(valid)
            if unknown:
                raise argparse.ArgumentTypeError(f"unknown: {' '.join(unknown)}; use one of: {' '.join(valid)}")
            return text.split(",")
        return parse

    parser.add_argument("--rounds", type=number(1, 99), default=10, help="number of rounds, of about 80 s each (default: 10). The results are medians over all rounds")
    parser.add_argument("--quick", action="store_const", const=1, dest="rounds", help="runs one round. The results are less accurate")
    parser.add_argument("--only", type=names(systems.SYSTEMS), metavar="NAME,..", default=list(systems.SYSTEMS), help="measures only these systems: " + " ".join(systems.SYSTEMS))
    parser.add_argument("--baseline", type=Path, metavar="DIR", help="also measures another build of Weft, whose programs are in DIR, and compares the two")
    parser.add_argument("--measures", type=names(MEASURES), metavar="M,..", default=MEASURES, help="runs only these measurements: " + " ".join(MEASURES))
    parser.add_argument("--out", type=Path, metavar="DIR", help="writes the results to DIR (default: a new directory in /tmp)")
    parser.add_argument("--no-install", action="store_true", help="does not install or build other systems. Missing ones are skipped")


class Bench:
    """Measures the running systems, and collects the results of all rounds."""

    def __init__(self, folder):
        self.folder = folder
        # The value of each round, by system and figure.
        self.results = collections.defaultdict(dict)
        self.errors = collections.Counter()

    def measure(self, turn, measure, system, *target):
        """Runs one measurement of a system. A missing result does not end the benchmark."""
        try:
            for figure, value in getattr(self, measure)(*target).items():
                self.results[system, figure][turn] = value
        except (Failed, KeyError, ZeroDivisionError) as error:
            say(f"  {system}, {measure}: {error}")
            self.errors[f"{systems.SYSTEMS[system][1]}, {measure}: {error}"] += 1

    def values(self, system, figure):
        return list(self.results.get((system, figure), {}).values())

    def ratio(self, one, other):
        """Returns the median of the rounds' ratios of two results, because the speed of the machine changes between rounds."""
        one, other = (self.results.get(key, {}) for key in (one, other))
        ratios = [value / other[turn] for turn, value in one.items() if other.get(turn)]
        return statistics.median(ratios) if ratios else None

    def tcp(self, running, _hosts):
        """Measures one TCP stream, with its processor time and memory. It runs longer than the others, so that these are accurate."""
        def daemon_ticks():
            # The second field is the command in parentheses and may contain spaces.
            fields = [Path(f"/proc/{pid}/stat").read_text(encoding="utf-8").rsplit(") ", 1)[1].split() for pid in running.daemons]
            return sum(int(each[11]) + int(each[12]) for each in fields)

        machine, daemons = machine_busy(), daemon_ticks()
        end = iperf(running.ends, TCP_SECONDS)
        machine, daemons = machine_busy() - machine, daemon_ticks() - daemons
        gigabytes = end["sum_received"]["bytes"] / 1e9
        figures = {"tcp": gbps(end), "cpu": machine / TICKS / gigabytes}
        if running.daemons:
            figures["daemon_cpu"] = daemons / TICKS / gigabytes
            figures["memory"] = max(int(run("ps", "-o", "rss=", "-p", pid)) for pid in running.daemons) / 1024
        return figures

    def tcp4(self, running, _hosts):
        return {"tcp4": gbps(iperf(running.ends, SECONDS, "--parallel", 4))}

    def udp64(self, running, _hosts):
        return {"udp64": datagrams(running.ends)}

    def ping(self, running, _hosts):
        return {"ping": statistics.median(round_trips(running.ends))}

    def loaded(self, running, _hosts):
        """Measures pings during a TCP stream."""
        with concurrent.futures.ThreadPoolExecutor() as pool:
            stream = pool.submit(iperf, running.ends, 2)
            # TCP needs the first part of a second for its slow start.
            time.sleep(0.7)
            times = round_trips(running.ends)
            stream.result()
        return {"loaded_p99": percentile(times, 0.99)}

    def connections(self, running, _hosts):
        return {"connections": services.connections(running.ends, SECONDS, self.folder) / 1000}

    def redis(self, running, _hosts):
        return {f"redis{count}": rate / 1000 for count, rate in databases.redis(running.ends).items()}

    def line(self, running, hosts):
        """Measures a slow line. Datagrams wait for no reply, so they do without its delay, which could not keep up with them."""
        with wires.shaped(hosts):
            figures = {"line_udp64": datagrams(running.ends, TCP_SECONDS)}
        with wires.long_line(hosts):
            return figures | {"line_tcp": gbps(iperf(running.ends, LINE_SECONDS, "--omit", 1)) * 1000}

    def busy(self, running, _hosts):
        with services.busy_machine():
            return {"busy_tcp": gbps(iperf(running.ends, SECONDS)), "busy_udp64": datagrams(running.ends)}

    def idle(self, pids):
        """Measures the processor time of the busiest idle node, as a percentage of one processor."""
        def running(pid):
            # /proc/PID/stat is too inaccurate for an idle daemon.
            return sum(int(task.read_text(encoding="ascii").split()[0]) for task in Path(f"/proc/{pid}/task").glob("*/schedstat"))

        before = [running(pid) for pid in pids]
        time.sleep(IDLE_SECONDS)
        return {"idle": max(running(pid) - earlier for pid, earlier in zip(pids, before)) / 1e7 / IDLE_SECONDS}

    def relay(self, paths):
        """Measures TCP through a relay, and for comparison TCP without one."""
        return {name: gbps(iperf(ends, TCP_SECONDS)) for name, ends in paths.items()}


def datagrams(ends, seconds=SECONDS):
    """Sends 64-byte datagrams as fast as possible, and returns the thousands that arrive each second."""
    received = iperf(ends, seconds, "--udp", "--length", 64, "--bitrate", 0)["sum_received"]
    return received["bytes"] / 64 / received["seconds"] / 1000


def round_trips(ends):
    """Returns the round-trip times of pings in microseconds."""
    with inside(ends.a):
        text = run("ping", "-n", "-i", PING_INTERVAL, "-c", PINGS, "-w", 20, ends.address)
    times = [float(line.split("time=")[1].split()[0]) * 1000 for line in text.splitlines() if "time=" in line]
    if len(times) < PINGS / 2:
        raise Failed(f"only {len(times)} of {PINGS} pings were answered")
    return times


def start_idle(lab):
    """Starts a mesh of three nodes with a Pod each, without traffic."""
    lab.start()
    for host in (1, 2, 3):
        lab.pod(host)
    wait_until(20, "the three idle nodes did not find each other", lab.is_meshed)
    return [lab.pid(host) for host in (1, 2, 3)]


def start_relay(lab, folder):
    """Starts three hosts in a line, so that h2 relays between h1 and h3. Returns the direct and the relayed path."""
    wires.cut_batches(lab)
    lab.start()
    lab.pod(1)
    apply(lab, folder, policies(TABLE_POLICIES), TABLE_POLICIES, (1, 2, 3))
    paths = {name: Ends(lab.namespace(1, "a"), lab.namespace(host, "a"), lab.pod(host)) for name, host in (("direct", 2), ("relayed", 3))}
    for name, ends in paths.items():
        wait_until(30, f"no ping succeeded on the {name} path", answers, ends)
    return paths


def start_systems(stack, names, baseline, folder):
    """Starts systems, and the build of Weft in `baseline` if there is one. Returns those that run with their hosts, and why the others do not."""
    if baseline:
        systems.SYSTEMS["baseline"] = (functools.partial(systems.weft, programs=baseline.resolve()), "baseline", "weft")
        if "vxlan" in names:
            start = functools.partial(systems.weft_trusted, transport="vxlan", programs=baseline.resolve())
            systems.SYSTEMS["baselinevxlan"] = (start, "baseline, VXLAN", "weft")
    running, absent = {}, {}
    say("Starting")
    for name in filter([*names, "baseline", "baselinevxlan"].__contains__, systems.SYSTEMS):
        with contextlib.ExitStack() as attempt:
            try:
                hosts = attempt.enter_context(wires.Cabled(name, folder))
                found = systems.SYSTEMS[name][0](hosts)
                wait_until(20, "no ping succeeded within 20 s", answers, found.ends)
                running[name] = found, hosts
                stack.push(attempt.pop_all())
                say(f"  {systems.SYSTEMS[name][1]} {found.version}")
            except Failed as error:
                absent[name] = error
                say(f"  {systems.SYSTEMS[name][1]}: skipped, because {error}")
    if not running or "weft" in absent:
        raise Failed(f"weft could not start: {absent.get('weft')}" if "weft" in absent else "none of the systems could start")
    return running, absent


def bench(given, folder):
    if not given.no_install:
        systems.install()
    build(folder)
    busy, measured = percent_busy(), Bench(folder)
    with contextlib.ExitStack() as stack:
        running, absent = start_systems(stack, given.only, given.baseline, folder)
        has_weft = "weft" in running
        relay = start_relay(stack.enter_context(Lab("relay", 3, "line")), folder) if has_weft and "relay" in given.measures else None
        idle = start_idle(stack.enter_context(Lab("idle", 3))) if has_weft and "idle" in given.measures else None
        for turn in range(1, given.rounds + 1):
            begun = time.monotonic()
            # Each measurement is run for all systems before the next one starts, so that results to compare are measured
            # within seconds. The order alternates, so that no system always follows the same one.
            for measure in filter(given.measures.__contains__, MEASURES[:-2]):
                for name in list(running)[::1 if turn % 2 else -1]:
                    if measure not in CLOSE_UP or name in RIVALS:
                        measured.measure(turn, measure, name, *running[name])
            if relay:
                measured.measure(turn, "relay", "weft", relay)
            say(f"  round {turn} of {given.rounds} took {time.monotonic() - begun:.0f} s")
        if idle:
            measured.measure(1, "idle", "weft", idle)
    return page(measured, running, absent, busy, given.rounds, (folder / "bin/weft").stat().st_mtime)


def page(measured, running, absent, busy, rounds, built):
    """Creates the report."""
    own = Path("/proc/sys/net/ipv4/tcp_congestion_control").read_text(encoding="ascii").strip()
    report = Report(
        "dataplane", "Performance of the data plane",
        f"Each of {rounds} interleaved rounds had {TCP_SECONDS} s of one TCP stream, about {SECONDS} s of each other load, and {PINGS} pings at 2 ms. Daemons, "
        "load generator, switch and both ends share the processors. Differences under 20 % are not significant, except on the slow line.",
        busy, built=time.strftime("%Y-%m-%dT%H:%MZ", time.gmtime(built)), iperf3=run("iperf3", "--version").split()[1], congestion_control=own,
    )

    def present(measures):
        return {key: measure for key, measure in measures.items() if any(figure == key for _, figure in measured.results)}

    def table(title, measures, about, plot):
        keys = present(measures)
        rows = [([systems.SYSTEMS[name][1]], [measured.values(name, key) for key in keys], systems.SYSTEMS[name][2]) for name in running]
        if keys:
            report.table(title, ["system"], list(keys.values()), [row for row in rows if any(row[1])], about, [measures[key].name for key in plot])

    table("Results", THROUGHPUT, "Medians, with the minimum and maximum of all rounds in parentheses.", ("tcp", "udp64"))
    table("", COST, "", ("cpu", "ping"))
    table("Databases", SERVICES, "`redis-benchmark` sends GET on this number of connections. For short connections, wrk fetches two bytes from nginx on a "
          f"new one each time, {services.PARALLEL} at once.", ("redis8", "redis50"))
    table("On a slow line", LINE, f"The switch has `{wires.LINE}` in each direction. TCP also has a round trip of {wires.LINE_ROUND_TRIP * 1000:.0f} ms, and runs for "
          f"{LINE_SECONDS} s after a first second that does not count.", ())
    table("On a busy machine", BUSY, f"{services.SPINNERS} other processes for each processor compute all the time.", ())

    compared = {key: measure for key, measure in present(THROUGHPUT | COST | SERVICES | LINE | BUSY).items() if "cpu" not in key}
    pairs = [*(("weft", other) for other in ("nebula", "wggo", "baseline")), ("vxlan", "flannel"), ("routes", "flannel"), ("vxlan", "baselinevxlan")]
    pairs = [pair for pair in pairs if set(pair) <= set(running)]
    report.table(
        "Ratios", [""], [Measure(" / ".join(systems.SYSTEMS[name][1] for name in pair), digits=2) for pair in pairs],
        [([measure.name], [measured.ratio((one, key), (other, key)) for one, other in pairs]) for key, measure in compared.items()],
        "Medians of the rounds' ratios. For pings and memory, less is better.",
    )
    report.figure("TCP through one relay / direct", measured.ratio(("weft", "relayed"), ("weft", "direct")))
    report.figure("idle CPU of a daemon, 3 nodes", next(iter(measured.values("weft", "idle")), None), "%", 3)

    report.note("## Systems")
    report.note("\n".join([
        *(f"- {systems.SYSTEMS[name][1]}: {system.version}" for name, (system, _) in running.items()),
        *(f"- {systems.SYSTEMS[name][1]}: absent, {reason}" for name, reason in absent.items()),
        *(f"- missing result: {error} (rounds: {count})" for error, count in measured.errors.items()),
    ]))
    report.note(
        "The hosts are network namespaces at a bridge (MTU 1500). Each cuts its batches into single packets, and joins those that it receives, on the same "
        "processors as all else; `scripts/lib/bench/wires.py` has the settings. Each overlay runs between two Pods behind bridges, on hosts that masquerade, with its default "
        f"settings except for addresses and keys. Nebula has its offloads, buffers of 8 MiB and an MTU of 1420. Only Weft has policies: {TABLE_POLICIES}, one of which selects and "
        "allows these Pods. The processor time is that of the run with one TCP stream, for both ends together, per GB (10^9 bytes) received: from `/proc/stat` "
        "for the whole machine and from `/proc/PID/stat` for the daemons. The memory is the resident size of the larger daemon after this run. In the overload "
        "tests, the sender sends as fast as possible, and the result is the throughput at the receiver.",
    )
    return report
