# shellcheck shell=bash
# The functions and variables for the scripts of the table. The test sets LAB (a directory), HOST (a number), MODE (open
# or locked), NETNS (the hosts' namespaces without the number), SWITCH (the underlay's namespace) and REPOSITORY.
set -e
umask 077
cd "$LAB/h${HOST:?}"
export SECRET=$LAB/operators WEFT_CONFIG=$PWD/weft.toml WEFT_SOCKET=$PWD/weft.sock
export DOCKER_HOST=unix://$PWD/docker.sock KUBECONFIG=$LAB/kube/admin.kubeconfig KUBECACHEDIR=$LAB/kube/cache

# on HOST SCRIPT...: runs a script on another host.
on() { HOST=$1 nsenter "--net=/run/netns/$NETNS$1" bash -c "${*:2}"; }

# await SCRIPT...: repeats a script until it succeeds.
await() {
    local deadline=$((SECONDS + 60)) output pause=0.05
    until output=$(eval "$*" 2>&1); do
        ((SECONDS < deadline)) || { echo "timed out: $*: $output" >&2 && return 1; }
        sleep "$pause"
        pause=0.2
    done
}

# background NAME COMMAND...: starts a process, whose ID is then in NAME.pid. The lab ends it at the latest.
background() {
    setsid "${@:2}" </dev/null >>log 2>&1 &
    echo $! >"$1.pid"
}
runs() { grep -qs '^State:.[^Z]' /proc/"$(<"$1.pid")"/task/*/status; }
end() {
    kill "$(<"$1.pid")"
    await ! runs "$1"
}

# configure KEY=VALUE...: changes weft.toml. An empty value deletes the setting.
configure() {
    local pair
    for pair; do
        sed -i "/^${pair%%=*} =/d" weft.toml
        [[ -z ${pair#*=} ]] || echo "${pair%%=*} = \"${pair#*=}\"" >>weft.toml
    done
}

# serve COMMAND...: starts the daemon with this command, and waits until it answers. Prints its error if it ends.
serve() {
    background daemon "$@"
    await '[[ -S weft.sock ]] && weft status --json >started || ! runs daemon'
    runs daemon || { tail -n 3 log && return 1; }
}
# start, restart [KEY=VALUE...]
start() { configure "$@" && serve weft launch; }
stop() { end daemon; }
restart() { stop && start "$@"; }

# restart_with_clock, set_clock OFFSET: shift the daemon's time of day.
set_clock() { echo "$1" >clock.new && mv clock.new clock; }
restart_with_clock() {
    stop
    set_clock "$1"
    serve env "LD_PRELOAD=/usr/\$LIB/faketime/libfaketimeMT.so.1" "FAKETIME_TIMESTAMP_FILE=$PWD/clock" \
        FAKETIME_NO_CACHE=1 FAKETIME_DONT_FAKE_MONOTONIC=1 weft launch
}

# The hosts have no systemd, and advice must not reach that of the machine.
systemctl() {
    case $* in
        'start weft' | 'stop weft' | 'restart weft') "$1" ;;
        'reload weft') weft reload ;;
        *) echo "the lab cannot run: systemctl $*" >&2 && return 1 ;;
    esac
}

# name HOST: prints the short name with which the daemon of a host has started.
name() { grep -om1 '[0-9a-f]\{64\}' "$LAB/h$1/started" | head -c 10; }
# status FILTER: tests the status with jq.
status() { weft status --json | jq -en "input | $1" >/dev/null; }
# healthy [NODES]: waits until this node is ready, and agrees with the others.
healthy() { weft status --wait >/dev/null && weft wait --nodes "${1:-2}" >/dev/null; }
signed() { weft "$@" --secret-file "$SECRET"; }

install_all() {
    local dir
    weft secret new >"$SECRET"
    for dir in "$LAB"/h[0-9]*; do
        cp "$SECRET" "$dir/secret"
        printf '%s = "%s"\n' nickname "${dir##*/}" data-dir "$dir/data" secret-file "$dir/secret" workers 1 >"$dir/weft.toml"
    done
}

pair() {
    on 1 start ipalloc-init=founder
    on 2 'start peers=10.99.0.1; healthy'
    lock 1 2
}

# lock HOST...: locks the mesh of these hosts on the first one, unless the test is that of an open mesh.
lock() {
    [[ $MODE == locked ]] || return 0
    local host
    weft secret new >"$SECRET"
    on "$1" "weft secret lock $SECRET"
    for host; do
        on "$host" "await 'weft member log | grep \"is a member\"'; configure secret-file=; rm secret"
    done
    on "$1" "weft wait --nodes $#"
}

# token HOST [OPTION...]: prints a join token of that host.
token() { on "$1" signed token new "${@:2}" | cut -d' ' -f3; }

# enter HOST [KEY=VALUE...]: starts this host as a new member, which dials that host.
enter() {
    [[ $MODE == open ]] || configure secret-file= "join=$(token "$1")"
    start "peers=10.99.0.$1" "${@:2}"
}

# reuse_token: admits hosts 3 and 4 with one token. Host 2 forgets its first use, because a backup is restored.
reuse_token() {
    local token
    token=$(token 2)
    on 2 cp data/permits .
    on 3 "serve weft join $token; healthy 3"
    on 2 'stop; cp permits data; start'
    on 4 "serve weft join $token; pod a; healthy 4"
}

# change_secret HOST...: gives the nodes of an open mesh a new secret.
change_secret() {
    local host
    weft secret new >"$SECRET"
    for host; do on "$host" "cat $SECRET >>secret; weft secret reload"; done
    for host; do on "$host" "await 'weft status | grep \"nodes have both\"'"; done
    for host; do on "$host" "cp $SECRET secret; weft secret reload"; done
}

# cut_off HOST: drops all packets of a host in the underlay, until `heal`.
cut_off() {
    nsenter "--net=/run/netns/$SWITCH" nft "table bridge cut { chain cut { type filter hook forward priority 0
        iifname h$1 drop; oifname h$1 drop; }; }"
}
heal() { nsenter "--net=/run/netns/$SWITCH" nft delete table bridge cut; }

# lan N: connects this host to the network 192.168.N.0/24, which has no other machine.
lan() {
    ip link add "lan$1" up type veth peer name "end$1"
    ip link set "end$1" up
    ip address add "192.168.$1.1/24" dev "lan$1"
    await "ip link show lan$1 | grep 'state UP'"
}

# machine N: puts the machine 192.168.N.2 into that network. For `inside` and `reaches`, its name is machineN.
machine() {
    new_netns "machine$1"
    ip link set "end$1" netns "$NETNS$HOST-machine$1"
    inside "machine$1" sh -ec "ip link set end$1 up; ip address add 192.168.$1.2/24 dev end$1; ip route add default via 192.168.$1.1"
    await "ip link show lan$1 | grep 'state UP'"
}

may_announce() { [[ $MODE == open ]] || signed member set "h$HOST" --networks 192.168.0.0/16; }

netns() { echo "/run/netns/$NETNS$HOST-$1"; }
new_netns() { [[ -e $(netns "$1") ]] || ip netns add "$NETNS$HOST-$1"; }
# pod NAME [OPTION...]: attaches a Pod. `address NAME` prints its address on any host.
pod() { new_netns "$1" && weft attach --netns "$(netns "$1")" --pod "$@" >"$LAB/$1.address"; }
address() { cut -d/ -f1 "$LAB/$1.address"; }
unpod() { weft detach --netns "$(netns "$1")" && ip netns delete "$NETNS$HOST-$1"; }
inside() { nsenter "--net=$(netns "$1")" "${@:2}"; }
# reaches POD ADDRESS
reaches() { inside "$1" ping -nc1 -W1 "$2"; }

# routed_pod NAME: creates a Pod with the CNI plugin, whose default gateway is the host.
routed_pod() {
    new_netns "$1"
    CNI_COMMAND=ADD CNI_CONTAINERID=$1 CNI_NETNS=$(netns "$1") CNI_IFNAME=eth0 CNI_PATH=/ weft-net \
        <<<'{"cniVersion": "1.0.0", "name": "weft", "type": "weft-net", "ipMasq": true}'
}

# container NAME FIELDS: announces a container as the drivers of runtimes do. FIELDS have the syntax of jq.
container() {
    request --data "$(jq -n "{container: \"$1\", pod: \"$1\", ifname: \"eth0\", hairpin: false} + {$2}")" http://weft/v1/attachments
}
# containers COUNT: announces p1, p2 and so on.
containers() {
    local name
    for name in $(seq -f p%g "$1"); do
        request -o /dev/null --data "{\"container\": \"$name\", \"pod\": \"$name\", \"ifname\": \"eth0\"}" http://weft/v1/attachments
    done
}
uncontainer() { request -X DELETE "http://weft/v1/attachments?container=$1"; }
request() { curl -sS --fail-with-body --noproxy '*' --unix-socket weft.sock -H 'content-type: application/json' "$@"; }

# interpose PATTERN SCRIPT: passes requests from relay.sock to the daemon, and runs the script before each one whose first
# line matches. So something can happen between two steps of a command.
interpose() {
    PATTERN=$1 SCRIPT=$2 background relay socat -t 60 UNIX-LISTEN:relay.sock,fork 'EXEC:bash -c relay,pipes'
    await 'ss -Hlx | grep relay.sock'
}
relay() {
    local line
    read -r line
    [[ ! $line =~ $PATTERN ]] || eval "$SCRIPT" </dev/null >&2
    exec socat - UNIX-CONNECT:weft.sock < <(echo "$line" && cat)
}

# policy NAME, cluster_policy NAME, namespace NAME: print manifests.
policy() { echo "{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: $1}, spec: {podSelector: {}}}"; }
namespace() { echo "{apiVersion: v1, kind: Namespace, metadata: {name: $1}}"; }
cluster_policy() {
    echo "{apiVersion: policy.networking.k8s.io/v1alpha2, kind: ClusterNetworkPolicy, metadata: {name: $1},
        spec: {tier: Admin, priority: 5, subject: {namespaces: {}}, egress: [{action: Deny, to: [{nodes: {}}]}]}}"
}

# register HOST: creates a Node, as a kubelet would.
register() {
    kubectl create --validate=false -f - <<<"---
{apiVersion: v1, kind: Node, metadata: {name: h$1},
 status: {addresses: [{type: InternalIP, address: 10.99.0.$1}], conditions: [{type: Ready, status: 'True'}]}}"
}

cluster() {
    local host
    for host in 1 2; do
        register "$host"
        on "$host" "start kubeconfig=$KUBECONFIG; healthy $host"
    done
}

# boot oldest|trixie|containers: turns host 1 into a Debian machine with a systemd of its own, and installs the package.
# Host 2 founds the mesh, and puts a token into join.token.
boot() {
    local scripts=$REPOSITORY/scripts/lib/docs debian=$REPOSITORY/target/debian-machines/$1
    [[ -d $debian ]] || { echo "$debian is missing: run scripts/test --only build" >&2 && return 1; }
    (umask 022 && BASH_ENV='' background machine nsenter "--net=/run/netns/$SWITCH" unshare --mount --propagation slave \
        "$scripts/machines" "$debian" "$LAB" "${NETNS%-h}" 1 "$(dirname "$(type -P weft)")")
    on 2 'start ipalloc-init=founder; healthy 1; lock 2'
    token 2 >join.token
    await "cat $LAB/machines.log $LAB/h1.machine"
    booted DPKG_DEB_COMPRESSOR_TYPE=none "$REPOSITORY/scripts/package" --from /built --out . deb
    booted sh -c 'dpkg -i weft_*.deb'
    use_machine
}
# boot_docker: does the same with Docker and the image busybox, and joins the mesh. Compose names its project root.
boot_docker() {
    boot containers
    booted load-images docker
    weft join "$(token 2 --namespaces default,root)"
}
# booted COMMAND...: runs a command on that machine, in /root.
booted() (
    umask 022
    nsenter --target "$(<"$LAB/h1.machine")" --all env --ignore-environment --chdir=/root HOME=/root \
        PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin "$@"
)
# use_machine: lets the programs that advice names run on that machine.
use_machine() {
    local program
    for program in docker journalctl podman systemctl weft; do eval "$program() { booted $program \"\$@\"; }"; done
}
[[ ! -e $LAB/h$HOST.machine ]] || use_machine
