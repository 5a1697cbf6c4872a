# shellcheck shell=sh
# The part of `weft-cluster migrate` that runs on a node, with the node's own shell and tools.
# Arguments: ACTION CONF_DIR BIN_DIR [ARGUMENT...]
set -eu
PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin
action=$1 conf=$2 bin=$3
shift 3
# Runtimes use the first configuration by name. So this one wins, also if the old network writes its own again.
switch=$conf/00-weft.conflist

configurations() {
    for file in "$conf"/*; do
        case $file in *-weft.conflist) ;; *.conf | *.conflist | *.json) [ ! -f "$file" ] || echo "$file" ;; esac
    done
}

# network_of FILE: prints weave, flannel or unknown.
network_of() {
    case $(tr -d ' \t\n' <"$1") in
    *'"type":"multus'* | *'"type":"calico"'*) echo unknown ;;
    *'"type":"weave-net"'* | *'"name":"weave"'*) echo weave ;;
    *'"type":"flannel"'* | *'"name":"flannel"'*) echo flannel ;;
    *) echo unknown ;;
    esac
}

# Prints one fact on each line.
inspect() {
    file=$(configurations | head -n 1)
    if [ -z "$file" ]; then echo 'network none'; else echo "network $(network_of "$file") $file"; fi
    ip -4 route show dev weave proto kernel 2>/dev/null | sed 's/ .*//; s/^/range /'
    [ ! -f /run/flannel/subnet.env ] || sed -n 's/^FLANNEL_\(IPV6_\)\{0,1\}NETWORK=/range /p' /run/flannel/subnet.env
    routes=$(ip -4 route show table all)
    # The two halves of all addresses are how a VPN writes its default route.
    echo "$routes" | grep -v -e ' dev weft' -e ' proto 67' | sed -n 's|^\([a-z]* \)\{0,1\}\([0-9][0-9./]*\) .*|route \2|p' | grep -v '/1$' || true
    cat /proc/net/udp* | while read -r _ address _; do case $address in *:*) printf 'udp %d\n' "0x${address#*:}" ;; esac; done
    cat /proc/net/tcp* | while read -r _ address _ state _; do [ "$state" != 0A ] || printf 'tcp %d\n' "0x${address#*:}"; done
}

switch_on() {
    previous=$(configurations | head -n 1)
    sed "s|\"type\": \"weft-net\"|&, \"previousNetwork\": \"$previous\"|" "$conf/10-weft.conflist" >"$conf/.weft-switch"
    mv "$conf/.weft-switch" "$switch"
}

# delete_rules PROGRAM CHAINS PATTERN: deletes the chains that match CHAINS, the rules that lead there, and those that match PATTERN.
delete_rules() {
    command -v "$1-save" >/dev/null || return 0
    for table in filter nat mangle; do
        # A question about a missing table would create it.
        rules=$("$1-save" 2>/dev/null | sed -n "/^\*$table\$/,/^COMMIT/p")
        changes=$(
            echo "$rules" | grep -E -- "^-A .*( -j ($2)( |\$)|$3)" | sed 's/^-A/-D/'
            for step in F X; do echo "$rules" | sed -n 's/^:\([^ ]*\) .*/\1/p' | grep -xE -- "$2" | sed "s/^/-$step /"; done
        )
        [ -z "$changes" ] || printf '*%s\n%s\nCOMMIT\n' "$table" "$changes" | "$1-restore" --noflush --wait
    done
}

# delete_links BRIDGE NAME...: deletes a bridge with its ports, and other interfaces.
delete_links() {
    for link in $(ip -o link show master "$1" 2>/dev/null | sed 's/^[0-9]*: \([^:@]*\).*/\1/') "$@"; do
        # Only Open vSwitch's own protocol can delete Weave's datapath.
        ip link delete "$link" 2>/dev/null || ip link set "$link" down 2>/dev/null || true
    done
}

# clean NETWORK RANGES: removes what the old network has left.
clean() {
    for file in $(configurations); do [ "$(network_of "$file")" != "$1" ] || rm -f "$file"; done
    # Any configuration that is left could come before Weft's own.
    for file in $(configurations); do mv "$file" "$file.off"; done
    rm -f "$switch"
    pattern=" ($(echo "$2" | sed 's/,/|/g')) .*-j MASQUERADE"
    if [ "$1" = weave ]; then
        chains='WEAVE[^ ]*' pattern="$pattern| -[io] weave |Weave Net"
        delete_links weave datapath vxlan-6784
        rm -rf /var/lib/weave /var/lib/cni/networks/weave "$bin"/weave-net "$bin"/weave-ipam "$bin"/weave-plugin-*
    else
        chains='FLANNEL-[^ ]*'
        delete_links cni0 flannel.1 flannel-v6.1 flannel0 flannel.ipip flannel-wg flannel-wg-v6
        rm -rf /run/flannel /var/lib/cni/flannel /var/lib/cni/networks/cbr0 /var/lib/cni/networks/flannel "$bin"/flannel
        for family in 'ip flannel-ipv4' 'ip6 flannel-ipv6'; do nft "delete table $family" 2>/dev/null || true; done
    fi
    for range in $(echo "$2" | tr , ' '); do
        case $range in *:*) ip -6 route flush root "$range" ;; *) ip -4 route flush root "$range" ;; esac
    done
    for program in iptables-nft ip6tables-nft iptables-legacy ip6tables-legacy iptables ip6tables; do
        delete_rules "$program" "$chains" "$pattern"
    done
    if [ "$1" = weave ] && command -v ipset >/dev/null; then
        # Sets that contain others must be empty first.
        for step in flush destroy; do ipset list -n | grep '^weave' | while read -r set; do ipset "$step" "$set"; done; done
    fi
}

case $action in
inspect) inspect ;;
switch) switch_on ;;
unswitch) rm -f "$switch" ;;
clean) clean "$@" ;;
esac
