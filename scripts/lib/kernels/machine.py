"""A virtual machine with a release of Debian: its kernel, its nft and its iptables."""

import json
import re
import shutil
import subprocess
import threading
from pathlib import Path
from typing import NamedTuple

from lab import REPOSITORY, run, say

PACKAGES = (
    "kmod", "iproute2", "nftables", "iptables", "ufw", "python3", "curl", "ethtool", "iperf3", "iputils-ping",
    "wireguard-tools", "ipvsadm",
)
MIRROR = "http://deb.debian.org/debian"
# If this program is interrupted, all processes and mounts of such a command end with it.
CONTAINED = ("unshare", "--mount", "--pid", "--mount-proc", "--fork", "--kill-child")
# An emulated machine needs up to half of this time, in seconds.
LIMIT = 3600
# The shell unpacks the second disk, which is an archive.
INIT = 'init=/bin/sh -- -c "tar -xf /dev/vdb -C /srv; exec /srv/scripts/lib/kernels/start"'


class Architecture(NamedTuple):
    """The properties of a machine that depend on its processor."""

    machine: str
    # The Debian package with its QEMU, and the options for the processor and the second serial port.
    emulator: str
    options: tuple[str, ...]
    console: str
    # The device of the second serial port.
    results: str


ARCHITECTURES = {
    "amd64": Architecture("x86_64", "qemu-system-x86", ("-cpu", "max", "-serial", "stdio"), "ttyS0", "ttyS1"),
    # The Raspberry Pi 4 has this core.
    "arm64": Architecture("aarch64", "qemu-system-arm", ("-machine", "virt", "-cpu", "cortex-a72", "-chardev", "stdio,id=results",
                                                         "-device", "pci-serial,chardev=results"), "ttyAMA0", "ttyS0"),
}


def architecture(release: str) -> str:
    """Returns the architecture in a name such as trixie-arm64. The default is amd64."""
    return release.partition("-")[2] or "amd64"


def image(release):
    """Returns a directory with the disk of a release, its kernel and its initial RAM disk. Creates it on first use."""
    folder = REPOSITORY / "target/kernels" / release
    packages = " ".join(PACKAGES)
    if (folder / "packages").exists() and (folder / "packages").read_text(encoding="utf-8") == packages:
        return folder
    shutil.rmtree(folder, ignore_errors=True)
    say(f"Installing Debian {release} in target/kernels, once")
    new = folder.with_suffix(".new")
    root = new / "root"
    root.mkdir(parents=True)
    try:
        suite, arch = release.partition("-")[0], architecture(release)
        emulation = [Path(__file__).with_name("with-arm64")] if arch == "arm64" else []
        run(*CONTAINED, *emulation, "mmdebstrap", "--quiet", "--variant=minbase", "--dpkgopt=force-unsafe-io", f"--architectures={arch}",
            "--skip=check/qemu", f"--include=linux-image-cloud-{arch},{','.join(PACKAGES)}", suite, root, f"deb {MIRROR} {suite} main")
        for name in ("vmlinuz", "initrd.img"):
            shutil.copy(root / "boot" / (root / name).readlink().name, new / name)
        run("mke2fs", "-q", "-t", "ext4", "-d", root, new / "disk", "3G")
        shutil.rmtree(root)
        (new / "packages").write_text(packages, encoding="utf-8")
        new.rename(folder)
    finally:
        shutil.rmtree(new, ignore_errors=True)
    return folder


def accelerator(arch="amd64"):
    """Returns the way in which QEMU runs the processors."""
    if arch == "amd64" and Path("/dev/kvm").exists() and re.search(r"\b(vmx|svm)\b", Path("/proc/cpuinfo").read_text(encoding="utf-8")):
        return "kvm"
    # This is emulation. With several threads, QEMU 7.2 sometimes crashes the kernel.
    return "tcg,thread=single"


def test(release, archive):
    """Boots a machine that runs the checks. Returns the results by name. `archive` contains the package and scripts.

    If the machine ends too early, results are missing.
    """
    folder = image(release)
    arch = ARCHITECTURES[architecture(release)]
    console = folder.with_suffix(".log")
    cards = [word for card in (1, 2) for word in
             ("-netdev", f"hubport,id=n{card},hubid=0", "-device", f"virtio-net-pci,netdev=n{card},mac=52:54:00:00:00:0{card}")]
    machine = subprocess.Popen(
        # If this program is killed, the machine ends with it.
        ["setpriv", "--pdeathsig", "KILL", f"qemu-system-{arch.machine}", "-accel", accelerator(architecture(release)), "-smp", "2", "-m", "2G",
         "-kernel", folder / "vmlinuz", "-initrd", folder / "initrd.img",
         "-append", f"root=/dev/vda rw console={arch.console} WEFT_RESULTS=/dev/{arch.results} loglevel=4 panic=-1 net.ifnames=0 mitigations=off {INIT}",
         "-drive", f"file={folder}/disk,if=virtio,format=raw,snapshot=on", "-drive", f"file={archive},if=virtio,format=raw,readonly=on",
         *cards, "-display", "none", "-monitor", "none", "-no-reboot", "-serial", f"file:{console}", *arch.options],
        stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, text=True, errors="replace")
    timer = threading.Timer(LIMIT, machine.kill)
    timer.start()
    results = {}
    try:
        for line in machine.stdout:
            result = json.loads(line)
            say(f"  {result['result']:10} {result['name']}", *([f"\n{'':13}{result['reason']}"] if result["reason"] else []))
            results[result["name"]] = result["result"]
    finally:
        timer.cancel()
        machine.kill()
        machine.wait()
    return results
