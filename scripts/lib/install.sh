# shellcheck shell=bash
# Installs the tools that the scripts need.

PATH=$PATH:/usr/sbin:/sbin

# The tools of the demo. Each line: a command or a file, and the Debian package that contains it.
readonly WEFT_DEMO_TOOLS='
ip iproute2
nft nftables
ping iputils-ping
iperf3 iperf3
tcpdump tcpdump
socat socat
jq jq
curl curl
sysctl procps
cc gcc
'

# The further tools of the labs.
readonly WEFT_LAB_TOOLS='
conntrack conntrack
setpriv util-linux
busybox busybox-static
containerd containerd
runc runc
crun crun
/usr/lib/cni/bridge containernetworking-plugins
iptables iptables
nc.openbsd netcat-openbsd
dig bind9-dnsutils
openssl openssl
dash dash
python3 python3
ethtool ethtool
git git
mmdebstrap mmdebstrap
/usr/share/keyrings/debian-archive-keyring.gpg debian-archive-keyring
systemd-nspawn systemd-container
'

# The tools of single tests and checks. If the distribution lacks one, these are skipped.
readonly WEFT_TEST_TOOLS='
shellcheck shellcheck
podman podman
musl-gcc musl-tools
valgrind valgrind
faketime faketime
prometheus prometheus
tmux tmux
tayga tayga
nginx nginx-light
tinyproxy tinyproxy-bin
bird bird2
vtysh frr
chromium-headless-shell chromium-headless-shell
'

# The packages of conda-forge for the tests that need Kubernetes or Nomad, and the directory for their programs.
readonly API_SERVER_PACKAGES=(kubernetes-server=1.34.3 kubernetes-client=1.34.3 kubernetes-helm=4.2.0 coredns=1.8.4 etcd=3.4.16 nomad=1.11.3)
readonly API_SERVER_DIR=$WEFT_REPO/target/apiserver

# The versions of cargo-nextest, which runs the tests, and of cargo-deny, which checks the dependencies.
readonly -A CARGO_TOOLS=([nextest]=0.9.132 [deny]=0.19.0)

# The version of actionlint, which checks the workflows for GitHub, and its directory.
readonly ACTIONLINT_VERSION=1.7.12
readonly ACTIONLINT_DIR=$WEFT_REPO/target/actionlint-$ACTIONLINT_VERSION

# The packages of PyPI that check Python files, and their virtual environment.
readonly PYTHON_TOOLS=(ruff==0.17.5 mypy==2.4.1)
readonly PYTHON_TOOLS_DIR=$WEFT_REPO/target/python

# missing_tools TABLE: prints the packages of the missing tools, one per line.
missing_tools() {
    local tool package
    while read -r tool package; do
        [[ -z $tool || $tool == /* && -e $tool ]] || command -v "$tool" >/dev/null || say "$package"
    done <<<"$1"
}

# install_packages PACKAGE...: installs those of the packages that the distribution has.
install_packages() {
    local log package available=()
    command -v apt-get >/dev/null || return 0
    require_root "installing $*"
    # The other sources may be enough if one is broken.
    log=$(apt-get update -q 2>&1) || tail -n 5 <<<"$log" >&2
    for package in $(LC_ALL=C apt-cache policy "$@" | awk -F: '/^[^ ]/ { name = $1 } /Candidate: [^(]/ { print name }'); do
        available+=("$package")
    done
    ((${#available[@]})) || return 0
    say "Installing ${available[*]}"
    log=$("$WEFT_REPO/scripts/lib/apt-install" "${available[@]}" 2>&1) ||
        { tail -n 20 <<<"$log" >&2 && die "apt-get could not install ${available[*]}"; }
}

# install_tools demo|usual|tests: installs the missing tools. Each of these sets includes the one before.
install_tools() {
    local packages required=$WEFT_DEMO_TOOLS optional=''
    [[ $1 == demo ]] || required+=$WEFT_LAB_TOOLS
    [[ $1 != tests ]] || optional=$WEFT_TEST_TOOLS
    mapfile -t packages < <(missing_tools "$required$optional")
    ((${#packages[@]})) || return 0
    install_packages "${packages[@]}"
    mapfile -t packages < <(missing_tools "$required")
    ((${#packages[@]} == 0)) || die "cannot install these Debian packages: install their programs by hand: ${packages[*]}"
}

# install_python_tools: installs ruff and mypy, unless the pinned versions are there.
install_python_tools() {
    [[ $(cat -- "$PYTHON_TOOLS_DIR/packages" 2>/dev/null) != "${PYTHON_TOOLS[*]}" ]] || return 0
    python3 -c 'import ensurepip' 2>/dev/null || install_packages python3-venv
    say "Installing ${PYTHON_TOOLS[*]}"
    python3 -m venv --clear "$PYTHON_TOOLS_DIR"
    "$PYTHON_TOOLS_DIR/bin/pip" install --quiet --disable-pip-version-check "${PYTHON_TOOLS[@]}" ||
        die "pip could not install ${PYTHON_TOOLS[*]}"
    say "${PYTHON_TOOLS[*]}" >"$PYTHON_TOOLS_DIR/packages"
}

# install_from_conda DIRECTORY 'PROGRAM...' PACKAGE...: takes programs from packages of conda-forge.
install_from_conda() {
    local dir=$1 new=$1.new program status=0
    say "Installing ${*:3}"
    rm -rf -- "$dir" "$new"
    mkdir -p -- "$dir" "$new"
    # The programs need only the C library, so the rest of the environment and micromamba's cache are not kept.
    CONDA_PKGS_DIRS=$new/cache micromamba create --yes --quiet --root-prefix "$new" --prefix "$new/env" \
        --override-channels --channel conda-forge "${@:3}" || status=$?
    for program in $2; do ((status)) || mv -- "$new/env/bin/$program" "$dir" || status=$?; done
    rm -rf -- "$new"
    ((status == 0)) || say "micromamba could not install ${*:3}" >&2
    return "$status"
}

# install_api_server: installs Kubernetes, Helm, CoreDNS, etcd and Nomad with micromamba. Fails if that is not possible.
install_api_server() {
    [[ $(cat -- "$API_SERVER_DIR/packages" 2>/dev/null) != "${API_SERVER_PACKAGES[*]}" ]] || return 0
    command -v micromamba >/dev/null ||
        { say "Kubernetes and Nomad need micromamba (https://mamba.readthedocs.io) in the PATH" >&2 && return 1; }
    install_from_conda "$API_SERVER_DIR" "$(say kube-{apiserver,controller-manager,scheduler,proxy} kube{let,adm,ctl} helm coredns etcd nomad)" \
        "${API_SERVER_PACKAGES[@]}" && say "${API_SERVER_PACKAGES[*]}" >"$API_SERVER_DIR/packages"
}

# install_actionlint: installs actionlint with micromamba. Fails if that is not possible.
install_actionlint() {
    [[ ! -x $ACTIONLINT_DIR/actionlint ]] || return 0
    command -v micromamba >/dev/null || { say "actionlint needs micromamba (https://mamba.readthedocs.io) in the PATH" >&2 && return 1; }
    install_from_conda "$ACTIONLINT_DIR" actionlint "actionlint=$ACTIONLINT_VERSION"
}

# install_cargo_tool NAME [ARGUMENT...]: installs cargo-NAME in target/NAME-VERSION, and adds it to the PATH. It comes from
# conda-forge, or else from `cargo install` with these arguments.
install_cargo_tool() {
    local program=cargo-$1 version=${CARGO_TOOLS[$1]}
    local dir=$WEFT_REPO/target/$1-$version
    PATH=$dir/bin:$PATH
    [[ ! -x $dir/bin/$program ]] || return 0
    if command -v micromamba >/dev/null && install_from_conda "$dir/bin" "$program" "$program=$version"; then return; fi
    say "Building $program $version (once; this takes some minutes)"
    # These tools do little work themselves, so optimising them would cost more time than it saves.
    CARGO_PROFILE_DEV_DEBUG=false cargo install --quiet --locked --debug --root "$dir" "${@:2}" "$program@$version"
}
