"""the bytes of an idle node, an upload on a slow line, and the change between two uplinks

Bytes are counted in both directions, from the IP header on. All idle meshes run at the same time.
"""

import argparse
import contextlib
import re
import statistics
import time
from collections.abc import Callable
from pathlib import Path

import systems
from failover import longest_pauses
from lab import (
    Ends,
    Failed,
    Lab,
    answers,
    build,
    iperf,
    percent_busy,
    percentile,
    say,
    start,
    wait_until,
)
from report import Measure, Report
from wires import delayed, shell

NODES = 20
# The time for the first rounds of gossip and hole punching, in seconds.
SETTLING = 150
UPLOAD_SECONDS = 30
LINE = "tbf rate 256kbit burst 3000 limit 32k"
UPLINK_RATE = "250kbit"
# A twentieth of what the line can carry in five seconds, in both directions.
QUIET_BYTES = 16_000


def flags(parser: argparse.ArgumentParser, number: Callable[[int, int], Callable[[str], int]]) -> None:
    parser.add_argument("--seconds", type=number(10, 86400), default=360, help="time for which idle bytes are counted (default: 360)")


def router(lab: Lab, host: int) -> str:
    return f"weft-{lab.tag}-r{host}"


def launch(lab: Lab, hosts: range) -> None:
    for host in hosts:
        lab("launch", host, *(["--ipalloc-init", "founder"] if host == 1 else ["h1"]), "--workers", 1)
    wait_until(90, "the nodes do not connect", lambda: lab.status(hosts[-1])["router"]["connections"]["established"] == hosts[-1] - 1)
    lab.pod(hosts[-1])


def metered_sites(lab: Lab) -> None:
    """Starts three metered nodes behind NATs. The second is the gateway to a LAN that it shares with the third."""
    alone, gateway, neighbour = range(NODES + 1, NODES + 4)
    for host in (alone, gateway, neighbour):
        lab("nat", host, "restricted")
    shell(lab.namespace(gateway), f"ip link add lan0 up type veth peer name lan0 netns {lab.namespace(neighbour)}; ip address add 172.20.0.2/24 dev lan0")
    shell(lab.namespace(neighbour), "ip link set lan0 up; ip address add 172.20.0.3/24 dev lan0")
    for host in (alone, gateway, neighbour):
        lab("launch", host, "h1", "--metered", "on", "--workers", 1, *(["--gateway-to", "172.20.0.0/24"] if host == gateway else []))
    wait_until(90, "the nodes of the LAN do not connect", lambda: any(it["address"].startswith("172.20.0.3:") for it in lab.status(gateway, "connections")))


def rivals(stack: contextlib.ExitStack, folder: Path) -> dict[tuple[str, str], str]:
    """Starts other networks with their settings for a host behind NAT, and returns the namespaces of these hosts."""
    nebula, wireguard = (stack.enter_context(systems.Hosts(name, folder)) for name in ("nebula", "wg"))
    running = {"wireguard-go": systems.wireguard_current(wireguard)}
    try:
        running["Nebula"] = systems.nebula(nebula, behind_nat=True)
    except Failed as error:
        say(f"  Nebula: skipped, because {error}")
    shell(wireguard.namespace(2), 'link=$(wg show interfaces | tr " " "\\n" | grep "h2$"); wg set "$link" peer "$(wg show "$link" peers)" persistent-keepalive 25')
    for one in running.values():
        wait_until(20, "another network does not work", answers, one.ends)
    return {(f"{name} {one.version}", "2 nodes"): one.ends.b for name, one in running.items()}


def idle_bytes(report: Report, folder: Path, seconds: int) -> None:
    with contextlib.ExitStack() as stack:
        two, far, full, star = (stack.enter_context(Lab(*it)) for it in (("two", 2), ("far", 2), ("full", NODES + 3), ("star", NODES, "star")))
        stack.enter_context(delayed(far, 2, 0.5))
        stack.enter_context(delayed(full, 2, 0.5))
        for lab in (two, far, full, star):
            launch(lab, range(1, min(lab.hosts, NODES) + 1))
        metered_sites(full)
        equal, relayed = ([lab.namespace(host) for host in range(first, NODES + 1)] for lab, first in ((full, 3), (star, 2)))
        weft = {
            "2 nodes": ([two.namespace(2)], 10), "2 nodes, round trip of 1 s": ([far.namespace(2)], 10),
            "20 nodes": (equal, 30), "20 nodes, round trip of 1 s": ([full.namespace(2)], 30),
            "20 nodes, all relayed": (relayed, 30), "the relay of those": ([star.namespace(1)], 30),
            "metered, among 20 others": ([full.namespace(NODES + 1)], 2),
            "metered, a gateway with a neighbour in its LAN": ([full.namespace(NODES + 2)], 2),
        }
        rows = {("Weft", name): namespaces for name, (namespaces, _) in weft.items()} | {name: [it] for name, it in rivals(stack, folder).items()}
        hosts = [namespace for namespaces in rows.values() for namespace in namespaces]
        say(f"Counting the bytes of idle nodes, after {SETTLING} s for {seconds} s")
        time.sleep(SETTLING)
        for namespace in hosts:
            chains = (f"chain {hook} {{ type filter hook {hook} priority 0; {way} eth0 meta l4proto udp counter; }};" for hook, way in (("input", "iifname"), ("output", "oifname")))
            shell(namespace, f"nft 'table inet bytes {{ {' '.join(chains)} }}'")
        time.sleep(seconds)
        daily = {it: sum(map(int, re.findall(r"bytes (\d+)", shell(it, "nft list table inet bytes")))) * 0.0864 / seconds for it in hosts}
    figures = {name: [daily[it] for it in namespaces] for name, namespaces in rows.items()}
    report.table("An idle node", ["network", "mesh"], [Measure("median", "MB a day", 1), Measure("highest", "MB a day", 1)],
                 [(name, [statistics.median(values), max(values)]) for name, values in figures.items()],
                 f"Counted in both directions for {seconds} s, on all nodes that a row describes. Nodes differ by the number of others that they watch. "
                 "wireguard-go has a keep-alive every 25 s." + " Nebula has a lighthouse and `punchy`." * any("Nebula" in name for name, _ in rows))
    for name, (_, limit) in weft.items():
        report.check(f"idle, {name}", max(figures["Weft", name]), limit, unit="MB a day", digits=1)


def upload(ends: Ends, pinging: Ends, log: Path) -> list[float]:
    """Returns the rate of an upload in kbit/s, and by how many milliseconds it delays 95 % of the pings between other ends."""
    def times(text: str) -> list[float]:
        return [float(it) for it in re.findall(r"time=([\d.]+)", text)]

    idle = min(times(shell(pinging.a, f"ping -nc 5 -i 0.2 {pinging.address}")))
    with log.open("wb") as file:
        ping = start(pinging.a, "ping", "-n", "-i", 0.5, "-w", UPLOAD_SECONDS, pinging.address, log=file)
        rate = iperf(ends, UPLOAD_SECONDS, "--congestion", "cubic", "--length", 4096, "--window", "32K")["sum_received"]["bits_per_second"] / 1000
        ping.wait()
    loaded = times(log.read_text(encoding="ascii"))
    # The line may still have been busy before the upload.
    return [rate, percentile(loaded, 0.95) - min(idle, *loaded)]


def carried(lab: Lab) -> int:
    """Returns the bytes that the slow line has carried so far, in both directions."""
    return sum(map(int, re.findall(r"qdisc tbf .*\n Sent (\d+)", shell(router(lab, NODES), "tc -s qdisc"))))


def await_quiet(lab: Lab, event: str) -> int:
    """Waits until the slow line has been nearly idle for five seconds. Returns the bytes that it has carried so far."""
    def is_quiet() -> bool:
        before = carried(lab)
        time.sleep(5)
        return carried(lab) - before < QUIET_BYTES

    wait_until(120, f"the nodes keep the line busy after {event}", is_quiet)
    return carried(lab)


def slow_line(report: Report, folder: Path) -> None:
    say("Uploading on a slow line")
    with Lab("slow", NODES) as lab:
        lab("nat", NODES, "restricted")
        launch(lab, range(1, NODES + 1))
        hub = lab.pod(1)
        lab.pod(NODES, "b")
        for interface in ("eth0", "lan"):
            shell(router(lab, NODES), f"tc qdisc add dev {interface} root {LINE}")
        uploading, pinging = (Ends(lab.namespace(NODES, pod), lab.namespace(1, "a"), hub) for pod in "ab")
        await_quiet(lab, "their start")
        rows = {"Weft": upload(uploading, pinging, folder / "pings")}
        lab("kill", NODES)
        time.sleep(5)
        hosts = Ends(lab.namespace(NODES), lab.namespace(1), "10.99.0.1")
        rows["without Weft"] = upload(hosts, hosts, folder / "pings")
        # The line does not fall quiet here, because the other nodes dial the missing one.
        before, begun = carried(lab), time.monotonic()
        lab("launch", NODES, "h1", "--uplink-rate", UPLINK_RATE)
        wait_until(90, "the node does not return", lab.is_meshed)
        # Until then, pings wait behind the node's own traffic, which bypasses the queue.
        restart = [(await_quiet(lab, "a restart") - before) / 1e6, time.monotonic() - begun - 5]
        rows[f"Weft, uplink-rate {UPLINK_RATE}"] = upload(uploading, pinging, folder / "pings")
    report.table("An upload on a slow line", ["network"], [Measure("upload", "kbit/s", 0, "more"), Measure("delay of another Pod's pings", "ms")],
                 [([name], values) for name, values in rows.items()],
                 f"One of {NODES} nodes is behind `{LINE}`. TCP sends for {UPLOAD_SECONDS} s. The delay is the 95th percentile, less the shortest round trip.")
    report.table("A restart on that line", ["network"], [Measure("traffic", "MB", 1), Measure("until the line is quiet", "s")], [(["Weft"], restart)],
                 "The node connects to all others again, and fetches their records. Each upload with Weft begins on a quiet line. During that without Weft, the other nodes dial the missing one.")
    report.check("upload, divided by that without Weft", rows["Weft"][0] / rows["without Weft"][0], 0.85, better="more")
    report.check("delay of pings with uplink-rate", rows[f"Weft, uplink-rate {UPLINK_RATE}"][1], 150, unit="ms", digits=0)


def two_uplinks(report: Report) -> None:
    say("Changing between two uplinks")
    with Lab("lte", 4) as lab:
        for host in (2, 3, 4):
            lab("nat", host, "restricted")
        edge = lab.namespace(3)
        shell(router(lab, 4), f"ip link add lte up type veth peer name wwan0 netns {edge}; ip address add 192.168.8.1/24 dev lte")
        shell(edge, "ip address add 192.168.8.2/24 dev wwan0; ip link set wwan0 up; ip route add default via 192.168.8.1 metric 700; "
              "sysctl -qw net.ipv4.conf.all.rp_filter=2")
        launch(lab, range(1, 4))
        pods = [(lab.namespace(host, "b"), lab.pod(host, "b")) for host in (1, 2, 3)]
        rows = []
        for name, change in (("the fibre fails", "ip link set eth0 down"), ("it returns", "ip link set eth0 up; ip route add default via 192.168.3.1"),
                             ("LTE goes down", "ip link set wwan0 down")):
            def apply(change: str = change) -> None:
                shell(edge, change)

            wait_until(90, "the paths are not direct", lambda: all(it["path"] == "direct" for it in lab.status(3, "connections")))
            rows.append(([name], longest_pauses(pods, apply)))
    report.table("Two uplinks", ["change"], [Measure("ping", "s", 2), Measure("TCP", "s", 2)], rows,
                 "A host has two uplinks with NAT. Its Pod talks with those of a public node and of one behind NAT. The table has the longest time without a reply.")
    report.check("longest pause", max(max(pauses) for _, pauses in rows), 3, unit="s")


def bench(given: argparse.Namespace, folder: Path) -> Report:
    build(folder)
    systems.install()
    report = Report("links", "Slow, metered and double uplinks", "All hosts share the processors.", percent_busy())
    two_uplinks(report)
    slow_line(report, folder)
    idle_bytes(report, folder, given.seconds)
    return report
