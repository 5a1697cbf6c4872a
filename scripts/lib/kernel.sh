# shellcheck shell=bash
# Checks that the kernel has what Weft and its labs need, before anything is compiled. It tries each operation in a namespace of
# its own, because neither capabilities nor the kernel's configuration tell whether it works.

# missing_capabilities demo|tests: prints the requirements that this machine does not meet, one per line.
missing_capabilities() {
    local description option module table
    unshare --net --mount true 2>/dev/null || { say "network and mount namespaces (they need root with CAP_SYS_ADMIN)" && return; }
    unshare --net ip link add br0 type bridge 2>/dev/null || say "bridges (CONFIG_BRIDGE, module bridge)"
    unshare --net ip link add v0 type veth peer name v1 2>/dev/null || say "veth pairs (CONFIG_VETH, module veth)"
    unshare --net ip tuntap add t0 mode tap 2>/dev/null || say "TAP devices (CONFIG_TUN, module tun; a container needs /dev/net/tun)"
    [[ -d /proc/sys/net/bridge ]] || modprobe br_netfilter 2>/dev/null ||
        say "the filtering of bridged packets (CONFIG_BRIDGE_NETFILTER, module br_netfilter)"
    while IFS='|' read -r description option module table; do
        unshare --net nft -f - <<<"$table" 2>/dev/null || say "$description ($option, module $module)"
    done < <(sed '/^#/d; s/ | /|/g' "$WEFT_REPO/router/host/src/kernel-features.txt")
    [[ $1 == demo ]] || unshare --mount sh -c 'mount -t tmpfs probe /tmp && mkdir /tmp/upper /tmp/work /tmp/all &&
        mount -t overlay -o lowerdir=/etc,upperdir=/tmp/upper,workdir=/tmp/work probe /tmp/all' 2>/dev/null ||
        say "overlay file systems (CONFIG_OVERLAY_FS, module overlay)"
}

# require_capabilities demo|tests: fails with a list of missing requirements, if there are any.
require_capabilities() {
    local missing
    missing=$(missing_capabilities "$1")
    [[ -n $missing ]] || return 0
    {
        say "${0##*/}: Weft cannot run on this machine, with Linux $(uname -r). These are missing:"
        printf '  - %s\n' "${missing//$'\n'/$'\n'  - }"
        if [[ $(uname -r) == *microsoft* ]]; then
            say "Build a kernel for WSL2 with these options and name it in .wslconfig, or use a virtual machine."
        else
            say "Install the modules (kernel-modules-extra on RHEL, linux-modules-extra on Ubuntu), or boot a kernel with these options."
        fi
    } >&2
    exit 1
}
