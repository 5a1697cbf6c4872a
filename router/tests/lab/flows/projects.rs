//! Closes generated projects with the suggested policies, and then tries each pair of Pods at each port.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

use itertools::iproduct;

use crate::harness::Lab;
use crate::probe::{Attempt, Family, Kind, PORTS, Prober, Recorder, ask, assert_verdicts};

fn close(name: &str, projects: std::ops::Range<usize>) {
    let lab = Lab::pair(name, &["--ipalloc-range", "10.32.0.0/12,fd00:77::/48"]);
    let hosts = [1, 2].map(|host| Recorder::new(lab.namespace(host)));
    let mut last_port = 20_000;
    for project in projects {
        let dice = |about: &[usize], sides| {
            BuildHasherDefault::<DefaultHasher>::new().hash_one((project, about)) % sides
        };
        let namespace = format!("p{project}");
        let start = |(index, service): (usize, &usize)| {
            let (host, name) =
                (1 + usize::from(dice(&[index], 2) == 0), format!("{namespace}-{index}"));
            let (pod, label) = match project % 2 {
                0 => (name.clone(), format!("com.docker.compose.service=s{service}")),
                _ => (
                    format!("s{service}-r{index}-x"),
                    format!("app=s{service} --label pod-template-hash=r{index}"),
                ),
            };
            // The first service belongs to others.
            let flags = format!(
                "--namespace {namespace}{} --pod {pod} --label {label}",
                if *service == 0 { "x" } else { "" }
            );
            let addresses = lab.attach(host, &name, &Vec::from_iter(flags.split(' ')));
            Prober::new(
                &lab.pod_namespace(host, &name),
                addresses.iter().flat_map(|text| text.parse()).collect(),
            )
        };
        let attempts = |pods: &[Prober], services: &[usize]| -> Vec<(Attempt, bool)> {
            let all = iproduct!(0..pods.len(), 0..pods.len(), PORTS, [Kind::Tcp, Kind::Udp]);
            let attempt = |(from, to, port, kind): (usize, usize, u16, Kind)| {
                let arrives = pods[to].address(if dice(&[from, to], 3) == 0 {
                    Family::V6
                } else {
                    Family::V4
                });
                let is_used = services[from] != services[to]
                    && services[from].max(services[to]) < 4
                    && dice(&[services[from], services[to], port.into(), kind as usize], 5) == 0;
                (Attempt { from, target: (arrives, port).into(), arrives, kind }, is_used)
            };
            all.filter(|(from, to, ..)| from != to).map(attempt).collect()
        };
        // A new replica and a stranger come after the suggestion.
        let services = [0, 1, 2, 3, 1 + project % 3, 4];
        let mut pods = Vec::from_iter(services.iter().enumerate().take(4).map(start));
        lab.settle(1);
        let used = attempts(&pods, &services)
            .into_iter()
            .filter_map(|(attempt, is_used)| is_used.then_some(attempt));
        ask(&hosts, &Vec::from_iter(&pods), &Vec::from_iter(used), &mut last_port);
        let policies = lab.weft_ok(1, &["policy", "suggest", &namespace], "");
        lab.weft_ok(1, &["policy", "apply", "-f", "-"], &policies);
        pods.extend(services.iter().enumerate().skip(4).map(start));
        lab.settle(1);
        let (all, expected): (Vec<_>, Vec<_>) = attempts(&pods, &services).into_iter().unzip();
        assert_verdicts(
            &ask(&hosts, &Vec::from_iter(&pods), &all, &mut last_port),
            &expected,
            &policies,
        );
    }
}

#[test]
fn suggestion_allows_just_what_two_projects_did() {
    close("flowtwo", 0..2);
}

#[test]
#[ignore = "run by scripts/test --long"]
fn suggestion_allows_just_what_twenty_projects_did() {
    close("flowmany", 2..22);
}
