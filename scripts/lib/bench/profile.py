"""the distribution of processor time under several loads, measured with perf"""

import re
import shutil
import subprocess
import time

from dataplane import start_relay
from lab import Failed, Lab, build, inside, listens, percent_busy, run, say, start, wait_until
from policies import TABLE_POLICIES
from report import Measure, Report

SECONDS = 5
IPERF = ["iperf3", "-t", str(SECONDS + 2), "-c"]
RELAYED = "the same through a relay"
# The title of each load, the program before the address of the target, and the one after it.
LOADS = {
    "one TCP stream": (IPERF, []),
    RELAYED: (IPERF, []),
    "UDP 64 B, overload": (IPERF, ["-u", "-l", "64", "-b", "0"]),
    "UDP 64 B, 40 kpps": (IPERF, ["-u", "-l", "64", "-b", "20480k"]),
    # With shorter intervals, ping would not sleep between packets.
    "a ping every 20 ms": (["ping", "-q", "-n", "-i", "0.02", "-c", str(50 * (SECONDS + 1))], []),
}
THREADS = ("weft-worker", "iperf3", "ping", "swapper")

# The tasks, with patterns for the names of functions. The first match counts. Kernel functions have no common prefix.
TASKS = (
    ("idle", r"native_safe_halt|cpu_idle|default_idle|cpuidle"),
    ("cipher", r"aes_gcm|aes_hw|aesni|gcm_|gcm128|aead|chacha|poly1305|init_IV"),
    ("copies", r"copy_from_iter|copy_to_iter|copy_from_user|copy_to_user|_copy_(to|from)|memmove|memcpy|rep_movs|copy_user|check_object_size|virt_addr_valid"),
    # Kernels with init_on_alloc, such as Debian's, fill each buffer with zeros before they copy data into it.
    ("clearing buffers", r"post_alloc_hook|prep_new_page|clear_page"),
    ("waking and switching threads", r"finish_task_switch|spin_unlock_irq|sched|try_to_wake|ttwu|wake|enqueue_task|dequeue_task|pick_next|pick_task|poll|select|hrtimer|nanosleep|update_curr|update_load"),
    ("entering the kernel and its interrupts", r"do_syscall_64|entry_SYSCALL|x64_sys|handle_softirqs|irq_exit|asm_sysvec|syscall"),
    ("bridge, netfilter and policies", r"nft_|nf_|^br_|ebt_|ct_|conntrack"),
    ("TAP and veth", r"tun_|veth|virtio_net_hdr"),
    ("segments, checksums and buffers", r"skb|gro_|gso|csum|kmalloc|kmem_cache|kfree|slab|page_|alloc|free_|zap"),
    ("UDP, IP and routes", r"udp|ip_|ip6|fib|inet|dst_|neigh|sock|dev_|net_rx|napi|netif|xmit"),
    ("TCP", r"tcp|bbr|cubic"),
    ("Weft itself", r"weft|std::|core::|alloc::|rust"),
    ("all else", ""),
)


def flags(_parser, _number):
    pass


def shares(samples, by):
    """Returns pairs of a name and its share of the samples in per cent, the largest first."""
    report = run("perf", "report", "--input", samples, "--no-children", "--sort", by, "--field-separator", "|")
    pairs = [line.split("|")[:2] for line in report.splitlines() if "|" in line and not line.startswith("#")]
    # A symbol has perf's mark before its name.
    return [(re.sub(r"^\[.\]\s*", "", name.strip()), float(share.strip().rstrip("%"))) for share, name in pairs]


def added(pairs):
    total = {}
    for name, share in pairs:
        total[name] = total.get(name, 0) + share
    return total


def profile(ends, folder, before, after):
    """Takes samples during a load. Returns the shares of threads, tasks and functions, and the result of the load."""
    server = None
    if before is IPERF:
        server = start(ends.b, "iperf3", "-s", "-1")
        wait_until(5, "iperf3 does not listen", listens, ends.b)
    with inside(ends.a):
        client = subprocess.Popen([*before, ends.address, *after], stdout=subprocess.PIPE, text=True)
    # The start of the connection is not part of the profile.
    time.sleep(1)
    samples = folder / "perf.data"
    run("perf", "record", "--quiet", "--event", "cpu-clock", "--freq", 2000, "--all-cpus", "--output", samples, "--", "sleep", SECONDS)
    result = next((line for line in client.communicate()[0].splitlines() if "receiver" in line or "rtt" in line), "")
    if client.returncode != 0 or server and server.wait() != 0:
        raise Failed(f"{before[0]} has failed")
    functions = shares(samples, "symbol")
    # The numbers of workers are removed, so that their shares are added.
    threads = added((re.sub(r"(?<=worker)-\d+$", "", name), share) for name, share in shares(samples, "comm"))
    tasks = added((next(task for task, pattern in TASKS if re.search(pattern, name)), share) for name, share in functions)
    return threads, tasks, functions[:12], " ".join(result.split())


def install_perf():
    if shutil.which("perf") is None:
        run("apt-get", "install", "-yq", "--no-install-recommends", "linux-perf")


def bench(_, folder):
    install_perf()
    build(folder)
    busy = percent_busy()
    with Lab("profile", 3, "line") as lab:
        paths = start_relay(lab, folder)
        found = {}
        for title, (before, after) in LOADS.items():
            say(f"  {title}")
            found[title] = profile(paths["relayed" if title == RELAYED else "direct"], folder, before, after)
    report = Report(
        "profile", "Use of processor time",
        f"`perf` took samples of all processors for {SECONDS} s (cpu-clock). Three hosts in a line, with a Pod each, ran on this machine, with {TABLE_POLICIES} "
        "policies in force. The shares include idle time.", busy,
    )
    measures = [Measure(title, "%", 1) for title in LOADS]

    def rows(kind, names):
        return [([name], [one[kind].get(name, 0) for one in found.values()]) for name in names]

    report.table(
        "By task", [""], measures, sorted(rows(1, [task for task, _ in TASKS]), key=lambda row: -row[1][0]),
        "`scripts/lib/bench/profile.py` assigns functions to tasks by their names. In a virtual machine, the time that the host needs to wake a "
        "processor is counted for the function that requested it, so waking threads is more expensive than on bare metal.",
    )
    report.table(
        "By thread", [""], measures, rows(0, THREADS),
        "`swapper` is idle time. The kernel's work for a packet is counted for the thread that sent it: for `weft-worker` until the packet reaches the "
        "socket of the other host or of the Pod.",
    )
    report.note("## The most expensive functions")
    for title, (_, _, functions, result) in found.items():
        report.note(f"- {title} ({result}): " + ", ".join(f"`{name}` {share:.1f}" for name, share in functions))
    return report
