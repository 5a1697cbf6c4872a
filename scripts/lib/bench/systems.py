"""The systems that `scripts/bench dataplane` compares. Each runs on two hosts of its own lab.

The function of a system starts it and returns what is running. If it raises Failed, the benchmark continues without it.
"""

import functools
import os
import shutil
import subprocess
from pathlib import Path
from typing import NamedTuple

from lab import REPOSITORY, Ends, Failed, Lab, inside, run, say, start, wait_until
from policies import TABLE_POLICIES, apply, policies

CACHE = Path(os.environ.get("WEFT_BENCH_CACHE") or Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "weft-bench")
# The programs, and the Debian packages that contain them.
PACKAGES = {"wg": "wireguard-tools", "wrk": "wrk", "nginx": "nginx-light", "redis-server": "redis-server"}
# The directory with the programs nebula and nebula-cert.
NEBULA = Path(os.environ.get("WEFT_BENCH_NEBULA") or CACHE / "bin")
# The programs that are built from source.
SOURCES = {
    CACHE / "bin/wireguard": ["go", "install", "golang.zx2c4.com/wireguard@latest"],
    **{NEBULA / name: ["go", "install", f"github.com/slackhq/nebula/cmd/{name}@latest"] for name in ("nebula", "nebula-cert")},
}
# The first two bytes of the addresses of Pods, for other encrypted systems.
PEER_PODS = "10.89"


class Running(NamedTuple):
    """A running system: its ends, its version and the process IDs of its daemons. Systems in the kernel have none."""

    ends: Ends
    version: str
    daemons: tuple = ()


def install():
    """Installs and builds the missing systems. If this fails for a system, it cannot start later."""
    install_packages([command for program, command in SOURCES.items() if not program.exists()])


def install_packages(builds=()):
    """Installs the missing systems that Debian has, and then runs further commands."""
    packages = [package for program, package in PACKAGES.items() if shutil.which(program) is None]
    commands = [[REPOSITORY / "scripts/lib/apt-install", package] for package in packages]
    # With GOTOOLCHAIN, Go fetches a newer compiler if a release needs one.
    environment = {**os.environ, "GOBIN": str(CACHE / "bin"), "GOTOOLCHAIN": "auto"}
    for command in [*commands, *builds]:
        say("Running", *command)
        try:
            run(*command, cwd=REPOSITORY, env=environment)
        except (Failed, OSError) as error:
            say(f"  {error}")


def program(name):
    path = shutil.which(name)
    if path is None:
        raise Failed(f"{Path(name).name} is not installed")
    return path


class Hosts(Lab):
    """Two hosts that are connected by a veth pair instead of the lab's switch."""

    def __init__(self, name, folder):
        super().__init__(name, 2)
        self.name, self.folder = name, folder / name
        self.folder.mkdir()

    def __enter__(self):
        super().__enter__()
        for host in (1, 2):
            self.ip(host, "link delete eth0")
        self.connect()
        for host in (1, 2):
            self.ip(host, f"address add 10.99.0.{host}/24 dev eth0")
            self.ip(host, "link set eth0 mtu 1500 up")
        for host in (1, 2):
            # Some systems do not start without a default route.
            self.ip(host, f"route add default via 10.99.0.{3 - host}")
        return self

    def __exit__(self, *_):
        super().__exit__()
        # If wireguard-go is killed, it does not delete its sockets.
        for path in Path("/run/wireguard").glob(f"{self.name}{os.getpid()}h*.sock"):
            path.unlink()

    def connect(self):
        """Gives both hosts an interface eth0."""
        run(*f"ip link add eth0 netns {self.namespace(1)} type veth peer name eth0 netns {self.namespace(2)}".split())

    def ip(self, host, command):
        run("ip", "-n", self.namespace(host), *command.split())

    def daemon(self, host, *command):
        """Starts a daemon, and returns its process ID. `lab down` ends it."""
        with open(self.folder / f"{host}.log", "wb") as log:
            return start(self.namespace(host), *command, log=log).pid

    def ends(self, network):
        """Returns the ends with the addresses 1 and 2 of a /24 network."""
        return Ends(self.namespace(1), self.namespace(2), f"{network}.2")

    def interface(self, host, name, network):
        """Waits for an interface, and gives it an address."""
        wait_until(10, f"there is no interface {name}", self.ip, host, f"link show dev {name}")
        self.ip(host, f"address add {network}.{host}/24 dev {name}")
        self.ip(host, f"link set {name} up")


def pods(hosts, network, mtu):
    """Gives each host a bridge with a Pod in NETWORK.HOST.0/24, and the rule that masquerades its traffic to other networks."""
    for host in (1, 2):
        pod = hosts.namespace(host, "a")
        run("ip", "netns", "add", pod)
        for command in ("link add cni0 up type bridge", f"address add {network}.{host}.1/24 dev cni0", f"link add vetha up master cni0 type veth peer name eth0 netns {pod}"):
            hosts.ip(host, command)
        for command in (f"address add {network}.{host}.2/24 dev eth0", f"link set eth0 mtu {mtu} up", f"route add default via {network}.{host}.1"):
            run("ip", "-n", pod, *command.split())
        with inside(hosts.namespace(host)):
            run("sysctl", "-qw", "net.ipv4.ip_forward=1")
            run("nft", f"table ip pods {{ chain out {{ type nat hook postrouting priority srcnat; ip saddr {network}.0.0/16 ip daddr != {network}.0.0/16 masquerade; }}; }}")
    return Ends(hosts.namespace(1, "a"), hosts.namespace(2, "a"), f"{network}.2.2")


def bare(hosts):
    return Running(hosts.ends("10.99.0"), os.uname().release)


def flannel(hosts):
    """Builds by hand what Flannel's VXLAN backend creates: on each host a bridge with a Pod, and routes to the other host's Pods."""
    macs = {}
    for host in (1, 2):
        hosts.ip(host, f"link add flannel.1 type vxlan id 1 dev eth0 dstport 8472 local 10.99.0.{host} nolearning")
        hosts.interface(host, "flannel.1", f"10.86.{host}")
        macs[host] = run("ip", "-n", hosts.namespace(host), "-br", "link", "show", "flannel.1").split()[2]
    ends = pods(hosts, "10.87", 1450)
    for host in (1, 2):
        other = 3 - host
        hosts.ip(host, f"neighbour add 10.86.{other}.{other} lladdr {macs[other]} dev flannel.1")
        run("bridge", "-n", hosts.namespace(host), "fdb", "append", macs[other], "dev", "flannel.1", "dst", f"10.99.0.{other}")
        hosts.ip(host, f"route add 10.87.{other}.0/24 via 10.86.{other}.{other} dev flannel.1 onlink")
    return Running(ends, os.uname().release)


def wireguard(hosts, binary, network):
    """Starts wireguard-go."""
    pids = []
    # All control sockets are in the same directory, so the interfaces need unique names.
    links = {host: f"{hosts.name}{os.getpid()}h{host}" for host in (1, 2)}
    for host, link in links.items():
        # With -f, the program stays in the foreground.
        pids.append(hosts.daemon(host, binary, "-f", link))
        wait_until(10, "wireguard-go has no control socket", Path(f"/run/wireguard/{link}.sock").is_socket)
    configure_wireguard(hosts, links, network)
    return pids


def configure_wireguard(hosts, links, network):
    """Connects two WireGuard interfaces, which are given by host."""
    wg = program("wg")
    keys = {host: run(wg, "genkey").strip() for host in links}
    for host, link in links.items():
        key = hosts.folder / f"{host}.key"
        key.touch(0o600)
        key.write_text(keys[host], encoding="ascii")
        with inside(hosts.namespace(host)):
            run(wg, "set", link, "listen-port", 51820, "private-key", key, "peer", run(wg, "pubkey", input=keys[3 - host]).strip(),
                "allowed-ips", f"{network}.0/24,{PEER_PODS}.{3 - host}.0/24", "endpoint", f"10.99.0.{3 - host}:51820")
        hosts.ip(host, f"link set {link} mtu 1420")
        hosts.interface(host, link, network)
        hosts.ip(host, f"route add {PEER_PODS}.{3 - host}.0/24 dev {link}")


def wireguard_current(hosts, has_pods=False):
    binary = program(str(CACHE / "bin/wireguard"))
    pids = wireguard(hosts, binary, "10.81.0")
    built = run("go", "version", "-m", binary).split("\n") if shutil.which("go") else [""]
    module = next((line.split()[2] for line in built if line.split()[:1] == ["mod"]), "")
    return Running(pods(hosts, PEER_PODS, 1420) if has_pods else hosts.ends("10.81.0"), f"{run(binary, '--version').split()[1]} ({built[0].split(' ')[-1]} {module})", tuple(pids))


def nebula(hosts, behind_nat=False, has_pods=False):
    """Starts Nebula with its offloads, large buffers, and the largest MTU that fits."""
    binary, certificates, folder, pids = program(str(NEBULA / "nebula")), program(str(NEBULA / "nebula-cert")), hosts.folder, []
    if b"use_offloads" not in Path(binary).read_bytes():
        raise Failed(f"{binary} has no offloads: set WEFT_BENCH_NEBULA to a directory with a newer one")
    run(certificates, "ca", "-name", "bench", "-out-crt", folder / "ca.crt", "-out-key", folder / "ca.key")
    for host in (1, 2):
        run(certificates, "sign", "-ca-crt", folder / "ca.crt", "-ca-key", folder / "ca.key", "-name", f"h{host}", "-networks", f"10.84.0.{host}/24",
            "-unsafe-networks", f"{PEER_PODS}.{host}.0/24", "-out-crt", folder / f"{host}.crt", "-out-key", folder / f"{host}.key")
        (folder / f"{host}.yml").write_text(f"""
pki: {{ ca: "{folder}/ca.crt", cert: "{folder}/{host}.crt", key: "{folder}/{host}.key" }}
static_host_map: {{ "10.84.0.{3 - host}": ["10.99.0.{3 - host}:4242"] }}
lighthouse: {{ am_lighthouse: {behind_nat and host == 1}, hosts: {["10.84.0.1"] if behind_nat and host == 2 else []} }}
punchy: {{ punch: {behind_nat} }}
listen: {{ host: 0.0.0.0, port: 4242, udp_offloads: true, read_buffer: 8388608, write_buffer: 8388608 }}
tun: {{ dev: nebula0, mtu: 1420, use_offloads: true, unsafe_routes: [{{ route: "{PEER_PODS}.{3 - host}.0/24", via: "10.84.0.{3 - host}" }}] }}
firewall:
  outbound: [{{ port: any, proto: any, host: any, local_cidr: any }}]
  inbound: [{{ port: any, proto: any, host: any, local_cidr: any }}]
""", encoding="ascii")
        pids.append(hosts.daemon(host, binary, "-config", folder / f"{host}.yml"))
    return Running(pods(hosts, PEER_PODS, 1420) if has_pods else hosts.ends("10.84.0"), run(binary, "-version").split()[-1], tuple(pids))


def weft(hosts, *flags, programs=None):
    """Starts a daemon and a Pod on each host, with policies in force. `programs` is the directory of another build."""
    if programs:
        hosts.environment["WEFT_BIN_DIR"] = str(programs)
    hosts.start(*flags)
    conflist = hosts.folder / "conflist"
    conflist.write_text('{"cniVersion": "1.0.0", "name": "weft", "plugins": [{"type": "weft-net", "ipMasq": true}]}', encoding="ascii")
    addresses = [hosts("pod", host, "a", conflist).strip() for host in (1, 2)]
    ends = Ends(hosts.namespace(1, "a"), hosts.namespace(2, "a"), addresses[1])
    apply(hosts, hosts.folder, policies(TABLE_POLICIES), TABLE_POLICIES, (1, 2))
    ciphers = {connection["cipher"] for connection in hosts.status(1, "connections")} - {None}
    version = f"{hosts.status(1)['version']}, {', '.join(ciphers)}, {TABLE_POLICIES} policies enforced"
    return Running(ends, version, (hosts.pid(1), hosts.pid(2)))


def weft_trusted(hosts, transport, programs=None):
    """Starts Weft on a trusted network, and waits until it uses this kernel path."""
    def is_used():
        if any(connection["transport"] != transport for host in (1, 2) for connection in hosts.status(host, "connections")):
            raise Failed("not yet")

    running = weft(hosts, "--trusted-subnets", "10.99.0.0/24", "--plain-routes", "on" if transport == "route" else "off", programs=programs)
    wait_until(10, f"weft does not use the transport {transport}", is_used)
    return running._replace(version=running.version.replace("none, ", ""))


# The systems in the order of all tables and plots, with their labels and kinds. References have no encryption.
SYSTEMS = {
    "hosts": (bare, "hosts, no overlay", "reference"),
    "flannel": (flannel, "Flannel's layout, VXLAN", "reference"),
    "wggo": (functools.partial(wireguard_current, has_pods=True), "wireguard-go", "peer"),
    "nebula": (functools.partial(nebula, has_pods=True), "Nebula", "peer"),
    "weft": (weft, "Weft", "weft"),
    "vxlan": (functools.partial(weft_trusted, transport="vxlan"), "Weft, VXLAN", "weft"),
    "routes": (functools.partial(weft_trusted, transport="route"), "Weft, plain routes", "weft"),
}
