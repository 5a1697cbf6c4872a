//! The settings of the daemon, as keys of the file, as variables, and as flags of `weft launch`.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;

use weft_lab::namespace::feed;

use super::commands::Entry;
use super::survey::Survey;
use crate::harness::{Outcome, binaries};

/// A line of the file that makes `weft launch` refuse to start. It still reports all other problems.
const OBSTACLE: &str = "not-a-setting = 1";

/// Values in TOML, in addition to the defaults and choices that the help lists.
const EXAMPLES: [(&str, &[&str]); 38] = [
    ("annotated-addresses", &[r#"["192.0.2.0/24"]"#]),
    ("announce", &[r#"["192.0.2.7","[2001:db8::7]:7000"]"#]),
    ("avoid", &[r#"["wg0","192.0.2.0/24"]"#]),
    ("cipher", &[r#""aes-256-gcm""#, r#""chacha20-poly1305""#]),
    ("conn-limit", &["6", "65535"]),
    ("dns-domain", &[r#""mesh.example""#]),
    ("ephemeral", &[r#""15m""#]),
    ("expose-to", &[r#"["192.168.1.0/24"]"#]),
    ("feature-level", &["1", "4", "5", "6"]),
    ("gateway-to", &[r#"["192.168.1.0/24","192.168.2.0/24+as=10.201.2.0/24+keep-addresses"]"#]),
    ("gateway-to", &[r#"["192.168.1.0/24+priority=10"]"#]),
    ("health-targets", &[r#"["192.0.2.7","[2001:db8::7]:443"]"#]),
    ("ipalloc-init", &[r#""founder""#, r#""observer""#, r#""consensus""#, r#""consensus=3""#]),
    ("ipalloc-init", &[r#""seed=<name1>,<name2>""#]),
    ("ipalloc-range", &[r#""fd00:77::/48""#, r#"["10.64.0.0/16","fd00:77::/48"]"#]),
    ("join", &[r#""<token>""#]),
    ("kubeconfig", &[r#""<dir>/kubeconfig""#]),
    ("kubernetes-api", &[r#""https://api.example:6443""#]),
    ("kubernetes-node", &[r#""node-1.example""#]),
    ("kubernetes-pod", &[r#""kube-system/weft-a""#]),
    ("log-level", &[r#""error""#, r#""warn""#, r#""debug""#, r#""trace""#]),
    ("metered", &[r#"["wwan0","eth1"]"#]),
    ("mtu", &["576", "65535"]),
    ("nickname", &[r#""edge-1""#]),
    ("old-range", &[r#"["10.244.0.0/16"]"#]),
    ("peers", &[r#"["a.example","b.example:7000","192.0.2.7","[2001:db8::7]:7000"]"#]),
    ("proxy", &[r#""http://proxy.example:3128""#]),
    ("proxy-exceptions", &[r#"[".corp.example","10.0.0.0/8"]"#]),
    ("rekey-interval", &["2"]),
    ("secret-file", &[r#""<dir>/secret""#]),
    ("stand-by", &[r#""on""#, r#""off""#]),
    ("status-addr", &[r#""[::1]:9100""#]),
    ("tcp-announce", &[r#""https://hub.example/weft""#]),
    ("tcp-listen", &["443", r#""127.0.0.1:8443""#]),
    ("trusted-subnets", &[r#"["192.0.2.0/24","2001:db8::/64"]"#]),
    ("tunnel", &[r#""udp""#, r#""quic""#, r#""tcp""#]),
    ("uplink-rate", &[r#""900kbit""#]),
    ("workers", &["1", "64"]),
];

/// Returns the facts about the settings that the help of `weft launch` lists.
pub(super) fn offered(entries: &[Entry]) -> Vec<String> {
    let mut facts = vec!["setting variable WEFT_SECRET=<secret>".to_owned()];
    for entry in entries.iter().filter(|entry| entry.command == "weft launch") {
        let key = match (entry.flags.last(), &entry.placeholder) {
            (Some(flag), _) if flag != "--config" && flag != "--help" => &flag[2..],
            (None, Some(_)) => "peers",
            _ => continue,
        };
        let values = values(key, entry);
        assert!(!values.is_empty(), "the setting {key} has no default: add an example");
        let variable = format!("WEFT_{}", key.to_uppercase().replace('-', "_"));
        for value in values {
            let text = as_text(&value);
            facts.push(format!("setting file {key} = {value}"));
            facts.push(format!("setting variable {variable}={text}"));
            facts.push(match entry.placeholder {
                _ if key == "peers" => format!("setting flag {}", text.replace(',', " ")),
                Some(_) => format!("setting flag --{key}={text}"),
                None => format!("setting flag --{key}"),
            });
        }
    }
    facts
}

/// Returns the values of a setting that the snapshot names, in TOML.
fn values(key: &str, entry: &Entry) -> Vec<String> {
    let choices = match entry.placeholder.as_deref() {
        None => vec!["true", "false"],
        Some(choices) if choices.contains('|') => {
            choices.split('|').filter(|it| !it.contains(',')).collect()
        }
        Some(_) => Vec::new(),
    };
    let listed = choices.into_iter().chain(entry.values.iter().map(String::as_str));
    let listed = listed.map(|text| match text.parse::<u64>() {
        Err(_) if entry.placeholder.is_some() => format!("{text:?}"),
        _ => text.to_owned(),
    });
    let examples = EXAMPLES.iter().filter(|(name, _)| *name == key).flat_map(|(_, it)| *it);
    listed.chain(examples.map(|value| (*value).to_owned())).collect()
}

/// Converts a value in TOML to the text of a flag or a variable.
fn as_text(value: &str) -> String {
    let list = value.strip_prefix('[').and_then(|list| list.strip_suffix(']'));
    list.unwrap_or(value).replace('"', "")
}

/// Tries the promised settings. A setting is accepted if it adds nothing to the complaint about [`OBSTACLE`].
pub(super) fn survey(survey: &mut Survey<'_>) {
    let usual = complaints(survey, "", None, "");
    assert!(usual.contains("not-a-setting"), "WEFT_CONFIG or unknown keys are ignored: {usual}");
    survey.try_each("setting file ", |survey, line| complaints(survey, line, None, "") == usual);
    survey.try_each("setting flag ", |survey, flags| complaints(survey, "", None, flags) == usual);
    survey.try_each("setting variable ", |survey, assignment| {
        let assignment = survey.expand(assignment);
        let (name, value) = assignment.split_once('=').expect("a variable has a value");
        let with = |value| complaints(survey, "", Some((name, OsStr::from_bytes(value))), "");
        // An unknown variable causes no complaint either, whatever it contains.
        with(value.as_bytes()) == usual && with(b"\x80").contains(name)
    });
}

/// Returns the errors of `weft launch` with a line in its file, a variable, and flags.
fn complaints(
    survey: &Survey<'_>,
    line: &str,
    variable: Option<(&str, &OsStr)>,
    flags: &str,
) -> String {
    let file = survey.lab.dir().join("settings.toml");
    let text = format!("{OBSTACLE}\n{}\n", survey.expand(line));
    std::fs::write(&file, text).expect("the lab's directory is writable");
    // A failed start leaves its error next to the socket, whose default must not be the machine's own.
    const PRIVATE_RUN: &str =
        r#"cd "$0"; mount -nt tmpfs none /run; mkdir -p "$0"; mount -nc --bind . "$0"; exec "$@""#;
    let launch = survey.lab.host_command(1, "unshare", &["--mount", "sh", "-ec", PRIVATE_RUN]);
    let mut launch = launch.expect("the host exists");
    launch.arg(survey.lab.dir()).arg(binaries().join("weft")).arg("launch");
    launch.args(survey.expand(flags).split_whitespace());
    // Another source of the same setting would hide the one that is tried.
    launch.env_clear().envs(std::env::var_os("PATH").map(|path| ("PATH", path)));
    launch.env("WEFT_CONFIG", file).envs(variable);
    let outcome = Outcome::from(feed(&mut launch, b"").expect("weft starts"));
    assert_eq!(outcome.code, 2, "a wrong configuration has the exit code 2: {outcome:?}");
    outcome.stderr
}
