//! Tests of the precedence, and of the exact text of all errors.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::path::Path;

use weft_crypto::{Secrets, Suite};

use super::*;

mod secrets;
mod spellings;

const SECRET: (&str, &str) = (
    "WEFT_SECRET",
    "weft1-000102030405060708090a0b0c0d0e0f101112131415161718191a1b1c1d1e1f8a5521d3",
);

#[test]
fn empty_sources_give_the_default_configuration() {
    let config = Launch::new().config();
    assert_eq!(config.nickname, "the-host");
    assert_eq!(config.port, 6783);
    assert_eq!(config.data_dir, Path::new("/var/lib/weft"));
    assert_eq!(config.socket, Path::new("/run/weft/weft.sock"));
    assert_eq!(config.status_addr.to_string(), "127.0.0.1:6782");
    assert_eq!(shown(&config.ipalloc_range), ["10.32.0.0/12"]);
    assert!(config.peers.is_empty() && !config.no_discovery && config.realtime);
    assert!(config.warnings.is_empty());
}

#[test]
fn flags_override_the_environment_which_overrides_the_file() {
    let file = "nickname = \"file\"\nbridge = \"file\"\nport = 1\nmtu = 1001";
    let config = Launch::new()
        .file(file)
        .env("WEFT_BRIDGE", "env")
        .env("WEFT_PORT", "2")
        .env("WEFT_MTU", "")
        .flag("port", "3")
        .config();
    assert_eq!(config.nickname, "file");
    assert_eq!(config.bridge, "env");
    assert_eq!(config.port, 3);
    assert_eq!(config.mtu, Some(1001), "an empty variable counts as unset");
}

#[test]
fn words_for_off_are_no_names() {
    let launch = Launch::new().file("tcp-announce = false\nmetered = \"none\"");
    let config = launch.flag("tcp_listen", "443").config();
    assert_eq!((config.tcp_announce, config.metered), (None, weft_forwarding::Metered::Never));
}

#[test]
fn overridden_value_is_not_checked() {
    let config = Launch::new().file("port = 99999").flag("port", "3").config();
    assert_eq!(config.port, 3);
}

#[test]
fn lists_of_different_sources_are_not_combined() {
    let launch = || Launch::new().file("peers = [\"a\", \"b:7000\"]");
    assert_eq!(peers(&launch().config()), ["a", "b:7000"]);
    assert_eq!(
        peers(&launch().env("WEFT_PEERS", "c, [fd99::1]:1,").config()),
        ["c", "[fd99::1]:1"]
    );
    assert_eq!(peers(&launch().flag("peers", "d,D:6783,e").config()), ["d", "e"]);
}

#[test]
fn every_setting_has_a_flag_a_variable_and_a_key() {
    // Each value differs from the default.
    let values = [
        ("peers", "\"h2\"", "h2"),
        ("nickname", "\"n\"", "n"),
        ("port", "7000", "7000"),
        ("tcp_listen", "443", "443"),
        ("tcp_announce", "\"https://hub/weft\"", "hub/weft"),
        ("proxy", "\"http://me:pw@proxy:3128\"", "me:pw@proxy:3128"),
        ("proxy_exceptions", "[\".corp\", \"10.0.0.0/8\"]", ".corp,10.0.0.0/8"),
        ("health_targets", "[\"192.0.2.1\", \"[fd00::1]:443\"]", "192.0.2.1,[fd00::1]:443"),
        ("ephemeral", "\"30m\"", "30m"),
        ("data_dir", "\"/d\"", "/d"),
        ("socket", "\"/s\"", "/s"),
        ("status_addr", "\"[::1]:1\"", "[::1]:1"),
        ("ipalloc_range", "[\"fd00:77::/48\", \"10.1.0.0/16\"]", "fd00:77::/48,10.1.0.0/16"),
        ("ipalloc_init", "\"consensus=3\"", "consensus=3"),
        ("bridge", "\"br\"", "br"),
        ("mtu", "1400", "1400"),
        ("no_discovery", "true", "1"),
        ("conn_limit", "7", "7"),
        ("expose_to", "[\"192.0.2.0/24\"]", "192.0.2.0/24"),
        ("gateway_to", "[\"192.0.2.0/24+as=100.64.1.0/24\"]", "192.0.2.0/24+as=100.64.1.0/24"),
        ("annotated_addresses", "[\"198.51.100.0/24\"]", "198.51.100.0/24"),
        ("trusted_subnets", "[\"192.168.0.0/16\"]", "192.168.0.0/16"),
        ("plain_routes", "\"off\"", "off"),
        ("vxlan_offload", "\"off\"", "off"),
        ("metered", "[\"wwan0\", \"ppp0\"]", "wwan0,ppp0"),
        ("uplink_rate", "\"2.5mbit\"", "2500 kbit/s"),
        ("offload", "\"off\"", "off"),
        ("announce", "[\"192.0.2.1\", \"[2001:db8::1]:7000\"]", "192.0.2.1,[2001:db8::1]:7000"),
        ("avoid", "[\"tun0\", \"10.8.0.0/24\"]", "tun0,10.8.0.0/24"),
        ("copy_dscp", "\"on\"", "on"),
        ("isolate_networks", "true", "on"),
        ("cipher", "\"chacha20-poly1305\"", "chacha20-poly1305"),
        ("tunnel", "\"quic\"", "quic"),
        ("rekey_interval", "60", "60"),
        ("realtime", "\"off\"", "off"),
        ("workers", "3", "3"),
        ("policy_established", "\"keep\"", "keep"),
        ("record_flows", "\"off\"", "off"),
        ("dns", "\"on\"", "on"),
        ("dns_domain", "\"mesh.example\"", "mesh.example"),
        ("kubernetes", "true", "1"),
        ("kubeconfig", "\"/k\"", "/k"),
        ("kubernetes_node", "\"n1.example\"", "n1.example"),
        ("kubernetes_pod", "\"kube-system/weft-1\"", "kube-system/weft-1"),
        ("kubernetes_api", "\"https://[fd00::1]:6443/\"", "https://[fd00::1]:6443/"),
        ("node_traffic", "\"all\"", "all"),
        ("feature_level", "1", "1"),
        ("stand_by", "true", "on"),
        ("log_level", "\"debug\"", "debug"),
    ];
    let covered: Vec<_> = values.iter().map(|(setting, ..)| *setting).collect();
    for setting in declared().get_arguments() {
        let id = setting.get_id().as_str();
        // These exclude other settings, and have tests of their own.
        let apart = ["secret_file", "join", "old_range"];
        assert!(covered.contains(&id) || apart.contains(&id), "{id}");
    }
    let (mut by_flag, mut by_env, mut text) = (Launch::new(), Launch::new(), String::new());
    for (setting, toml, plain) in values {
        by_flag = by_flag.flag(setting, plain);
        by_env = by_env.env(&format!("WEFT_{}", setting.to_uppercase()), plain);
        text += &format!("{} = {toml}\n", setting.replace('_', "-"));
    }
    let config = by_flag.config();
    assert_same(&config, &by_env.config());
    assert_same(&config, &Launch::new().file(&text).config());

    assert_eq!(config.nickname, "n");
    assert_eq!(config.served_domain().map(ToString::to_string).as_deref(), Some("mesh.example"));
    assert_eq!(config.port, 7000);
    assert_eq!(config.tcp_listen.unwrap().to_string(), "[::]:443");
    assert_eq!(config.tcp_announce.as_ref().unwrap().to_string(), "https://hub:443/weft");
    assert_eq!(*config.proxy.get().unwrap().reveal(), "http://me:pw@proxy:3128");
    assert_eq!(config.data_dir, Path::new("/d"));
    assert_eq!(config.socket, Path::new("/s"));
    assert_eq!(config.status_addr.to_string(), "[::1]:1");
    assert_eq!(shown(&config.ipalloc_range), ["10.1.0.0/16", "fd00:77::/48"]);
    assert_eq!(config.ipalloc_init, Init::Consensus(Some(3)));
    assert_eq!(config.bridge, "br");
    assert_eq!(config.mtu, Some(1400));
    assert!(config.no_discovery);
    assert_eq!(config.conn_limit, 7);
    assert_eq!(shown(&config.expose_to), ["192.0.2.0/24"]);
    assert_eq!(config.gateway_to[0].prefix().to_string(), "100.64.1.0/24");
    assert_eq!(shown(&config.annotated_addresses), ["198.51.100.0/24"]);
    assert_eq!(shown(&config.trusted_subnets), ["192.168.0.0/16"]);
    assert_eq!(config.metered, weft_forwarding::Metered::On(vec!["wwan0".into(), "ppp0".into()]));
    assert_eq!((config.uplink_rate.map(u64::from), config.copy_dscp), (Some(312_500), true));
    assert!(!config.plain_routes && !config.vxlan_offload);
    assert_eq!(config.proxy.get().unwrap().exceptions, ".corp,10.0.0.0/8");
    assert_eq!(config.health_targets[1].to_string(), "[fd00::1]:443");
    assert_eq!(config.ephemeral.map(|it| it.as_secs()), Some(1800));
    assert_eq!(config.cipher, SuitePolicy::Force(Suite::ChaCha20Poly1305));
    assert_eq!(config.tunnel, Transport::Quic);
    assert_eq!(config.rekey_interval.as_secs(), 60);
    assert!(!config.realtime);
    assert_eq!(config.workers, NonZeroU8::new(3));
    assert_eq!(config.policy_established, PolicyEstablished::Keep);
    assert!(!config.record_flows);
    assert!(config.kubernetes);
    assert_eq!(config.kubeconfig.as_deref(), Some(Path::new("/k")));
    assert_eq!(config.node_object(), "n1.example");
    assert_eq!(config.kubernetes_api.as_deref(), Some("https://[fd00::1]:6443"));
    assert_eq!(config.node_traffic, NodeTraffic::All);
    assert!(config.stand_by);
    assert_eq!(config.log_level, tracing::Level::DEBUG);
}

#[test]
fn old_range_excludes_other_settings_unless_it_is_empty() {
    const OLD: &str = "10.244.0.0/16";
    let cluster = || Launch::new().flag("kubernetes", "1");
    let moving = || cluster().flag("old_range", OLD);
    let in_file = cluster().file(&format!("old-range = [\"{OLD}\"]"));
    for launch in [moving(), cluster().env("WEFT_OLD_RANGE", OLD), in_file] {
        assert_eq!(shown(&launch.config().old_range), [OLD]);
    }
    for (launch, cause) in [
        (Launch::new().flag("old_range", OLD), "it needs --kubernetes"),
        (moving().flag("ipalloc_range", "10.244.8.0/24"), "it overlaps ipalloc-range"),
        (moving().flag("trusted_subnets", "192.168.0.0/16"), "do not carry old Pods"),
    ] {
        let problems = launch.problems();
        assert!(problems.len() == 1 && problems[0].contains(cause), "{problems:?}");
    }
    let moved = cluster().file("old-range = []\ntrusted-subnets = [\"192.168.0.0/16\"]");
    assert!(moved.config().old_range.is_empty());
}

#[test]
fn all_forms_of_ipalloc_init_are_accepted() {
    let name = "a1".repeat(32);
    let init = |text: &str| Launch::new().flag("ipalloc_init", text).config().ipalloc_init;
    assert_eq!(init("auto"), Init::Auto);
    assert_eq!(init("founder"), Init::Founder);
    assert_eq!(init("observer"), Init::Observer);
    assert_eq!(init("consensus"), Init::Consensus(None));
    let seed = Init::Seed(vec![name.parse().unwrap(), name.parse().unwrap()]);
    assert_eq!(init(&format!("seed={name},{name}")), seed);
}

#[test]
fn invalid_values_are_rejected_with_a_hint() {
    let cases = [
        ("peers", "a;b", "invalid peer \"a;b\": not a host name or address, write host[:port]"),
        ("peers", "h1:x", "invalid peer \"h1:x\": the port must be a number from 1 to 65535"),
        (
            "nickname",
            "",
            "invalid --nickname \"\": must be 1 to 63 ASCII letters, digits and punctuation without parentheses",
        ),
        (
            "nickname",
            "a\nb",
            "invalid --nickname \"a\\nb\": must be 1 to 63 ASCII letters, digits and punctuation without parentheses",
        ),
        ("port", "99999", "invalid --port \"99999\": must be a number from 1 to 65535"),
        ("port", "0", "invalid --port \"0\": must be a number from 1 to 65535"),
        ("realtime", "maybe", "invalid --realtime \"maybe\": must be on or off"),
        ("data_dir", "", "invalid --data-dir \"\": must not be empty"),
        (
            "status_addr",
            "6782",
            "invalid --status-addr \"6782\": must be address:port, for example 127.0.0.1:6782 or \
             [::1]:6782",
        ),
        (
            "ipalloc_range",
            "10.32.0.0",
            "invalid --ipalloc-range \"10.32.0.0\": must be a network, for example 10.32.0.0/12 or \
             fd00:77::/48",
        ),
        (
            "ipalloc_range",
            "10.32.0.1/12",
            "invalid --ipalloc-range \"10.32.0.1/12\": the host bits are not zero, write \
             10.32.0.0/12",
        ),
        (
            "ipalloc_range",
            "10.32.0.0/30",
            "invalid --ipalloc-range \"10.32.0.0/30\": the prefix length must be from /8 to /29",
        ),
        (
            "ipalloc_range",
            "fd00::/8",
            "invalid --ipalloc-range \"fd00::/8\": the prefix length must be from /16 to /120",
        ),
        (
            "ipalloc_range",
            "169.0.0.0/8",
            "invalid --ipalloc-range \"169.0.0.0/8\": must be a unicast range, not loopback, \
             link-local, multicast or reserved",
        ),
        (
            "ipalloc_range",
            "10.1.0.0/16,10.2.0.0/16",
            "invalid --ipalloc-range \"10.1.0.0/16,10.2.0.0/16\": must contain at most one IPv4 range and \
             one IPv6 range",
        ),
        (
            "ipalloc_init",
            "paxos",
            "invalid --ipalloc-init \"paxos\": must be auto, founder, consensus[=N], \
             seed=NAME,.. or observer",
        ),
        (
            "ipalloc_init",
            "consensus=0",
            "invalid --ipalloc-init \"consensus=0\": consensus=N needs a number of nodes, at \
             least 1",
        ),
        (
            "ipalloc_init",
            "seed=h1,h2",
            "invalid --ipalloc-init \"seed=h1,h2\": seed=A,B,.. needs the full names of the \
             nodes, 64 hexadecimal digits each",
        ),
        (
            "bridge",
            "a-name-too-long-",
            "invalid --bridge \"a-name-too-long-\": must be the name of an interface: 1 to 15 of a-z, A-Z, 0-9, -, _ and .",
        ),
        (
            "bridge",
            "a/b",
            "invalid --bridge \"a/b\": must be the name of an interface: 1 to 15 of a-z, A-Z, 0-9, -, _ and .",
        ),
        ("mtu", "575", "invalid --mtu \"575\": must be auto or a number from 576 to 65535"),
        (
            "rekey_interval",
            "1",
            "invalid --rekey-interval \"1\": must be a number from 2 to 120, or such a time as 30s or 2m",
        ),
        ("conn_limit", "0", "invalid --conn-limit \"0\": must be a number from 1 to 65535"),
        (
            "trusted_subnets",
            "10.0.0.1/8",
            "invalid --trusted-subnets \"10.0.0.1/8\": the host bits are not zero, write \
             10.0.0.0/8",
        ),
        (
            "cipher",
            "rot13",
            "invalid --cipher \"rot13\": must be auto, aes-256-gcm or chacha20-poly1305",
        ),
        ("tunnel", "sctp", "invalid --tunnel \"sctp\": must be auto, udp, quic or tcp"),
        ("workers", "0", "invalid --workers \"0\": must be auto or a number from 1 to 64"),
        ("workers", "65", "invalid --workers \"65\": must be auto or a number from 1 to 64"),
        (
            "policy_established",
            "drop",
            "invalid --policy-established \"drop\": must be cut or keep",
        ),
        (
            "log_level",
            "loud",
            "invalid --log-level \"loud\": must be error, warn, info, debug or trace",
        ),
    ];
    for (setting, text, expected) in cases {
        assert_eq!(Launch::new().flag(setting, text).problems(), [expected]);
    }
    let long = format!("/{}", "s".repeat(107));
    assert_eq!(
        Launch::new().flag("socket", &long).problems(),
        [format!("invalid --socket \"{long}\": must have at most 107 bytes as an absolute path")]
    );
}

#[test]
fn kubernetes_is_enabled_by_switch_or_kubeconfig() {
    assert!(!Launch::new().env("WEFT_KUBERNETES", "0").config().kubernetes);
    let config = Launch::new().flag("kubernetes", "true").config();
    assert_eq!(config.node_object(), "the-host");
    assert_eq!((config.kubernetes, config.kubeconfig), (true, None));
    let config = Launch::new().env("WEFT_KUBECONFIG", "/k").flag("nickname", "n2").config();
    assert_eq!((config.kubernetes, config.node_object()), (true, "n2"));
    assert_eq!(config.kubernetes_api, None);
}

#[test]
fn conflicting_kubernetes_settings_are_rejected() {
    let alone = "it needs --kubernetes or --kubeconfig FILE";
    let on = || Launch::new().env("WEFT_KUBERNETES", "1");
    let cases = [
        (
            Launch::new().flag("kubernetes_node", "n1"),
            format!("invalid --kubernetes-node \"n1\": {alone}"),
        ),
        (
            Launch::new().env("WEFT_KUBERNETES_API", "https://a"),
            format!("invalid WEFT_KUBERNETES_API \"https://a\": {alone}"),
        ),
        (
            Launch::new().env("WEFT_KUBERNETES", "off").flag("kubeconfig", "/k"),
            "invalid --kubeconfig \"/k\": kubernetes is off: remove one of the two settings".to_owned(),
        ),
        (
            on().flag("nickname", "Node_1"),
            "the nickname \"Node_1\" is not valid as the name of a Node (must be 1 to 253 of a-z, 0-9, - and ., a letter or digit first and last in each part): set --kubernetes-node NAME"
                .to_owned(),
        ),
        (
            on().flag("kubernetes_node", "n1."),
            "invalid --kubernetes-node \"n1.\": must be 1 to 253 of a-z, 0-9, - and ., a letter or digit first and last in each part"
                .to_owned(),
        ),
        (
            on().flag("kubernetes_api", "10.0.0.1:6443"),
            "invalid --kubernetes-api \"10.0.0.1:6443\": must be a URL such as \
             https://10.0.0.1:6443, without a user name"
                .to_owned(),
        ),
        (
            Launch::new().flag("kubeconfig", ""),
            "invalid --kubeconfig \"\": must not be empty".to_owned(),
        ),
    ];
    for (launch, problem) in cases {
        assert_eq!(launch.problems(), [problem]);
    }
}

#[test]
fn error_names_the_source_of_the_value() {
    let launch = Launch::new().env("WEFT_PEERS", "h1,:1").env("WEFT_NO_DISCOVERY", "maybe");
    let launch = launch.file("port = 0\nmtu = 1.5\nno-discovery = \"x\"\nstand-by = \"x\"");
    let path = launch.path();
    assert_eq!(
        launch.problems(),
        [
            "invalid WEFT_PEERS \":1\": the host is missing, write host[:port]".to_owned(),
            format!("invalid port \"0\" in {path}: must be a number from 1 to 65535"),
            format!("invalid mtu \"1.5\" in {path}: must be auto or a number from 576 to 65535"),
            "invalid WEFT_NO_DISCOVERY \"maybe\": must be on or off".to_owned(),
            format!("invalid stand-by \"x\" in {path}: must be on or off"),
        ]
    );
}

#[test]
fn variable_of_a_kubernetes_service_is_recognised() {
    assert_eq!(
        Launch::new().env("WEFT_PORT", "tcp://10.96.0.7:6783").problems(),
        ["invalid WEFT_PORT \"tcp://10.96.0.7:6783\": must be a number from 1 to 65535; \
          Kubernetes sets this variable for a Service named weft, set enableServiceLinks to \
          false in the Pod"]
    );
}

#[test]
fn non_utf8_variable_is_rejected() {
    let mut launch = Launch::new();
    launch.env.insert("WEFT_BRIDGE".into(), OsString::from_vec(vec![0xff]));
    assert_eq!(launch.problems(), ["WEFT_BRIDGE is not UTF-8 text"]);
}

#[test]
fn unknown_key_error_suggests_a_similar_key() {
    let launch =
        Launch::new().file("prot = 1\nipalloc_range = \"\"\nsecret = \"x\"\n[mtu]\na = 1\n[zebra]");
    let path = launch.path();
    assert_eq!(
        launch.problems(),
        [
            format!("invalid mtu in {path}: must not be a table"),
            format!("unknown key \"ipalloc_range\" in {path}: did you mean \"ipalloc-range\"?"),
            format!("unknown key \"prot\" in {path}: did you mean \"port\"?"),
            format!(
                "unknown key \"secret\" in {path}: the secret must not be in this file, set \
                 \"secret-file\" to the path of the secret's file"
            ),
            format!(
                "unknown key \"zebra\" in {path}: the valid keys are the flags in `weft launch \
                 --help`"
            ),
        ]
    );
}

#[test]
fn invalid_or_missing_file_is_reported() {
    let launch = Launch::new().file("port = 1\nport = 2\n");
    let path = launch.path();
    assert_eq!(launch.problems(), [format!("configuration file {path}: line 2: duplicate key")]);
    assert_eq!(
        Launch::new().flag("config", "/nowhere/weft.toml").problems(),
        ["configuration file /nowhere/weft.toml: cannot be read: No such file or directory (os \
          error 2)"]
    );
    let launch = Launch::new().env("WEFT_CONFIG", "/nowhere/env.toml");
    assert!(launch.problems()[0].starts_with("configuration file /nowhere/env.toml: cannot"));
}

#[test]
fn invalid_host_name_requires_a_nickname() {
    let mut launch = Launch::new();
    launch.hostname = "my host".into();
    assert_eq!(
        launch.problems(),
        [
            "the host's name \"my host\" is not valid as a nickname (must be 1 to 63 ASCII letters, digits and punctuation without parentheses): set --nickname NAME"
        ]
    );
    assert_eq!(launch.flag("nickname", "h1").config().nickname, "h1");
}

#[test]
fn example_file_contains_the_defaults() {
    let text = include_str!("../../../docs/reference/weft.toml");
    assert_same(&Launch::new().file(text).config(), &Launch::new().config());

    // Enables every key in the same file. The nickname, the secret and the Kubernetes settings have
    // no fixed default.
    let without = [
        "#nickname",
        "#secret-file",
        "#join",
        "#tcp-announce",
        "#kubeconfig",
        "#kubernetes-node",
        "#kubernetes-pod",
        "#kubernetes-api",
    ];
    let in_force: String = text
        .lines()
        .filter(|line| !without.iter().any(|key| line.starts_with(key)))
        .map(|line| match line.strip_prefix('#') {
            Some(rest) if rest.starts_with(|c: char| c.is_ascii_lowercase()) => format!("{rest}\n"),
            _ => format!("{line}\n"),
        })
        .collect();
    let defaults = Config { is_range_given: true, ..Launch::new().config() };
    assert_same(&Launch::new().file(&in_force).config(), &defaults);
}

/// The sources of a configuration: a secret in the environment, a host's name, and a file if one
/// was written.
struct Launch {
    flags: BTreeMap<String, String>,
    env: BTreeMap<String, OsString>,
    hostname: String,
    dir: tempfile::TempDir,
}

impl Launch {
    fn new() -> Self {
        Self {
            flags: BTreeMap::new(),
            env: BTreeMap::from([(SECRET.0.into(), SECRET.1.into())]),
            hostname: "the-host".into(),
            dir: tempfile::tempdir().unwrap(),
        }
    }

    fn flag(mut self, setting: &str, text: &str) -> Self {
        self.flags.insert(setting.into(), text.into());
        self
    }

    fn env(mut self, name: &str, text: &str) -> Self {
        self.env.insert(name.into(), text.into());
        self
    }

    fn file(self, text: &str) -> Self {
        std::fs::write(self.path(), text).unwrap();
        self
    }

    fn path(&self) -> String {
        self.dir.path().join("weft.toml").display().to_string()
    }

    fn resolve(&self) -> Result<(Config, Option<Secrets>), Problems> {
        Config::resolve(&Sources {
            flags: &|setting| self.flags.get(setting).cloned(),
            draft: None,
            default_file: self.path().into(),
            environment: &|name| self.env.get(name).cloned(),
            variables: self.env.keys().cloned().collect(),
            hostname: self.hostname.clone(),
        })
    }

    fn config(&self) -> Config {
        self.resolve().unwrap_or_else(|problems| panic!("{problems}")).0
    }

    fn problems(&self) -> Vec<String> {
        self.resolve().unwrap_err().to_string().lines().map(str::to_owned).collect()
    }
}

/// Returns the declarations of all settings.
fn declared() -> clap::Command {
    Config::augment_args(clap::Command::new("weft"))
}

/// Checks that two configurations are equal.
fn assert_same(left: &Config, right: &Config) {
    assert_eq!(format!("{left:#?}"), format!("{right:#?}"));
}

fn peers(config: &Config) -> Vec<String> {
    config.peers.iter().map(ToString::to_string).collect()
}

fn shown(networks: &[IpNet]) -> Vec<String> {
    networks.iter().map(ToString::to_string).collect()
}
