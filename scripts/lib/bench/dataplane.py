"""throughput, latency, processor time and memory of Weft and other encrypted overlay networks

Each system runs between two network namespaces that are connected by a veth pair. Weft runs between two Pods, with 100
policies in force. tinc is Debian's package, and the other systems are built from their newest releases. If Go cannot build
Nebula, set WEFT_BENCH_NEBULA to a directory with nebula and nebula-cert.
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
from lab import TICKS, Ends, Failed, Lab, answers, build, gbps, inside, iperf, machine_busy, percent_busy, percentile, run, say, wait_until
from policies import TABLE_POLICIES, apply, policies
from report import Measure, Report

# The rate of the measurement `paced`, in thousands of 64-byte datagrams per second. All systems can reach it.
PACED_KPPS = 40
PING_INTERVAL = 0.002

THROUGHPUT = {
    "tcp": Measure("TCP, 1 stream", "Gbit/s", 2, "more"),
    "tcp4": Measure("4 streams", "Gbit/s", 2, "more"),
    "reverse": Measure("reverse", "Gbit/s", 2, "more"),
    "both": Measure("both ways at once", "Gbit/s", 2, "more"),
    "udp64": Measure("UDP 64 B, overload", "kpps", 0, "more"),
    "paced": Measure(f"UDP 64 B, {PACED_KPPS} kpps", "% lost", 3),
    "udp1200": Measure("UDP 1,200 B, overload", "Gbit/s", 2, "more"),
}
SERVICES = {
    "requests": Measure("requests on one connection", "1,000/s", 1, "more"),
    "connections": Measure("short connections", "1,000/s", 1, "more"),
}
# The measurements of databases, by the name of their figures.
QUERIES = {
    **{f"redis{count}": f"Redis, {count}" for count in databases.REDIS_CLIENTS},
    **{f"postgres{count}": f"PostgreSQL, {count}" for count in databases.POSTGRES_CLIENTS},
}
QUERY_RATES = {key: Measure(name, "1,000/s", 1, "more") for key, name in QUERIES.items()}
QUERY_TIMES = {f"{key}_p99": Measure(f"{name}, p99", "µs") for key, name in QUERIES.items()}
# The measurements that are repeated while other programs use all processors.
BUSY = {f"busy_{key}": measure._replace(name=f"busy: {measure.name}") for key, measure in {
    "tcp": THROUGHPUT["tcp"], "udp64": THROUGHPUT["udp64"], "ping": Measure("ping, median", "µs"), **SERVICES}.items()}
COST = {
    "ping": Measure("ping, median", "µs"),
    "ping_p99": Measure("ping, p99", "µs"),
    "loaded_p99": Measure("ping beside a stream, p99", "µs"),
    "cpu": Measure("CPU, machine", "s/GB", 2),
    "daemon_cpu": Measure("CPU, daemons", "s/GB", 2),
    "memory": Measure("memory of a daemon", "MiB", 1),
}
MEASURES = ("tcp", "tcp4", "reverse", "both", "udp64", "paced", "udp1200", "ping", "loaded", *SERVICES, "redis", "postgres", "busy", "idle", "relay")
# The measurements and systems on which the main ratios depend. They get more rounds.
MAIN_MEASURES = ("tcp", "udp64", "ping", "loaded", "redis", "postgres")
MAIN_SYSTEMS = ("flannel", "wggopods", "nebulapods", "weft", "weftvxlan", "baseline", "baselinevxlan")


def flags(parser, number):
    def names(valid):
        def parse(text):
            unknown = set(text.split(",")) - set(valid)
            if unknown:
                raise argparse.ArgumentTypeError(f"unknown: {' '.join(unknown)}; use one of: {' '.join(valid)}")
            return text.split(",")
        return parse

    parser.add_argument("--quick", action="store_true", help="runs one short round, which takes a few minutes instead of most of an hour. The results are less accurate")
    parser.add_argument("--rounds", type=number(1, 99), help="number of rounds (default: 3, or 1 with --quick). The results are medians over all rounds")
    parser.add_argument("--main-rounds", type=number(1, 99), metavar="N", help="number of rounds for the main ratios, if it is greater (default: 10, or that of --rounds)")
    parser.add_argument("--only", type=names(systems.SYSTEMS), metavar="NAME,..", default=list(systems.SYSTEMS), help="measures only these systems: " + " ".join(systems.SYSTEMS))
    parser.add_argument("--baseline", type=Path, metavar="DIR", help="also measures another build of Weft, whose programs are in DIR, and compares the two")
    parser.add_argument("--measures", type=names(MEASURES), metavar="M,..", default=MEASURES, help="runs only these measurements: " + " ".join(MEASURES))
    parser.add_argument("--out", type=Path, metavar="DIR", help="writes the results to DIR (default: a new directory in /tmp)")
    parser.add_argument("--no-install", action="store_true", help="does not install or build other systems. Missing ones are skipped")


class Bench:
    """Measures the running systems, and collects the results of all rounds."""

    def __init__(self, quick, folder, stack):
        self.tcp_seconds, self.seconds, self.pings, self.idle_seconds = (1, 1, 250, 10) if quick else (5, 3, 1000, 20)
        self.folder = folder
        self.database = functools.cache(lambda: databases.Postgres(stack))
        self.results = collections.defaultdict(list)
        self.errors = collections.Counter()

    def measure(self, measure, system, running):
        """Runs one measurement of a system. A missing result does not end the benchmark."""
        try:
            for figure, value in getattr(self, measure)(running).items():
                self.results[system, figure].append(value)
        except (Failed, KeyError, ZeroDivisionError) as error:
            say(f"  {system}, {measure}: {error}")
            self.errors[f"{systems.SYSTEMS[system][1]}, {measure}: {error}"] += 1

    def tcp(self, running):
        """Measures one TCP stream, with its processor time and memory. It runs longer than the others, so that these are accurate."""
        def daemon_ticks():
            # The second field is the command in parentheses and may contain spaces.
            fields = [Path(f"/proc/{pid}/stat").read_text(encoding="utf-8").rsplit(") ", 1)[1].split() for pid in running.daemons]
            return sum(int(each[11]) + int(each[12]) for each in fields)

        machine, daemons = machine_busy(), daemon_ticks()
        end = iperf(running.ends, self.tcp_seconds)
        machine, daemons = machine_busy() - machine, daemon_ticks() - daemons
        gigabytes = end["sum_received"]["bytes"] / 1e9
        figures = {"tcp": gbps(end), "cpu": machine / TICKS / gigabytes}
        if running.daemons:
            figures["daemon_cpu"] = daemons / TICKS / gigabytes
            figures["memory"] = max(int(run("ps", "-o", "rss=", "-p", pid)) for pid in running.daemons) / 1024
        return figures

    def tcp4(self, running):
        return {"tcp4": gbps(iperf(running.ends, self.seconds, "--parallel", 4))}

    def reverse(self, running):
        return {"reverse": gbps(iperf(running.ends, self.seconds, "--reverse"))}

    def both(self, running):
        end = iperf(running.ends, self.seconds, "--bidir")
        return {"both": gbps(end) + end["sum_received_bidir_reverse"]["bits_per_second"] / 1e9}

    def udp64(self, running):
        """Sends 64-byte datagrams as fast as possible, and measures the number that arrives."""
        received = iperf(running.ends, self.seconds, "--udp", "--length", 64, "--bitrate", 0)["sum_received"]
        return {"udp64": received["bytes"] / 64 / received["seconds"] / 1000}

    def udp1200(self, running):
        """Does the same with large datagrams, which no system has to fragment."""
        return {"udp1200": gbps(iperf(running.ends, self.seconds, "--udp", "--length", 1200, "--bitrate", 0))}

    def paced(self, running):
        """Measures the loss of 64-byte datagrams at a fixed rate."""
        end = iperf(running.ends, self.seconds, "--udp", "--length", 64, "--bitrate", f"{PACED_KPPS * 64 * 8}k")
        return {"paced": end["sum"]["lost_packets"] / end["sum"]["packets"] * 100, "sent": end["sum_sent"]["packets"] / end["sum_sent"]["seconds"] / 1000}

    def round_trips(self, running):
        """Returns the round-trip times of pings in microseconds."""
        with inside(running.ends.a):
            text = run("ping", "-n", "-i", PING_INTERVAL, "-c", self.pings, "-w", 20, running.ends.address)
        times = [float(line.split("time=")[1].split()[0]) * 1000 for line in text.splitlines() if "time=" in line]
        if len(times) < self.pings / 2:
            raise Failed(f"only {len(times)} of {self.pings} pings were answered")
        return times

    def ping(self, running):
        times = self.round_trips(running)
        return {"ping": statistics.median(times), "ping_p99": percentile(times, 0.99)}

    def loaded(self, running):
        """Measures pings during a TCP stream."""
        with concurrent.futures.ThreadPoolExecutor() as pool:
            stream = pool.submit(iperf, running.ends, int(self.pings * PING_INTERVAL) + 3)
            # TCP needs the first part of a second for its slow start.
            time.sleep(1)
            times = self.round_trips(running)
            stream.result()
        return {"loaded_p99": percentile(times, 0.99)}

    def requests(self, running):
        return {"requests": services.requests(running.ends, self.seconds, self.folder, is_kept=True) / 1000}

    def connections(self, running):
        return {"connections": services.requests(running.ends, self.seconds, self.folder, is_kept=False) / 1000}

    def redis(self, running):
        return query_figures("redis", databases.redis(running.ends, self.seconds))

    def postgres(self, running):
        return query_figures("postgres", self.database().measure(running.ends, self.seconds))

    def busy(self, running):
        with services.busy_machine():
            figures = {key: getattr(self, key.removeprefix("busy_"))(running) for key in BUSY}
        return {key: all[key.removeprefix("busy_")] for key, all in figures.items()}

    def idle(self, pids):
        """Measures the processor time of the busiest idle node, as a percentage of one processor."""
        def running(pid):
            # /proc/PID/stat is too inaccurate for an idle daemon.
            return sum(int(task.read_text(encoding="ascii").split()[0]) for task in Path(f"/proc/{pid}/task").glob("*/schedstat"))

        before = [running(pid) for pid in pids]
        time.sleep(self.idle_seconds)
        return {"idle": max(running(pid) - earlier for pid, earlier in zip(pids, before)) / 1e7 / self.idle_seconds}

    def relay(self, paths):
        """Measures TCP through a relay, and for comparison TCP without one."""
        return {name: gbps(iperf(ends, self.tcp_seconds)) for name, ends in paths.items()}


def query_figures(name: str, results: dict[int, databases.Result]) -> dict[str, float]:
    """Returns the figures of a database, from its results for each number of connections."""
    rates = {f"{name}{count}": result.rate / 1000 for count, result in results.items()}
    return rates | {f"{name}{count}_p99": result.p99 for count, result in results.items()}


def start_idle(lab):
    """Starts a mesh of three nodes with a Pod each, without traffic."""
    lab.start()
    for host in (1, 2, 3):
        lab.pod(host)
    wait_until(20, "the three idle nodes did not find each other", lab.is_meshed)
    return [lab.pid(host) for host in (1, 2, 3)]


def start_relay(lab, folder):
    """Starts three hosts in a line, so that h2 relays between h1 and h3. Returns the direct and the relayed path."""
    lab.start()
    lab.pod(1)
    apply(lab, folder, policies(TABLE_POLICIES), TABLE_POLICIES, (1, 2, 3))
    paths = {name: Ends(lab.namespace(1, "a"), lab.namespace(host, "a"), lab.pod(host)) for name, host in (("direct", 2), ("relayed", 3))}
    for name, ends in paths.items():
        wait_until(30, f"no ping succeeded on the {name} path", answers, ends)
    return paths


def start_systems(stack, names, baseline, folder):
    """Starts systems, and the build of Weft in `baseline` if there is one. Returns those that run, and why the others do not."""
    if baseline:
        systems.SYSTEMS["baseline"] = (functools.partial(systems.weft, programs=baseline.resolve()), "weft, baseline", "weft")
        if "weftvxlan" in names:
            start = functools.partial(systems.weft_trusted, transport="vxlan", programs=baseline.resolve())
            systems.SYSTEMS["baselinevxlan"] = (start, "weft, VXLAN, baseline", "weft")
    running, absent = {}, {}
    say("Starting")
    for name in filter([*names, "baseline", "baselinevxlan"].__contains__, systems.SYSTEMS):
        with contextlib.ExitStack() as attempt:
            try:
                found = systems.SYSTEMS[name][0](attempt.enter_context(systems.Hosts(name, folder)))
                wait_until(20, "no ping succeeded within 20 s", answers, found.ends)
                running[name] = found
                stack.push(attempt.pop_all())
                say(f"  {systems.SYSTEMS[name][1]} {found.version}")
            except Failed as error:
                absent[name] = error
                say(f"  {systems.SYSTEMS[name][1]}: skipped, because {error}")
    if not running or "weft" in absent:
        raise Failed(f"weft could not start: {absent.get('weft')}" if "weft" in absent else "none of the systems could start")
    return running, absent


def bench(given, folder):
    rounds = given.rounds or (1 if given.quick else 3)
    main_rounds = max(rounds, given.main_rounds or (rounds if given.quick or given.rounds else 10))
    if not given.no_install:
        systems.install()
    build(folder)
    busy = percent_busy()
    with contextlib.ExitStack() as stack:
        measured = Bench(given.quick, folder, stack)
        running, absent = start_systems(stack, given.only, given.baseline, folder)
        extra = {}
        if "weft" in running and "idle" in given.measures:
            extra["idle"] = start_idle(stack.enter_context(Lab("idle", 3)))
        if "weft" in running and "relay" in given.measures:
            extra["relay"] = start_relay(stack.enter_context(Lab("relay", 3, "line")), folder)
        for turn in range(1, main_rounds + 1):
            begun = time.monotonic()
            # Each measurement is run for all systems before the next one starts, so that results to compare are measured
            # within a minute or two.
            for measure in MEASURES[:-2]:
                if measure in given.measures and (turn <= rounds or measure in MAIN_MEASURES):
                    for name, system in running.items():
                        if turn <= rounds or name in MAIN_SYSTEMS:
                            measured.measure(measure, name, system)
            for measure, target in extra.items():
                measured.measure(measure, "weft", target)
            say(f"  round {turn} of {main_rounds} took {time.monotonic() - begun:.0f} s")
    return page(measured, running, absent, busy, (rounds, main_rounds), (folder / "bin/weft").stat().st_mtime)


def page(measured, running, absent, busy, rounds, built):
    """Creates the report."""
    results = measured.results
    own = Path("/proc/sys/net/ipv4/tcp_congestion_control").read_text(encoding="ascii").strip()
    report = Report(
        "dataplane", "Performance of the data plane",
        f"TCP with one stream ran {measured.tcp_seconds} s, other throughput {measured.seconds} s, and there were {measured.pings} pings at 2 ms, in "
        f"{rounds[0]} interleaved rounds. Weft, encrypted and with VXLAN, any baseline, Flannel's layout and the peers between Pods had {rounds[1]} rounds "
        "for one stream, 64-byte datagrams, pings and databases, as had the relay and the idle daemon. Daemons, load generator and both ends share the processors. Differences under 20 % are not significant.",
        busy, built=time.strftime("%Y-%m-%dT%H:%MZ", time.gmtime(built)), iperf3=run("iperf3", "--version").split()[1], congestion_control=own,
    )

    def table(title, measures, about, plot):
        present = {key: measure for key, measure in measures.items() if any(figure == key for _, figure in results)}
        rows = [([systems.SYSTEMS[name][1]], [results.get((name, key), []) for key in present], systems.SYSTEMS[name][2]) for name in running]
        if present:
            report.table(title, ["system"], list(present.values()), rows, about, [measures[key].name for key in plot])

    table("Results", THROUGHPUT, "Medians, with the minimum and maximum of all rounds in parentheses.", ("tcp", "tcp4", "udp64", "udp1200"))
    table("", COST, "", ("cpu", "ping", "ping_p99", "loaded_p99"))
    table("Services", SERVICES, f"wrk fetches two bytes from nginx, on one connection, or on a new one each time with {services.PARALLEL} at once.", tuple(SERVICES))
    table("Databases", QUERY_RATES, "`redis-benchmark` sends GET, and `pgbench` a prepared SELECT of one row. The number is that of the connections.", ("redis8", "postgres8"))
    table("", QUERY_TIMES, "", ())
    table("On a busy machine", BUSY, f"{services.SPINNERS} other processes for each processor compute all the time.", ())

    def median(system, figure):
        values = results.get((system, figure))
        return statistics.median(values) if values else None

    def ratio(system, figure, base):
        """Returns the ratio of a system's median to that of another one, over the rounds that both had."""
        both = list(zip(results.get((system, figure), ()), results.get((base, figure), ())))
        value, other = map(statistics.median, zip(*both)) if both else (None, None)
        return value / other if other else None

    every = {**THROUGHPUT, **SERVICES, **QUERY_RATES, **COST, **BUSY}
    compared = [key for key in ("tcp", "udp64", "ping", *SERVICES, *QUERY_RATES, *BUSY) if median("weft", key) is not None]
    pairs = [*(("weft", other) for other in ("nebulapods", "nebula", "wggopods", "wggo", "baseline")), ("weftvxlan", "flannel"), ("weftroutes", "flannel"), ("weftvxlan", "baselinevxlan"),
             *((other, "weft") for other in ("weftordinary", "weftone", "weftboth"))]
    report.table(
        "Ratios", ["system", "divided by"], [Measure(every[key].name, digits=2) for key in compared],
        [([systems.SYSTEMS[name][1] for name in pair], [ratio(pair[0], key, pair[1]) for key in compared]) for pair in pairs if set(pair) <= set(running)],
        "For ping, less is better.",
    )

    def to_itself(figure, base="tcp"):
        """Compares only the rounds in which both were measured, because the speed of the machine changes."""
        ratios = [other / one for one, other in zip(results.get(("weft", base), ()), results.get(("weft", figure), ())) if one]
        return statistics.median(ratios) if ratios else None

    report.figure("TCP, 4 streams / 1 stream", to_itself("tcp4"))
    report.figure("TCP, reverse / forward", to_itself("reverse"))
    report.figure("TCP through one relay / direct", to_itself("relayed", "direct"))
    report.figure("idle CPU of a daemon, 3 nodes", median("weft", "idle"), "%", 3)

    sent = median("weft", "sent")
    if sent is not None and sent < 0.97 * PACED_KPPS:
        report.note(f"Through Weft, the sender of {PACED_KPPS} kpps reached only {sent:.1f} kpps.")
    report.note("## Systems")
    report.note("\n".join([
        *(f"- {systems.SYSTEMS[name][1]}: {system.version}" for name, system in running.items()),
        *(f"- {systems.SYSTEMS[name][1]}: absent, {reason}" for name, reason in absent.items()),
        *(f"- missing result: {error} (rounds: {count})" for error, count in measured.errors.items()),
    ]))
    report.note(
        "Each system runs between two network namespaces that are connected by a veth pair (MTU 1500), with its default settings except for addresses and "
        f"keys. Nebula has its offloads, buffers of 8 MiB and an MTU of 1420. Pods of other systems are behind a bridge, and all hosts with Pods masquerade. Weft runs between two Pods, through veth, bridge and TAP on either side. It has {TABLE_POLICIES} policies in force, one of which selects and "
        "allows these Pods. The processor time is that of the run with one TCP stream, for both ends together, per GB (10^9 bytes) received: from `/proc/stat` "
        "for the whole machine and from `/proc/PID/stat` for the daemons. The memory is the resident size of the larger daemon after this run. In the overload "
        "tests, the sender sends as fast as possible, and the result is the throughput at the receiver.",
    )
    return report
