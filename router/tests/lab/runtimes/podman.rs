//! The plugin of netavark.

use weft_lab::Nat;

use super::mesh;
use crate::harness::Promise;

const ONCE: &str = "podman run --rm --cap-add NET_RAW --network weft";
const SERVER: &str = "--stop-signal KILL busybox httpd -f -h /etc";

#[test]
fn podman_behaves_as_its_users_expect() {
    let machines = mesh(&[Nat::None], "");
    machines.sh(
        1,
        "podman network create -d weft weft; weft check | grep 'podman .*uses Weft on weft'",
    );
    let run = format!(
        "podman run -d --replace --name db --network weft --network-alias sql --label app=db -p 8080-8081:79-80 {SERVER}"
    );
    machines.sh(1, &run);
    let address = machines.address(1, "db");
    machines.until(
        1,
        &format!("curl -fsm 2 localhost:8081/passwd; {ONCE} busybox wget -T 2 -qO- sql/passwd"),
    );
    machines.sh(1, &format!("podman restart db; {run}; podman network reload db; podman inspect db | grep -F {address}"));

    // The names of both networks resolve, whichever name server comes first. Docker's firewall stops Podman's own networks.
    machines.sh(1, "iptables -P FORWARD ACCEPT");
    // Podman would take a hexadecimal name for the start of another network's ID.
    machines.sh(1, &format!("for n in g z; do podman network create $n; podman run -d --name on-$n --network $n {SERVER}; done"));
    for network in ["g", "z"] {
        machines.sh(
            1,
            &format!(
                "{ONCE} --network {network} busybox sh -ec 'ping -c 1 on-{network}; ping -c 1 sql'"
            ),
        );
    }

    machines.apply("db", "{podSelector: {matchLabels: {app: db}}, ingress: [{from: [{podSelector: {matchLabels: {app: web}}}]}]}");
    Promise::Isolation.check(|| {
        machines.refused(1, &format!("{ONCE} busybox ping -c 1 -W 1 db"), "0 packets received");
    });
    machines.sh(1, &format!("{ONCE} --label app=web --ip 10.32.9.9 busybox sh -ec 'ping -c 1 db; ip a | grep -F 10.32.9.9/12'"));
    // `podman generate spec` fails for such a container.
    let secret = format!("{ONCE} --secret pw,type=env,target=PASSWORD");
    machines.sh(
        1,
        &format!(
            "echo x | podman secret create pw -; {secret} --label app=web busybox ping -c 1 db"
        ),
    );
    Promise::Isolation.check(|| {
        machines.refused(1, &format!("{secret} busybox ping -c 1 -W 1 db"), "0 packets received");
    });
    machines.sh(1, "podman network create -d weft --internal inner");
    let inner = "podman run --rm --cap-add NET_RAW --network inner";
    machines.sh(
        1,
        &format!(
            "podman run -d --name vault --network inner {SERVER}; {inner} busybox ping -c 1 vault"
        ),
    );
    Promise::Isolation.check(|| {
        machines.refused(1, &format!("{inner} --label app=web busybox ping -c 1 -W 1 {address}"), "0 packets received");
        let leave = "ip route add default via $(sed -n \"s/nameserver //p\" /etc/resolv.conf); ping -c 1 -W 1 10.99.0.254";
        machines.refused(1, &format!("{inner} --cap-add NET_ADMIN busybox sh -ec '{leave}'"), "0 packets received");
        machines.refused(1, &format!("{inner} busybox nslookup -type=a example.org."), "REFUSED");
    });
    machines.sh(1, "podman network create -d weft outer; podman network connect outer db; podman network disconnect weft db");
    machines.until(1, "podman exec db sh -ec 'nslookup -type=a db; ip route | grep default'");
    machines.sh(1, "podman network connect weft db; podman network disconnect outer db");
    machines.until(1, "podman exec db sh -ec 'nslookup -type=a db; ip route | grep default'");
    let address = machines.address(1, "db");
    machines.sh(1, "podman pod create --name site --network weft --label app=web; podman run --rm --cap-add NET_RAW --pod site busybox ping -c 1 db; weft ping site");
    machines.sh(
        1,
        "printf 'FROM busybox\\nRUN ip address | grep 10.32\\n' | podman build --ulimit nofile=1024 --ulimit nproc=1024 --network weft -",
    );

    for (command, error) in [
        (
            "podman network create -d weft --subnet 192.0.2.0/24 bad".to_owned(),
            "outside the mesh's range 10.32.0.0/12",
        ),
        ("podman network create -d weft -o colour=red bad".to_owned(), "unknown option"),
        ("podman network create -d weft -o isolate=strict bad".to_owned(), "must be true or false"),
        (format!("{ONCE} --ip {address} busybox true"), "container db"),
        (format!("{ONCE} --ip 192.0.2.1 busybox true"), "outside"),
        (format!("{ONCE} --mac-address 02:00:00:00:00:01 busybox true"), "remove --mac-address"),
        (
            format!("systemctl stop weft; podman rm -f db; {ONCE} busybox true"),
            "start it with `systemctl start weft`",
        ),
    ] {
        machines.refused(1, &command, error);
    }
    // Podman is killed while the plugin waits for the daemon.
    let killed = format!(
        "{ONCE} busybox true & until pgrep -f 'netavark/wef[t] setup'; do :; done; kill -9 $!; systemctl start weft
        while pgrep -f 'netavark/wef[t] setup'; do :; done"
    );
    machines.sh(1, &format!("{killed}; podman pod rm -f site; podman rm -af"));
    machines.await_nothing_left(1);
}
