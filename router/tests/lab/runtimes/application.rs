//! The example application on three hosts, through reboots and power cuts.

use std::collections::BTreeSet;

use weft_lab::Nat;

use super::{install, mesh};
use crate::harness::{PATIENCE, Promise, eventually};
use crate::machines::Machines;

const COMPOSE: &str = "docker compose -f deploy/example/compose.yaml -f /root/weft.yaml";

/// The containers with their hosts.
const CONTAINERS: [(usize, &str); 5] =
    [(1, "shop-proxy-1"), (1, "shop-db-1"), (2, "shop-web-1"), (2, "shop-web-2"), (3, "web-3")];

/// Waits until all three replicas serve visits, which pass the published port, the proxy and the database.
fn await_service(machines: &Machines) {
    let mut replicas = BTreeSet::new();
    eventually("visits that each replica serves", PATIENCE * 3, || {
        let page = machines.attempt(3, "curl -fsS --max-time 3 host1:8080")?;
        replicas.extend(page.split_once("served by ").map(|(_, replica)| replica.to_owned()));
        if replicas.len() >= 3 { Ok(()) } else { Err(format!("{replicas:?}")) }
    });
}

#[test]
fn application_returns_after_a_reboot_and_a_power_cut_of_each_host() {
    let machines = mesh(&[Nat::None, Nat::Restricted, Nat::None], "");
    // Docker asks the host's name server from the container on the first host, and from the host on the second.
    machines.sh(1, "rm /etc/resolv.conf; echo nameserver 10.99.0.254 >/etc/resolv.conf");
    machines.sh(2, "grep -x 'nameserver 127.0.0.53' /etc/resolv.conf");
    (1..=2).for_each(|host| {
        drop(machines.sh(host, "weft compose -f deploy/example/compose.yaml >/root/weft.yaml"))
    });
    machines.sh(
        1,
        &format!(
            "weft policy apply -f deploy/example/policy.yaml; {COMPOSE} up -d --no-deps proxy db"
        ),
    );
    machines.sh(2, &format!("{COMPOSE} up -d --no-deps web"));
    let quadlet = "podman network create -d weft -o isolate=true shop_front; podman network create -d weft --internal shop_back
        cp -r deploy/example/www /srv
        cp deploy/example/web.container /etc/containers/systemd; systemctl daemon-reload; systemctl start web";
    machines.sh(3, quadlet);
    await_service(&machines);
    let addresses = || {
        let all = |name| {
            format!(
                "weft ps --json | jq -er '[.[] | select(.pod == \"{name}\").ips[0] | split(\"/\")[0]] | sort | join(\" \")'"
            )
        };
        CONTAINERS.map(|(host, name)| machines.sh(host, &all(name)))
    };
    let before = addresses();

    // A container outside the service sends to the database all the time, also while that starts.
    let db = &before[1];
    machines.sh(
        2,
        &format!("docker run -d --name intruder --network shop_back busybox ping -q -i 0.005 {db}"),
    );
    machines.sh(1, "for i in 1 2 3; do docker restart shop-db-1; done");
    let report = machines.sh(2, "docker kill -s INT intruder; docker wait intruder; docker logs intruder; docker rm intruder");
    Promise::Isolation.check(|| {
        assert!(
            report.contains(" 0 packets received") && !report.contains("\n0 packets transmitted"),
            "{report}"
        );
    });
    machines.sh(1, "weft policy drops | grep 'isolated for ingress by shop/db'");

    for cuts_power in [false, true] {
        for host in 1..=3 {
            machines.reboot(host, cuts_power);
            await_service(&machines);
            Promise::Durability.check(|| {
                assert_eq!(addresses(), before, "host{host}, power cut: {cuts_power}");
            });
        }
    }
    Promise::Isolation.check(|| {
        machines.refused(1, &format!("docker exec shop-proxy-1 nc -w 1 {db} 6379"), "timed out");
    });
    for host in 1..=3 {
        machines
            .until(host, "weft status --json | jq -e '.warnings == []' || { weft status; false; }");
    }
    (1..=2).for_each(|host| drop(machines.sh(host, &format!("{COMPOSE} down"))));
    machines.sh(3, "systemctl stop web");
    (1..=3).for_each(|host| machines.await_nothing_left(host));
}

#[test]
fn application_serves_every_request_through_default_deny_restarts_and_a_rolling_deploy() {
    let machines = Machines::with_runtimes("newer-docker", &[Nat::None; 2]);
    install(&machines, 2, "");
    let up = |services| {
        format!(
            "weft compose -f deploy/example/compose.yaml {services} >/root/weft.yaml; {COMPOSE} up -d"
        )
    };
    machines.sh(1, &up("proxy db"));
    machines.sh(2, &up("web"));
    machines.until(1, "weft wait; curl -fsSm 5 host1:8080");
    let client = r#"until [ -e /run/end ]; do curl -s -o /dev/null -w "%{http_code}\n" "host1:8080/?[1-20]"; done >/run/codes"#;
    machines.put(2, "/run/client", client);
    machines.sh(2, "touch /run/codes; systemd-run -u client sh /run/client");
    let serve = || {
        let before = machines.sh(2, "wc -l </run/codes");
        machines.until(2, &format!("[ $(wc -l </run/codes) -ge $(({before} + 300)) ]"));
    };
    let deploy = format!(
        "old=$({COMPOSE} ps -q web); {COMPOSE} up -d --no-recreate --scale web=4 --wait; weft wait
        for it in $old; do docker stop $it; docker rm $it; done"
    );
    serve();
    let close = "weft policy suggest shop >/root/shop.yaml
        weft policy apply --dry-run -f /root/shop.yaml | grep 'cuts none'; weft policy apply -f /root/shop.yaml; weft wait";
    let stranger = "docker run --rm --network shop_back busybox nc -w 1 db 6379";
    machines.sh(1, close);
    Promise::Isolation.check(|| machines.refused(2, stranger, "timed out"));
    machines.until(1, "weft flows --to shop/db --outcome denied | grep suggested-db");
    // With replicas on the proxy's host, Docker has a partial answer of its own.
    let (restart, spread) = ("systemctl restart weft", up("proxy db web"));
    for (host, script) in
        [(2, restart), (1, restart), (2, &deploy), (1, &spread), (1, restart), (1, &deploy)]
    {
        machines.sh(host, script);
        serve();
    }
    machines.until(2, "touch /run/end; ! systemctl is-active client");
    let codes = machines.sh(2, "uniq -c /run/codes");
    println!("{codes}");
    assert!(
        codes.ends_with(" 200") && !codes.contains('\n'),
        "{}",
        machines.sh(1, "docker logs shop-proxy-1 2>&1 | grep -v ' 200 ' || true")
    );
    machines.until(1, "weft status --json | jq -e '.warnings == []' || { weft status; false; }");
}
