//! `weft check` names faults of the host, each with a command that repairs it. The tests run these commands as printed.

use serde_json::Value;

use crate::harness::{Lab, PATIENCE, binaries, eventually, repository};

/// A host whose container runtime looks for its plugins in directories of the lab.
struct CheckedHost {
    lab: Lab,
    /// The flags that name these directories and the configuration file.
    flags: Vec<String>,
}

impl CheckedHost {
    fn new(lab: Lab) -> Self {
        let path = |name: &str| lab.dir().join(name).display().to_string();
        let flags = ["--bin-dir", &path("bin"), "--conf-dir", &path("net.d")];
        Self { flags: flags.map(str::to_owned).to_vec(), lab }
    }

    /// Runs a command line on the host, as an operator would.
    #[track_caller]
    fn shell(&self, line: &str) -> String {
        let path = std::env::var("PATH").unwrap_or_default();
        let path = format!("PATH={}:{path}", binaries().display());
        let outcome = self.lab.exec(1, &["env", &path, "sh", "-ec", line]);
        assert_eq!(outcome.code, 0, "{line}: {}", outcome.stderr);
        outcome.stdout
    }

    /// Returns all checks that are not ok. The exit code must fit.
    fn problems(&self, more: &[&str]) -> Vec<Value> {
        let flags = self.flags.iter().map(String::as_str);
        let arguments: Vec<_> = ["check", "--json"].into_iter().chain(flags).collect();
        let outcome = self.lab.weft(1, &[&arguments, more].concat());
        let report: Value = serde_json::from_str(&outcome.stdout).expect("JSON");
        let checks = report["checks"].as_array().expect("a list");
        let has_failed = checks.iter().any(|check| check["state"] == "fail");
        assert_eq!(outcome.code, i32::from(has_failed), "{}{}", outcome.stdout, outcome.stderr);
        assert!(checks.len() > 8, "{report}");
        // The runtimes are those of the machine that runs the tests.
        let counts = |check: &&Value| {
            check["state"] != "ok" && check["name"] != "docker" && check["name"] != "podman"
        };
        checks.iter().filter(counts).cloned().collect()
    }

    fn await_no_problem(&self) {
        eventually("a host without problems", PATIENCE, || match &self.problems(&[])[..] {
            [] => Ok(()),
            problems => Err(format!("{problems:?}")),
        });
    }

    /// Provokes a fault, which must be the only problem, and repairs it with the cure.
    #[track_caller]
    fn fault(&self, fault: &str, name: &str, state: &str, message: &str) {
        self.shell(fault);
        let problems = self.problems(&[]);
        let [problem] = &problems[..] else { panic!("{fault}: {problems:?}") };
        assert_eq!((&problem["name"], &problem["state"]), (&name.into(), &state.into()));
        assert!(problem["message"].to_string().contains(message), "{problem}");
        self.shell(problem["cure"].as_str().expect("a command"));
        self.await_no_problem();
    }
}

/// Returns the command in the message of a check, which is no cure because the operator must judge it.
#[track_caller]
fn conditional_command(problem: &Value) -> &str {
    assert!(problem["cure"].is_null(), "{problem}");
    problem["message"].as_str().and_then(|it| it.split('`').nth(1)).expect("a command")
}

#[test]
fn check_names_each_fault_with_a_command_that_repairs_it() {
    let host = CheckedHost::new(Lab::pair("check", &[]));
    let secret = host.lab.dir().join("secret").display().to_string();
    let (bin, conf) = (&host.flags[1], &host.flags[3]);

    let problems = host.problems(&[]);
    assert!(problems.len() == 1 && problems[0]["name"] == "cni", "{problems:?}");
    host.shell(problems[0]["cure"].as_str().expect("a command"));
    host.await_no_problem();

    host.fault(&format!("chmod 644 {secret}"), "secret", "warn", "other users can read");
    host.fault(&format!("rm {bin}/loopback"), "cni", "fail", "loopback does not exist");
    host.fault(
        &format!("echo > {conf}/05-other.conf"),
        "cni",
        "fail",
        "05-other.conf comes before",
    );
    host.fault(
        "iptables -P FORWARD DROP",
        "firewall",
        "warn",
        "drops packets from Pods to other networks",
    );
    host.fault(
        "iptables -A INPUT -i lo -j ACCEPT; iptables -A INPUT -m state --state ESTABLISHED -j ACCEPT; \
         iptables -P INPUT DROP",
        "firewall",
        "fail",
        "drops packets to UDP port 6783",
    );
    host.fault(
        "iptables -F INPUT; iptables -P INPUT ACCEPT; iptables -A INPUT -i lo -j ACCEPT; \
         iptables -A INPUT -m state --state ESTABLISHED -j ACCEPT; iptables -A INPUT -j REJECT",
        "firewall",
        "fail",
        "other nodes cannot dial this one",
    );
    host.fault(
        "iptables -F INPUT; iptables -A OUTPUT -o lo -j ACCEPT; iptables -P OUTPUT DROP",
        "firewall",
        "warn",
        "this node cannot dial others",
    );
    host.shell("iptables -P OUTPUT ACCEPT");
    host.fault("ip route add 10.40.0.7 dev eth0", "range", "warn", "10.40.0.7/32 on eth0");
    host.shell("ip route add unreachable 10.0.0.0/8");
    for (fault, message) in [
        ("ip route add blackhole 10.40.0.0/26", "route 10.40.0.0/26: it discards"),
        ("ip link add flannel.1 type bridge", "Flannel has interfaces on this host (flannel.1)"),
    ] {
        host.shell(fault);
        let problems = host.problems(&[]);
        let [problem] = &problems[..] else { panic!("{fault}: {problems:?}") };
        assert!(problem["message"].to_string().contains(message), "{problem}");
        host.shell(conditional_command(problem));
        host.await_no_problem();
    }
    host.shell("ip route delete unreachable 10.0.0.0/8");

    // The daemon has the old secret, and the peers too.
    let good = std::fs::read(&secret).expect("the lab has a secret");
    host.shell(&format!("weft secret new > {secret}"));
    let problems = host.problems(&["--peer", "203.0.113.2"]);
    let names: Vec<_> = problems.iter().map(|problem| &problem["name"]).collect();
    assert_eq!(names, ["secret", "peer"], "{problems:?}");
    // The path may have moved to IPv6 while the firewall dropped IPv4.
    let cures =
        ["203.0.113.2", "'[3fff:99::2]'"].map(|peer| format!("scp {peer}:{secret} {secret}"));
    assert!(cures.iter().any(|cure| problems[0]["cure"] == cure.as_str()), "{problems:?}");
    assert_eq!(problems[1]["cure"], format!("ls -l {secret}; ssh 203.0.113.2 ls -l {secret}"));
    std::fs::write(&secret, good).expect("the lab's directory can be written");
    assert_eq!(host.problems(&["--peer", "203.0.113.2"]), [] as [Value; 0]);

    host.lab.ok(["cut", "1", "2"]);
    let problems = host.problems(&["--peer", "203.0.113.2"]);
    assert!(problems.len() == 1 && problems[0]["name"] == "peer", "{problems:?}");
    assert_eq!(problems[0]["cure"], "ssh 203.0.113.2 weft check");
}

#[test]
fn check_finds_what_would_keep_a_daemon_from_starting() {
    let mut host = CheckedHost::new(Lab::up("nodaemon", 1));
    let dir = host.lab.host_dir(1);
    let (config, secret) = (dir.join("weft.toml"), dir.join("secret"));
    let settings = format!("secret-file = {secret:?}\ndata-dir = {:?}\n", dir.join("data"));
    std::fs::write(&config, &settings).expect("the lab's directory can be written");
    host.flags.extend(["--config".to_owned(), config.display().to_string()]);
    let found = |host: &CheckedHost| {
        let problems = host.problems(&[]);
        let problems = problems.into_iter().map(|problem| {
            let [name, state] = ["name", "state"].map(|key| problem[key].as_str().expect("text"));
            (format!("{name} {state}"), problem["cure"].as_str().unwrap_or_default().to_owned())
        });
        problems.collect::<Vec<_>>()
    };
    let names = |problems: &[(String, String)]| {
        problems.iter().map(|(name, _)| name.clone()).collect::<Vec<_>>()
    };
    // Neither is wrong before the first start.
    const USUAL: [&str; 2] = ["daemon warn", "cni warn"];

    let problems = found(&host);
    assert_eq!(names(&problems), [USUAL[0], "secret fail", USUAL[1]]);
    host.shell(&problems[1].1);
    assert_eq!(names(&found(&host)), USUAL);

    let _server = host.lab.spawn(1, &["socat", "-u", "UDP-RECV:6783", "-"]);
    host.shell("until ss -Hlun | grep -q :6783; do :; done");
    assert_eq!(names(&found(&host)), [USUAL[0], "port fail", USUAL[1]]);
    host.shell(conditional_command(&host.problems(&[])[1]));
    // The bridge has options of its own instead.
    host.shell("echo 0 > /proc/sys/net/bridge/bridge-nf-call-iptables");
    eventually("the effect of the cure", PATIENCE, || match names(&found(&host)) {
        names if names == USUAL => Ok(()),
        names => Err(format!("{names:?}")),
    });

    // No command may delete the route to a whole network.
    host.shell("ip route add 10.0.0.0/8 dev eth0");
    assert_eq!(found(&host)[1], ("range fail".to_owned(), String::new()));
    host.shell("ip route delete 10.0.0.0/8 dev eth0");

    // No cure may replace a secret that is only damaged, or that the settings name.
    host.shell(&format!("sed -i 's/.$//' {}", secret.display()));
    assert_eq!(found(&host)[1], ("secret fail".to_owned(), String::new()));
    std::fs::write(&config, format!("{settings}prot = 1")).expect("the directory can be written");
    assert_eq!(names(&found(&host)), [USUAL[0], "settings fail", USUAL[1]]);
}

#[test]
fn check_advises_a_reload_after_the_right_secret_was_copied() {
    let host = CheckedHost::new(Lab::up("copied", 2));
    let own = host.lab.host_dir(1).join("secret").display().to_string();
    host.shell(&format!("umask 077; weft secret new > {own}"));
    host.lab.launch(2, &["--ipalloc-init", "founder"]);
    host.lab.launch(1, &["--secret-file", &own, "h2"]);
    host.shell(&format!("cp {}/secret {own}", host.lab.dir().display()));
    let problems = host.problems(&[]);
    let secret = problems.iter().find(|problem| problem["name"] == "secret").expect("a finding");
    assert_eq!(secret["cure"], "weft secret reload");
    host.shell("weft secret reload");
    host.lab.await_mesh(PATIENCE);
}

#[test]
fn overwritten_secret_is_not_sought_on_a_host_that_joined_with_a_token() {
    let host = CheckedHost::new(Lab::up("overwritten", 2));
    let (lab, secret) = (&host.lab, host.lab.dir().join("secret").display().to_string());
    lab.launch(1, &["--ipalloc-init", "founder"]);
    let line = lab.weft_ok(1, &["token", "new", "--address", &lab.address(1)], "");
    lab.launch(2, &["--join", line.split_whitespace().last().expect("a token")]);
    lab.await_mesh(PATIENCE);
    for damage in ["weft secret new >", ": >"] {
        host.shell(&format!("{damage} {secret}"));
        let problems = host.problems(&[]);
        let found = problems.iter().find(|it| it["name"] == "secret").expect("a finding");
        let text = found.to_string();
        assert!(text.contains("restore the file") && !text.contains("scp"), "{text}");
    }
    let refusal = lab.weft(2, &["secret", "reload"]).stderr;
    assert!(refusal.contains("a member without the secret"), "{refusal}");
}

/// A stand-in for `nft` refuses what the kernel of WSL2 lacks.
#[test]
fn check_and_demo_name_the_option_that_the_kernel_lacks() {
    const SET_UP: &str = r#"cat >nft <<'END'
#!/bin/sh
[ "$1" != -f ] || input=$(cat)
case $input in *'bridge '*hook*) echo 'Error: Could not process rule: No such file or directory' >&2; exit 1;; esac
echo "$input" | PATH=${PATH#*:} nft "$@"
END
        printf '#!/bin/sh\necho compiling >&2; exit 1' >cargo; chmod +x nft cargo"#;
    let lab = Lab::up("nobridge", 1);
    lab.shell(1, &format!("cd {}; {SET_UP}", lab.dir().display()));
    let path = format!("PATH={}:{}", lab.dir().display(), std::env::var("PATH").expect("a PATH"));
    for command in [binaries().join("weft check"), repository().join("scripts/demo")] {
        let outcome = lab.exec(1, &["env", &path, "sh", "-c", &command.to_string_lossy()]);
        let text = outcome.stdout + &outcome.stderr;
        assert!(
            outcome.code == 1 && text.contains("nftables for bridges (CONFIG_NF_TABLES_BRIDGE"),
            "{text}"
        );
        assert!(text.matches("CONFIG_").count() == 1 && !text.contains("compiling"), "{text}");
    }
}
