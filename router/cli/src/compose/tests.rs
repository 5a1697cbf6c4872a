use serde_json::{Value, json};

use super::*;

/// Returns the override of a project in a mesh with the default range. Only the image `app` is there.
fn printed(project: Value) -> String {
    placed(project, &[]).unwrap()
}

fn placed(mut project: Value, here: &[String]) -> Result<String, String> {
    project["name"] = json!("my_shop");
    let image_ports =
        |image: &str| (image == "app").then(|| vec!["8080/tcp".into(), "53/udp".into()]);
    let project = serde_json::from_value(project).unwrap();
    let mut changes = Override::new(&project, &["10.32.0.0/12".parse().unwrap()], &image_ports);
    changes.place(&project, here).map(|()| changes.to_string())
}

#[test]
fn addresses_outside_the_mesh_are_removed_and_named() {
    let project = json!({
        "networks": {
            "back": {"enable_ipv6": true, "driver_opts": {"mtu": "1"}, "ipam": {"config": [{"subnet": "172.22.1.0/24"}]}},
            "fixed": {"ipam": {"config": [{"subnet": "10.32.9.0/24", "gateway": "10.32.9.254"}]}},
            "lan": {"driver": "macvlan"},
            "proxy": {"name": "edge", "external": true},
        },
        "services": {
            "unbound": {"networks": {
                "back": {"ipv4_address": "172.22.1.25"},
                "fixed": {"ipv4_address": "10.32.9.1"},
                "lan": {"ipv4_address": "192.168.1.5", "mac_address": "02:00:00:00:00:01"},
            }},
            "123": {
                "networks": {"back": null}, "dns": ["172.22.1.25", "192.0.2.1"],
                "environment": {"A": "172.22.1.25:53"}, "command": ["172.22.1.254"],
            },
        },
    });
    let expected = r#"# Note: the network back loses the options mtu
# Note: the network back loses the subnet 172.22.1.0/24, which is outside the mesh's range 10.32.0.0/12
# Note: the network back loses IPv6, because the mesh has no IPv6 range
# Note: the network fixed loses its gateway and auxiliary addresses: each host is the gateway of its containers
# Note: the network lan keeps the driver macvlan, so Weft does not carry it
# Note: the network proxy is external: on each host, create or replace it with `docker network create -d weft --ipam-driver weft -o isolate=true edge`
# Note: unbound loses the fixed address 172.22.1.25, which is outside the mesh: use its name instead
# Note: 123 no longer asks unbound for names, because `dns` needs a fixed address
# Note: 123 still has 172.22.1.25 in `environment`: write unbound there
# Note: every host with this file runs all services: to split them, name those of each host as arguments
networks:
  back:
    driver: weft
    driver_opts: !override {isolate: "true"}
    enable_ipv6: false
    ipam: !override {driver: weft}
  fixed:
    driver: weft
    driver_opts: !override {isolate: "true"}
    ipam: !override {driver: weft, config: [{"subnet":"10.32.9.0/24"}]}
services:
  "123":
    dns: !override ["192.0.2.1"]
  unbound:
    networks:
      back:
        ipv4_address: !reset null
"#;
    assert_eq!(printed(project), expected);
}

#[test]
fn links_become_aliases_and_limits_of_placement_are_named() {
    let data = json!([{"type": "volume", "source": "data"}]);
    let text = printed(json!({
        "networks": {"default": {}},
        "services": {
            "web": {"networks": {"default": null}, "links": ["db:sql", "db"], "volumes": data},
            "db": {"networks": {"default": {"aliases": ["pg"]}}, "volumes": data},
            "sidecar": {"network_mode": "service:web"},
        },
    }));
    for part in [
        "  db:\n    networks:\n      default:\n        aliases: !override [\"pg\",\"sql\"]\n",
        "sidecar must run on the same host as web",
        "db, web share the volume data",
    ] {
        assert!(text.contains(part), "{part} is not in {text}");
    }
}

#[test]
fn traefik_gets_the_port_that_it_would_find_on_a_bridge() {
    let port = |kind, name| format!("traefik.{kind}.services.{name}.loadbalancer.server.port");
    let own = port("http", "web-my-shop");
    for (service, expected) in [
        (json!({"image": "app", "labels": {"traefik.enable": "true"}}), format!("{own}: \"8080\"")),
        (
            json!({"image": "app", "expose": ["90-99"], "labels": {"traefik.http.routers.a.rule": "x"}}),
            format!("{own}: \"90\""),
        ),
        (
            json!({"image": "app", "labels": {"traefik.udp.services.b.weight": "1"}}),
            format!("{}: \"53\"", port("udp", "b")),
        ),
        (
            json!({"image": "traefik:v3", "ports": [{"target": 80, "published": "1"}]}),
            format!("{own}: \"80\""),
        ),
        (
            json!({"image": "other", "labels": {"traefik.enable": "true"}}),
            format!("or add the label {own}"),
        ),
        (json!({"image": "app", "labels": {port("http", "a"): "1"}}), String::new()),
        (json!({"image": "app", "labels": {"traefik.enable": "false"}}), String::new()),
        (json!({"image": "app"}), String::new()),
    ] {
        let mut project = json!({"networks": {"default": {}}, "services": {"web": service}});
        project["services"]["web"]["networks"] = json!({"default": null});
        let text = printed(project);
        assert!(
            text.contains(&expected) && text.contains("traefik") != expected.is_empty(),
            "{expected}: {text}"
        );
    }
}

#[test]
fn services_of_other_hosts_are_neither_started_nor_awaited() {
    let project = json!({"services": {
        "web": {"depends_on": {"db": {}, "cache": {"required": true}}, "links": ["db:sql"], "scale": 2},
        "db": {}, "cache": {}, "sidecar": {"pid": "service:db"},
    }});
    let place = |here: [&str; 2]| placed(project.clone(), &here.map(String::from));
    let expected = r#"services:
  db:
    profiles: !override [weft-elsewhere]
  sidecar:
    profiles: !override [weft-elsewhere]
  web:
    depends_on: !override {"cache":{"required":true}}
    labels:
      "weft.internal/replica": "true"
    links: !override []
"#;
    assert_eq!(place(["web", "cache"]).unwrap(), expected);
    assert!(place(["web", "sidecar"]).unwrap_err().contains("same host as db"));
    assert!(place(["web", "db"]).unwrap().contains("same host as db"));
    let again = placed(json!({"services": {"db": {"profiles": ["weft-elsewhere"]}}}), &[]);
    assert_eq!(again.unwrap_err(), placement::EARLIER);
    assert!(place(["web", "bd"]).unwrap_err().contains("choose among cache, db"));
}

#[test]
fn folders_that_carry_data_between_services_are_noted() {
    for (one, other, read_only, is_noted) in [
        ("/srv/up", "/srv/up", false, true),
        ("/srv/up", "/srv/up/new", false, true),
        ("/srv/up", "/srv/uploads", false, false),
        ("/srv/up", "/srv/up", true, false),
        ("/etc/localtime", "/etc/localtime", false, false),
    ] {
        let with = |source| json!({"volumes": [{"type": "bind", "source": source, "read_only": read_only}]});
        let text = printed(json!({"services": {"a": with(one), "b": with(other)}}));
        assert_eq!(text.contains("a, b share the path"), is_noted, "{one} {other}");
    }
}
