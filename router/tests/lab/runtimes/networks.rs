//! Tests of networks for which Docker's bridge is no oracle: health, policies, hosts that disagree, and a daemon that is down.

use weft_lab::Nat;

use super::install;
use crate::harness::Promise;
use crate::machines::Machines;

const CREATE: &str = "docker network create -d weft --ipam-driver weft";
const SERVER: &str = "--stop-signal KILL busybox httpd -f -h /etc";

#[test]
fn isolated_networks_keep_their_promises() {
    let machines = Machines::with_runtimes("newer-docker", &[Nat::None; 2]);
    install(&machines, 2, r#"ipalloc-range = ["10.32.0.0/12", "fd00:77::/48"]"#);
    for part in [
        health,
        readiness,
        subnets,
        sidecar,
        copies,
        dual_stack,
        standby,
        policies,
        disagreement,
        ports,
        live_restore,
    ] {
        for host in [1, 2] {
            machines
                .sh(host, &format!("for it in front back; do {CREATE} -o isolate=true $it; done"));
        }
        part(&machines);
        for host in [1, 2] {
            machines.sh(host, "docker ps -aq | xargs -r docker rm -f; docker network prune -f");
        }
        machines.await_nothing_left(1);
    }
    daemon_that_cannot_start(&machines);
}

impl Machines {
    fn serve(&self, host: usize, name: &str, options: &str) {
        self.sh(host, &format!("docker run -d --name {name} {options} {SERVER}; weft wait"));
    }

    fn await_warning(&self, host: usize, code: &str, text: &str) {
        let script = format!(
            "weft status --json | jq -r '.problems[] | select(.code == \"{code}\").message' | grep -F '{text}'"
        );
        self.until(host, &script);
    }
}

fn health(machines: &Machines) {
    let check = "--health-cmd 'test ! -e /tmp/sick' --health-interval 200ms --health-retries 1";
    ["one", "two"].into_iter().for_each(|it| {
        machines.serve(1, it, &format!("--network back --network-alias web {check}"))
    });
    machines.serve(2, "client", "--network back");
    let await_web = |names: &[&str]| {
        let mut addresses: Vec<_> = names.iter().map(|it| machines.address(1, it)).collect();
        addresses.sort();
        let ask = "docker exec client nslookup -type=a web | sed -n 's/^Address: //p' | LC_ALL=C sort | xargs";
        machines.until(2, &format!("{ask} | grep -xF '{}'", addresses.join(" ")));
    };
    await_web(&["one", "two"]);
    machines.sh(1, "docker exec one touch /tmp/sick");
    await_web(&["two"]);
    machines.sh(2, "docker exec client nslookup -type=a one");
    // The events of Docker are followed again after a restart.
    machines.sh(1, "systemctl restart weft; weft wait; docker exec two touch /tmp/sick");
    await_web(&["one", "two"]);
    machines.sh(1, "docker exec one rm /tmp/sick");
    await_web(&["one"]);
}

fn readiness(machines: &Machines) {
    machines.serve(1, "old", "--network back --network-alias web");
    machines.serve(2, "client", "--network back");
    // The first process of a container ignores the signal with which a stop begins.
    let new = "docker run -d --name new --network back --network-alias web --health-cmd 'test -e /tmp/up' \
        --health-interval 200ms --health-retries 9999 busybox sleep 1000";
    let count =
        |client| format!("docker exec {client} nslookup -type=a web | grep -c '^Address: '");
    for (command, expected) in [
        (new, 1),
        ("docker exec new touch /tmp/up", 2),
        ("docker pause new", 1),
        ("docker unpause new; docker kill -s HUP new", 2),
        ("systemd-run docker stop -t 999 new", 1),
    ] {
        machines.sh(1, command);
        machines.until(1, &format!("weft wait; [ $({}) = 2 ]", count("old")));
        machines.until(2, &format!("weft wait; [ $({}) = {expected} ]", count("client")));
    }
}

/// The second host owns a part of a subnet, which other networks spare also after that network has gone there.
fn subnets(machines: &Machines) {
    for host in [1, 2] {
        machines.sh(host, &format!("{CREATE} -o isolate=true --subnet 10.32.9.0/24 fixed"));
    }
    machines.serve(2, "member", "--network fixed");
    machines.sh(2, "docker rm -f member; weft wait");
    machines.serve(2, "early", "--network front");
    machines.serve(1, "router", "--network fixed --ip 10.32.9.2");
    machines.sh(2, "docker network rm fixed; weft wait");
    machines.serve(2, "late", "--network front");
    for address in ["early", "late"].map(|it| machines.address(2, it)) {
        assert!(!address.starts_with("10.32.9."), "{address}");
    }
}

/// A VPN client routes by the main table alone. The network with its published port comes second, and its partners last.
fn sidecar(machines: &Machines) {
    machines.serve(1, "vpn", "--network front -p 8080:80");
    let inside = "nsenter -n -t $(docker inspect -f {{.State.Pid}} vpn)";
    machines.sh(
        1,
        &format!("docker network connect back vpn; {inside} ip rule add lookup main priority 98"),
    );
    for network in ["front", "back"] {
        machines.serve(2, "partner", &format!("--network {network}"));
        machines.until(
            2,
            "docker exec partner wget -T 2 -qO- vpn/group; curl -fsSm 2 host1:8080/group",
        );
        let address = machines.address(2, "partner");
        machines.sh(2, "docker rm -f partner");
        machines.until(1, &format!("! {inside} ip route show table all | grep -w {address}"));
        machines.sh(1, "systemctl restart weft; weft wait");
    }
}

/// Creates a network and a container from what Docker reports of others.
fn copies(machines: &Machines) {
    let options = "--subnet {{.Subnet}} --gateway {{.Gateway}}";
    machines.sh(1, &format!("{CREATE} $(docker inspect -f '{{{{range .IPAM.Config}}}}{options}{{{{end}}}}' front) copy"));
    machines.serve(2, "db", "--network back");
    machines.sh(1, "weft wait; docker run -d --name first --network back busybox sh -c 'ping -c 1 db; sleep 1000'");
    let former = machines.address(1, "first");
    machines.recreate(1, "first", "second");
    assert_ne!(machines.address(1, "second"), former);
    machines.until(1, "docker logs second | grep '1 packets received'");
    machines.until(1, "weft status --json | jq -e '.warnings == []' || { weft status; false; }");

    machines.serve(1, "db", "--network name=back,link-local-ip=169.254.7.7,driver-opt=com.docker.network.endpoint.ifname=lan");
    machines.await_warning(1, "invalid-pod", "endpoint.ifname, --link-local-ip");
    machines.await_warning(2, "same-container", "db runs here and as default/db on");
}

/// The only container of a host stops and starts without a change of rules.
fn standby(machines: &Machines) {
    machines.serve(1, "only", "--network front");
    let handles = || {
        machines.sh(1, "for it in 'inet weft_policy' 'bridge weft_latch'; do nft -a list table $it; done | grep -o 'handle .*'")
    };
    let before = handles();
    machines.sh(1, "docker restart only; weft wait");
    assert_eq!(handles(), before);
}

fn policies(machines: &Machines) {
    machines.serve(2, "db", "--network back --label app=db --label 'rule=Host(`a`)'");
    machines.serve(1, "api", "--network front");
    let (db, api) = (machines.address(2, "db"), machines.address(1, "api"));
    let ping = format!("docker exec api ping -c 1 -W 1 -I {api} {db}");
    machines.apply("db", "{podSelector: {matchLabels: {app: db}}, ingress: [{}]}");
    Promise::Isolation
        .check(|| machines.refused(1, &format!("weft wait; {ping}"), "0 packets received"));
    machines.sh(1, "weft policy explain --from api --to db --port 80 | grep 'not on the network front' || [ ${PIPESTATUS[1]} = 0 ]");
    machines.sh(1, "docker network connect back api");
    machines.until(1, &ping);

    // A flow from the other address ends with the membership.
    let drops = "weft policy drops | grep -c 'share no network'";
    let before = machines.sh(1, drops);
    machines.sh(1, &format!("docker exec -d api sh -c 'ping -I {api} -i 0.1 {db} >/tmp/log'"));
    machines.until(1, "docker exec api grep 'bytes from' /tmp/log");
    machines.sh(1, "docker network disconnect back api");
    machines.until(1, &format!("[ $({drops}) -gt {before} ]"));

    machines.sh(1, "docker exec api killall ping; docker network connect back api");
    machines.until(1, &ping);
    machines.apply("db", "{podSelector: {matchLabels: {app: db}}, ingress: [{from: [{podSelector: {matchLabels: {rule: a}}}]}]}");
    Promise::Isolation
        .check(|| machines.refused(1, &format!("weft wait; {ping}"), "0 packets received"));
    machines.await_warning(2, "invalid-pod", "selects by the label rule");
    machines.sh(2, "weft ps | grep 'default/db: policies cannot select by the labels rule'");
    machines.sh(1, "weft policy delete default/db");
}

fn disagreement(machines: &Machines) {
    // Releases that would open these containers refuse the file.
    let await_version = |version| {
        machines
            .until(1, &format!("head -n 1 /var/lib/weft/networks | grep '^weft-file {version} '"))
    };
    await_version(1);
    machines.sh(2, &format!("{CREATE} shop; {CREATE} other"));
    machines.serve(2, "open", "--network shop");
    machines.serve(2, "stranger", "--network other");
    machines.await_warning(2, "open-networks", "other, shop are not isolated");
    machines.sh(1, &format!("echo 'isolate-networks = true' >>/etc/weft/weft.toml; systemctl restart weft; {CREATE} shop"));
    machines.serve(1, "closed", "--network shop");
    await_version(2);
    machines.await_warning(
        1,
        "networks-differ",
        "the network shop is isolated here, but open for default/open",
    );
    machines.await_warning(
        2,
        "networks-differ",
        "the network shop is open here, but isolated for default/closed",
    );
    Promise::Isolation.check(|| {
        machines.refused(
            2,
            "docker run --rm --network shop busybox true",
            "the network shop is open here, but isolated",
        );
        for (host, client, server) in
            [(2, "open", machines.address(1, "closed")), (1, "closed", machines.address(2, "open"))]
        {
            machines.refused(
                host,
                &format!("docker exec {client} ping -c 1 -W 1 {server}"),
                "0 packets received",
            );
        }
    });
    machines.sh(1, &format!("{CREATE} --internal vault"));
    machines.serve(1, "vault", "--network vault");
    machines.sh(2, &format!("{CREATE} -o isolate=true vault"));
    machines.until(2, "{ docker run --rm --network vault busybox true 2>&1 || true; } | grep 'vault is isolated here, but internal'");
    machines.sh(1, &format!("{CREATE} -o isolate=false other"));
    machines.until(1, "docker run --rm --network other busybox ping -c 1 -W 1 stranger");
}

fn ports(machines: &Machines) {
    // The first host would choose its other address for a reply.
    machines.sh(1, "ip address add 2001:db8::1/64 dev eth0 nodad; ip address add 2001:db8::3/64 dev eth0 nodad");
    machines.sh(2, "ip address add 2001:db8::2/64 dev eth0 nodad");
    machines.serve(1, "site", "--network front --label app=site -p 8080:80 -p 8080:7/udp");
    machines.sh(1, "systemd-run -u echo nsenter -n -t $(docker inspect -f {{.State.Pid}} site) socat UDP4-RECVFROM:7,fork PIPE");
    let fetch = "curl -fsSm 2 '[2001:db8::1]:8080/passwd'";
    for action in ["restart", "reload", "restart"] {
        machines.until(
            2,
            &format!("{fetch}; echo hello | socat -t 1 - 'UDP6:[2001:db8::1]:8080' | grep hello"),
        );
        machines.sh(1, "curl -fsSm 5 '[::1]:8080/passwd'");
        machines.refused(1, "docker run --rm -p 8080:80 busybox true", "address already in use");
        machines.sh(1, &format!("systemctl {action} weft"));
    }
    // The container sees the host as the source, but the policies see the client.
    let policy = |cidr| {
        format!(
            "{{podSelector: {{matchLabels: {{app: site}}}}, ingress: [{{from: [{{ipBlock: {{cidr: '{cidr}'}}}}]}}]}}"
        )
    };
    machines.apply("site", &policy("2001:db8::2/128"));
    machines.until(2, fetch);
    machines.sh(2, "systemd-run -u idle socat -u 'TCP6:[2001:db8::1]:8080' /dev/null");
    machines.until(1, "ss -Htn state established '( dport = :80 )' | grep .");
    machines.apply("site", &policy("2001:db8::9/128"));
    machines.until(2, "! systemctl is-active idle");
    Promise::Isolation.check(|| machines.refused(2, fetch, "curl: (5"));
    for outcome in ["answered", "denied"] {
        machines
            .sh(1, &format!("weft flows --from 2001:db8::2 --to site | grep '80/tcp *{outcome}'"));
    }
    machines.sh(1, "weft policy delete default/site; systemctl stop echo; docker rm -f site; docker run --rm -p 8080:80 busybox true");

    machines.sh(1, "systemd-run -u taken socat TCP6-LISTEN:8081,ipv6only=1 /dev/null");
    machines.until(1, "ss -Hltn 'sport = :8081' | grep .");
    machines.refused(
        1,
        "docker run --rm --network front -p 8081:80 busybox true",
        "uses port 8081/tcp with IPv6",
    );
    // Docker tells nothing if it is killed with its containers.
    machines.serve(1, "site", "--network front -p 8080:80");
    machines.sh(1, "systemctl stop taken; nsenter -n -t $(docker inspect -f {{.State.Pid}} site) ip link delete eth0");
    machines.until(1, "! ss -Hltn 'sport = :8080' | grep .");
}

/// A container has two networks with IPv6. The second takes its default routes, and a copy keeps its MAC addresses.
pub(super) fn dual_stack(machines: &Machines) {
    for network in ["six", "also-six"] {
        machines.sh(1, &format!("{CREATE} --ipv6 -o isolate=true {network}"));
        machines.serve(1, &format!("on-{network}"), &format!("--network {network}"));
    }
    let check = |name, networks| {
        let script = format!(
            "at() {{ docker inspect $1 | jq -r --arg it $it '.[0].NetworkSettings.Networks[$it].GlobalIPv6Address'; }}
            for it in {networks}; do
                docker exec {name} ip -6 route get $(at on-$it) | grep -w \"src $(at {name})\"
                docker exec {name} ping -6 -c 1 -W 1 on-$it
            done
            docker exec {name} ip -6 route get 2001:db8::9 | grep -w \"src $(at {name})\""
  );
        machines.until(1, &script);
    };
    machines.serve(1, "both", "--network six");
    machines.sh(1, "docker network connect also-six both");
    check("both", "six also-six");
    machines.recreate(1, "both", "copy");
    check("copy", "six also-six");
    machines.sh(1, "docker network disconnect also-six copy");
    check("copy", "six");
}

/// Docker takes over a container with several networks from its predecessor.
pub(super) fn live_restore(machines: &Machines) {
    let restart = "systemctl reset-failed docker; systemctl restart docker";
    machines.sh(1, &format!("mkdir -p /etc/docker; [ -e /etc/docker/daemon.json ] || echo {{}} >/etc/docker/daemon.json; cp /etc/docker/daemon.json /tmp
        jq '.[\"live-restore\"] = true' /tmp/daemon.json >/etc/docker/daemon.json; {restart}
        for it in x y z; do {CREATE} -o isolate=true $it; done"));
    machines.serve(1, "hub", "--network x --network y --network z");
    for network in ["x", "y", "z"] {
        machines.serve(1, &format!("on-{network}"), &format!("--network {network}"));
    }
    let reach = |names| {
        machines
            .until(1, &format!("for it in {names}; do docker exec hub ping -c 1 -W 1 on-$it; done"))
    };
    let pid = machines.sh(1, &format!("{restart}; systemctl show -P MainPID docker"));
    reach("x y z");
    machines.sh(1, "docker network disconnect y hub");
    reach("x z");
    machines.sh(1, "docker stop hub; docker rm -f hub on-x on-y on-z");
    assert_eq!(machines.sh(1, "systemctl show -P MainPID docker"), pid);
    machines.sh(1, &format!("docker network rm x y z; cp /tmp/daemon.json /etc/docker; {restart}"));
}

/// Docker gets an answer at once, and the containers of Weft start after the repair.
fn daemon_that_cannot_start(machines: &Machines) {
    machines.sh(1, &format!("{CREATE} front; {CREATE} back"));
    machines.serve(1, "api", "--network front --network back --restart always");
    machines.serve(1, "plain", "--restart always");
    machines.sh(1, "echo 'no-such-setting = 1' >>/etc/weft/weft.toml");
    machines.reboot(1, false);
    machines.until(1, "docker exec plain true; docker inspect -f {{.State.Error}} api | grep 'the weft daemon does not run'");
    machines.sh(1, "sed -i /no-such/d /etc/weft/weft.toml; systemctl restart weft");
    machines.until(1, "docker run --rm --network front --network back busybox sh -ec 'for it in front back; do ping -c 1 -W 1 api.$it; done'");
}
