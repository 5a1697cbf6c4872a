//! The drivers for Docker.

use weft_lab::Nat;

use super::mesh;
use super::networks::{dual_stack, live_restore};
use crate::harness::Promise;
use crate::machines::Machines;

const CREATE: &str = "docker network create -d weft --ipam-driver weft";
const ONCE: &str = "docker run --rm --network weft";
const SERVER: &str = "--stop-signal KILL busybox httpd -f -h /etc";

#[test]
fn docker_behaves_as_its_users_expect() {
    let machines = mesh(&[Nat::None; 2], r#"ipalloc-range = ["10.32.0.0/12", "fd00:77::/48"]"#);
    // The host has a route to the mesh's range now, for which Docker would reject the pool.
    machines.sh(1, &format!("weft expose; weft hide --keep-address; {CREATE} weft; weft check | grep 'uses Weft on weft, but reports the subnet 0.0.0.0/0'"));
    machines.sh(2, &format!("{CREATE} weft"));
    for part in
        [addresses, ports, labels, names, resolver, bad_input, dual_stack, failures, live_restore]
    {
        part(&machines);
        for host in [1, 2] {
            machines.sh(host, "docker ps -aq | xargs -r docker rm -f");
        }
        machines.await_nothing_left(1);
    }
}

fn addresses(machines: &Machines) {
    let run = |name: &str| {
        machines.sh(
            1,
            &format!("docker run -d --name {name} --network weft --restart always {SERVER}"),
        );
        machines.address(1, name)
    };
    let [one, two] = ["one", "two"].map(run);
    machines.sh(1, "docker stop one two");
    let three = run("three");
    machines.sh(1, "docker start two; docker rm one; docker restart two three");
    Promise::Durability.check(|| {
        assert_eq!(
            [run("one"), machines.address(1, "two"), machines.address(1, "three")],
            [one.clone(), two.clone(), three.clone()]
        );
    });
    Promise::Durability.check(|| assert!(one != two && three != one && three != two));
    // The restart policy starts it again.
    machines.sh(1, "kill -9 $(docker inspect -f {{.State.Pid}} two)");
    machines.until(
        1,
        "docker inspect two | jq -e '.[0] | .RestartCount == 1 and .State.Status == \"running\"'",
    );
    Promise::Durability.check(|| assert_eq!(machines.address(1, "two"), two));

    let fixed = format!(
        "docker run -d --name fixed --network both --ip 10.32.9.9 --ip6 fd00:77::9:9 {SERVER}"
    );
    for host in [1, 2] {
        machines.sh(
            host,
            &format!("{CREATE} --subnet 10.32.9.0/24 --ipv6 --subnet fd00:77::9:0/112 both"),
        );
    }
    machines.sh(1, &fixed);
    Promise::Durability.check(|| {
        machines.refused(1, &fixed.replace("name fixed", "name same"), "container fixed");
    });
    Promise::Durability.check(|| machines.refused(2, &fixed, "10.32.9.9"));
    machines.sh(1, "docker rm -f fixed");
    machines.sh(2, &format!("docker rm fixed; {fixed}"));
    machines.refused(1, "docker network connect both two", "two is on a network of Weft already");
    machines.sh(1, "docker network disconnect weft one; docker network connect both one");
    machines.until(1, "docker exec one wget -T 2 -qO- 10.32.9.9/passwd; docker exec one wget -T 2 -qO- 'http://[fd00:77::9:9]/passwd'");
    assert!(machines.address(1, "one").starts_with("10.32.9."));
}

fn ports(machines: &Machines) {
    machines.sh(1, &format!("docker run -d --name open --network weft -p 8080:80 -p 127.0.0.1:8081:80 -p 80 {SERVER}"));
    let chosen =
        machines.sh(1, "weft ps --json | jq '[.[].published // [] | .[].host_port] | max'");
    machines.until(2, &format!("curl -fsm 2 host1:8080/passwd; curl -fsm 2 host1:{chosen}/passwd"));
    machines.sh(1, "curl -fsm 5 localhost:8080/passwd localhost:8081/passwd; docker exec open wget -T 5 -qO- 10.99.0.1:8080/passwd");
    Promise::Isolation.check(|| {
        machines.refused(2, "curl -fsSm 5 host1:8081", "Failed to connect");
    });
    // Docker drops forwarded packets, except those of its own networks.
    machines.sh(1, "iptables -S FORWARD | grep -x -- '-P FORWARD DROP'; docker exec open ping -c 1 10.99.0.254");
    machines.refused(
        1,
        &format!("{ONCE} -p 8080:80 busybox true"),
        "8080/tcp of this host leads to container open already",
    );
    machines.refused(
        1,
        &format!("{ONCE} -p 6783:1/udp busybox true"),
        "a program on this host uses port 6783/udp",
    );
    machines.sh(1, &format!("docker rm -f open; docker run -d --network weft -p 80 {SERVER}"));
    machines.refused(2, &format!("curl -fsSm 5 host1:{chosen}/passwd"), "Failed to connect");
}

fn labels(machines: &Machines) {
    machines.sh(2, &format!("docker run -d --name target --network weft {SERVER}"));
    let ping = format!("ping -c 1 -W 2 {}", machines.address(2, "target"));
    machines.apply("jail", "{podSelector: {matchLabels: {app: jail}}, policyTypes: [Egress]}");
    machines.until(1, &format!("{ONCE} --label app=free busybox {ping}"));
    Promise::Isolation.check(|| {
        machines.refused(
            1,
            &format!("{ONCE} --label app=jail busybox {ping}"),
            "0 packets received",
        );
    });
    machines.sh(1, &format!("docker run -d --name inmate --network weft --label app=jail {SERVER}; weft label inmate app-; docker exec inmate {ping}"));
    Promise::Isolation.check(|| {
        machines.refused(
            1,
            &format!("weft label inmate app=jail; docker exec inmate {ping}"),
            "0 packets received",
        );
    });
}

/// Runs two projects that each have a database on the second host, and a client on the first.
fn names(machines: &Machines) {
    let up = |host, project: &str, service: &str, more: &str| {
        let service_of = |name| {
            format!(
                "{name}: {{image: busybox, command: sleep 1000, stop_signal: SIGKILL, networks: {{default: {{aliases: [the-{name}]}}}}, {more}}}"
            )
        };
        let file = format!(
            "{{services: {{{}, {}}}, networks: {{default: {{driver: weft, ipam: {{driver: weft}}}}}}}}",
            service_of("db"),
            service_of("app")
        );
        machines.sh(host, &format!("docker compose -p {project} -f - up -d {service} <<<'{file}'"));
    };
    let await_db = |project: &str, name: &str| {
        let address = machines.address(2, &format!("{project}-db-1"));
        machines.until(
            1,
            &format!("docker exec {project}-app-1 ping -c 1 {name} | grep -F '({address})'"),
        );
    };
    ["shop", "my_wiki"].into_iter().for_each(|project| up(2, project, "db", ""));
    up(1, "shop", "app", "");
    ["db", "the-db", "db.shop.weft.internal"].into_iter().for_each(|name| await_db("shop", name));
    machines.sh(1, &format!("docker network create plain; docker run -d --name near --network plain {SERVER}; docker network connect plain shop-app-1"));
    machines.sh(
        1,
        "docker exec shop-app-1 wget -T 5 -qO- near/passwd; docker exec shop-app-1 ping -c 1 host2",
    );

    // Each container gets the database of its own project, although Docker would ask from the host.
    up(1, "my_wiki", "app", "");
    ["shop", "my_wiki"].into_iter().for_each(|project| await_db(project, "db"));
    up(1, "test", "app", "");
    Promise::Isolation
        .check(|| machines.refused(1, "docker exec test-app-1 ping -c 1 db", "bad address"));
    up(1, "my_wiki", "app", "dns: 169.254.0.53");
    await_db("my_wiki", "db");
    machines.refused(1, "weft ping db", "may mean my-wiki/my_wiki-db-1 or shop/shop-db-1");
    (1..=2).for_each(|host| drop(machines.sh(host, "docker ps -aq | xargs docker rm -f")));
}

/// Checks which queries Weft answers, and what becomes of them without the daemon. `ask` prints the response code and the number of
/// answers, for a query from the network namespace of a container.
fn resolver(machines: &Machines) {
    const ASK: &str = r#"ask() { local n=$2 prefix=
            [ "${3:-UDP}" = UDP ] || prefix='\0\'$(printf %o $((${#n} + 18)))
            printf "$prefix"'\0\1\1\0\0\1\0\0\0\0\0\0\'$(printf %o ${#n})$n'\0\0\1\0\1' |
            nsenter -n -t $(docker inspect -f {{.State.Pid}} $1) socat -t 1 - "${3:-UDP}:127.0.0.11:53" |
            od -An -v -tu1 -w512 -j $((${#prefix} ? 2 : 0)) | awk '{ print $4 % 16, $8 }'; }
    "#;
    let await_reply = |query: &str, expected: &str| {
        machines.until(1, &format!("{ASK} ask {query} | grep -x '{expected}'"))
    };
    // The host's name server denies every name.
    machines.sh(
        1,
        r#"ip address add 192.0.2.53 dev lo
        cat >/run/deny <<'END'
query=$(dd bs=512 count=1 status=none | od -An -v -to1 -w512 | sed 's/ /\\/g')
printf "${query:0:8}\201\203${query:16}"
END
        systemd-run -u deny socat UDP-RECVFROM:53,bind=192.0.2.53,fork 'EXEC:bash /run/deny'"#,
    );
    let run = |host, name: &str, more: &str| {
        machines.sh(host, &format!("docker run -d --name {name} --dns 192.0.2.53 {more} {SERVER}"))
    };
    for (host, name) in [(2, "far"), (2, "twin"), (1, "client"), (1, "local")] {
        run(host, name, "--network weft");
    }
    run(1, "twin", "--network plain");
    machines.sh(1, "weft wait");
    for (query, expected) in [
        ("client far", "0 1"),
        ("client far TCP", "0 1"),
        ("client nothing", "3 0"),
        ("twin far", "3 0"),
    ] {
        await_reply(query, expected);
    }
    // Docker 26 creates the namespace only after its last call of the driver.
    machines.sh(
        1,
        &format!(
            "for i in 1 2 3 4 5; do {ONCE} busybox nslookup -type=a far | grep -F {}; done",
            machines.address(2, "far")
        ),
    );
    machines.refused(1, "getent -s dns hosts far || { echo unknown; false; }", "unknown");

    // A name on another network of the container comes first. Over TCP, that answer is Docker's too.
    machines.sh(1, "docker network connect plain client; docker exec client ping -c 1 twin | grep -F '(172.'; docker exec client ping -c 1 far");
    await_reply("client twin TCP", "0 1");

    // Without the daemon, Docker answers alone, but denies no name that the mesh may have.
    machines.sh(1, "systemctl kill -s KILL weft; systemctl stop weft");
    await_reply("client local", "0 1");
    await_reply("client far", "2 0");
    machines.sh(1, "systemctl start weft");
    await_reply("client far", "0 1");
    await_reply("client nothing", "3 0");

    // The daemon has given up the capability to enter containers, but its child outlasts a reload.
    machines.sh(1, "systemctl reload weft");
    await_reply("client far", "0 1");
    await_reply("client nothing", "3 0");

    machines.sh(1, "pkill -f 'weft open-socket[s]'");
    await_reply("client nothing", "2 0");
    await_reply("client local", "0 1");
    machines.until(1, "weft status | grep 'open-sockets. has ended'");
    machines.sh(1, "systemctl restart weft");
    await_reply("client far", "0 1");
    machines.sh(1, "docker network disconnect weft client");
    await_reply("client far", "3 0");
}

fn bad_input(machines: &Machines) {
    for (command, error) in [
        (
            format!("{CREATE} --subnet 192.0.2.0/24 bad"),
            "192.0.2.0/24 is outside the mesh's range 10.32.0.0/12",
        ),
        (format!("{CREATE} -o colour=red bad"), "unknown option \"colour\""),
        (format!("{CREATE} --ipam-opt colour=red bad"), "unknown option \"colour\""),
        (format!("{CREATE} -o isolate=strict bad"), "must be true or false"),
        (format!("{CREATE} --internal -o isolate=false bad"), "always isolated"),
        (format!("{CREATE} --subnet 10.32.7.0/24 --gateway 10.32.7.1 bad"), "has no --gateway"),
        (
            format!("{CREATE} --subnet 10.32.7.0/24 --aux-address a=10.32.7.1 bad"),
            "has no --aux-address",
        ),
        ("docker network create -d weft bad".to_owned(), "add `--ipam-driver weft`"),
        (format!("{ONCE} --mac-address 02:00:00:00:00:01 busybox true"), "remove --mac-address"),
        (
            "docker run --rm --network name=weft,driver-opt=colour=red busybox true".to_owned(),
            "unknown option \"colour\"",
        ),
    ] {
        machines.refused(1, &command, error);
    }
}

/// Kills Docker and Weft while containers start and end.
fn failures(machines: &Machines) {
    let live_restore =
        "echo '{\"live-restore\": true}' >/etc/docker/daemon.json; systemctl restart docker";
    machines.sh(
        1,
        &format!("{live_restore}; docker run -d --name stays --network weft -p 8080:80 {SERVER}"),
    );
    let address = machines.address(1, "stays");
    // Each is killed as soon as a start has got this far.
    for (unit, progress) in [
        ("docker", "weft:reserved\\|\"victim"),
        ("docker", "\"victim"),
        ("weft", "weft:reserved\\|\"victim"),
        ("weft", "\"victim"),
    ] {
        let script = format!(
            "docker run -d --name victim --network weft -p 8082:80 {SERVER} &
            until curl -s --unix-socket /run/weft/weft.sock weft/v1/attachments | grep '{progress}'; do :; done
            systemctl kill --kill-whom main -s KILL {unit}; wait
            systemctl reset-failed; systemctl start {unit}"
        );
        machines.sh(1, &script);
        machines
            .until(1, &format!("docker rm -f victim; {ONCE} busybox wget -T 2 -qO- stays/passwd"));
    }
    machines.until(2, "curl -fsm 2 host1:8080/passwd");
    Promise::Durability.check(|| assert_eq!(machines.address(1, "stays"), address));
}
