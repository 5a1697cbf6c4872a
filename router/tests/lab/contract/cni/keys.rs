//! The keys of the CNI configuration. The plugins ignore unknown keys, so only its effect shows that a key is known.

use ipnet::IpNet;
use serde_json::{Value, json};

use super::super::survey::{Survey, input_fact};
use super::{Call, attachment};

/// A name, the inputs of an ADD (see [`Call::with`]), and JSON pointers to their [`effects`].
type Case = (&'static str, &'static [&'static str], &'static [&'static str]);

const BOTH_PLUGINS: [Case; 10] = [
    ("name", &[r#"{"name": "Red_1.a-b", "x-unknown": true}"#], &["/ps/network"]),
    ("socket", &[r#"{"socket": "<socket>"}"#, "WEFT_SOCKET=<dir>/none"], &["/ps/container"]),
    ("defaultRoute on", &[r#"{"defaultRoute": true}"#], &["/result/routes/0/dst"]),
    ("defaultRoute off", &[r#"{"defaultRoute": false}"#], &["/result/routes/0/dst"]),
    ("subnet", &[r#"{"subnet": "10.32.8.0/24"}"#], &["/subnets/0"]),
    (
        "subnet list",
        &[r#"{"subnet": ["10.32.7.0/24", "fd00:77::700/120"]}"#],
        &["/subnets/0", "/subnets/1"],
    ),
    (
        "routes and dns",
        &[
            r#"{"defaultRoute": false, "dns": {"nameservers": ["192.0.2.53"]}}"#,
            r#"{"routes": [{"dst": "192.0.2.0/24", "gw": "10.32.6.1", "mtu": 1200, "advmss": 1100,
                "priority": 7, "table": 70, "scope": 0}]}"#,
        ],
        &[
            "/result/dns/nameservers/0",
            "/result/routes/0/dst",
            "/result/routes/0/gw",
            "/result/routes/0/mtu",
            "/result/routes/0/advmss",
            "/result/routes/0/priority",
            "/result/routes/0/table",
            "/result/routes/0/scope",
        ],
    ),
    (
        "runtimeConfig",
        &[r#"{"runtimeConfig": {"ips": ["10.32.6.2/12"]}}"#],
        &["/result/ips/0/address"],
    ),
    (
        "args",
        &[
            r#"{"args": {"cni": {"ips": ["10.32.6.3"], "labels": [{"key": "tier", "value": "db"}]}}}"#,
        ],
        &["/result/ips/0/address", "/ps/labels/tier"],
    ),
    (
        "CNI_ARGS",
        &[
            "CNI_ARGS=IgnoreUnknown=1;X=y;K8S_POD_NAMESPACE=shop;K8S_POD_NAME=box;K8S_POD_UID=u-2;IP=10.32.6.4",
        ],
        &["/result/ips/0/address", "/ps/namespace", "/ps/pod", "/ps/uid"],
    ),
];

const WEFT_NET: [Case; 7] = [
    (
        "allowedAddresses",
        &[r#"{"allowedAddresses": ["192.0.2.16/28"]}"#],
        &["/ps/allowed_addresses"],
    ),
    (
        "portMappings",
        &[
            r#"{"ipMasq": true, "runtimeConfig": {"portMappings": [{"hostPort": 8081, "containerPort": 80, "protocol": "tcp"}]}}"#,
        ],
        &["/ps/published"],
    ),
    (
        "ipMasq and ipMasqExempt",
        &[r#"{"ipMasq": true, "ipMasqExempt": ["fd00:77::/48"]}"#, "CNI_ARGS=IP=10.32.6.5"],
        &["/ps/masqueraded"],
    ),
    ("hairpinMode", &[r#"{"hairpinMode": true}"#], &["/port/linkinfo/info_slave_data/hairpin"]),
    ("mtu", &[r#"{"mtu": 1290}"#], &["/result/interfaces/2/mtu", "/port/mtu"]),
    (
        "prevResult",
        &[r#"{"prevResult": {"cniVersion": "1.1.0", "interfaces": [{"name": "first"}]}}"#],
        &["/result/interfaces/0/name", "/result/ips/0/interface"],
    ),
    (
        "defaults",
        &["{}"],
        &["/result/routes/0/dst", "/ps/masqueraded", "/port/linkinfo/info_slave_data/hairpin"],
    ),
];

pub(super) fn survey(survey: &mut Survey<'_>, plugin: &str) {
    survey.define("socket", &survey.lab.host_dir(1).join("weft.sock").display().to_string());
    let own: &[Case] = if plugin == "weft-net" { &WEFT_NET } else { &[] };
    for (name, inputs, pointers) in BOTH_PLUGINS.iter().chain(own) {
        let plain = Call::new(plugin, "1.1.0");
        let call = inputs.iter().fold(plain.clone(), |call, input| call.with(survey, input));
        let outcome = call.run(survey, "ADD");
        let effects = effects(survey, &outcome.stdout);
        let mut facts = vec![format!("exit {}", outcome.code)];
        facts.extend(inputs.iter().copied().map(input_fact));
        facts.extend(pointers.iter().map(|pointer| match effects.pointer(pointer) {
            Some(value) => format!("{pointer} = {value}"),
            None => format!("{pointer} is absent"),
        }));
        survey.record(&format!("cni {plugin} key {name}"), facts);
        plain.run(survey, "DEL");
    }
}

/// Returns the result of an ADD, the entry in `weft ps`, the port of the bridge, and the subnets of 256 addresses that
/// contain the container's addresses.
fn effects(survey: &Survey<'_>, printed: &str) -> Value {
    let result: Value = serde_json::from_str(printed).unwrap_or_default();
    let port = result["interfaces"][1]["name"].as_str().map(|name| {
        let link = survey.lab.exec(1, &["ip", "-json", "-details", "link", "show", "dev", name]);
        serde_json::from_str::<Value>(&link.stdout).unwrap_or_default()[0].clone()
    });
    let subnets = result["ips"].as_array().into_iter().flatten().filter_map(|ip| {
        let address: IpNet = ip["address"].as_str()?.parse().ok()?;
        Some(IpNet::new(address.addr(), address.max_prefix_len() - 8).ok()?.trunc())
    });
    let subnets: Vec<_> = subnets.collect();
    json!({"result": result, "ps": attachment(survey), "port": port, "subnets": subnets})
}
