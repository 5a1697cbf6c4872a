//! `weft trace`, `weft top`, `weft ui`, and questions to other nodes.

use std::process::Command;

use serde_json::{Value, json};

use crate::harness::{Background, Lab, Outcome, PATIENCE, Promise, eventually};
use crate::paths::await_path;
use crate::policies::{apply, pod, policy};

/// Returns the verdicts of `weft trace --json` by step.
fn trace(lab: &Lab, host: usize, ends: [&str; 2]) -> (Value, Outcome) {
    let traced = lab.weft(host, &["trace", ends[0], ends[1], "80", "--json"]);
    let steps: Value = serde_json::from_str(&traced.stdout).expect("a trace");
    let steps = steps["steps"].as_array().expect("steps").iter();
    let verdicts = steps.map(|step| {
        (step["step"].as_str().unwrap_or_default().to_owned(), step["verdict"].clone())
    });
    (verdicts.collect(), traced)
}

#[test]
fn trace_names_the_step_that_stops_a_packet() {
    let lab = Lab::pair("trace", &[]);
    pod(&lab, 1, "a", &[]);
    let address = pod(&lab, 2, "b", &["role=closed"]);
    let ends = ["x/a", "x/b"];
    let all_ok = json!({
        "interface of x/a": "ok",
        "egress policy": "ok",
        "route": "ok",
        "ingress policy": "ok",
        "interface of x/b": "ok",
        "firewall of the host": "ok",
        "reply": "ok",
    });
    // Both nodes know the same, whichever is asked.
    for host in [1, 2] {
        eventually("a free way", PATIENCE, || match trace(&lab, host, ends) {
            (verdicts, Outcome { code: 0, .. }) if verdicts == all_ok => Ok(()),
            (verdicts, outcome) => Err(format!("{verdicts}: {}", outcome.stderr)),
        });
    }
    let spec = "{podSelector: {matchLabels: {role: closed}}, ingress: []}";
    apply(&lab, &policy("closed", spec), 1);
    for host in [1, 2] {
        let (verdicts, stopped) = trace(&lab, host, ends);
        assert_eq!(verdicts["ingress policy"], "stopped", "{verdicts}");
        assert_eq!(stopped.code, 1);
        let why = "the packet does not arrive: ingress policy: no rule of x/closed allows it";
        assert!(stopped.stderr.contains(why), "{}", stopped.stderr);
    }
    // The node of the destination has dropped packets, which all nodes can list.
    eventually("the dropped packet in the list of host 1", PATIENCE, || {
        lab.podexec(1, "a", &["nc.openbsd", "-z", "-w", "1", &address, "80"]);
        let listed = lab.weft(1, &["policy", "drops", "--all"]).stdout;
        let is_there = |line: &str| line.starts_with("h2: ") && line.contains("x/closed");
        if listed.lines().any(is_there) { Ok(()) } else { Err(listed) }
    });
    let dropped = lab.weft(1, &["trace", "x/a", "x/b", "80"]).stdout;
    assert!(dropped.contains("Packets that policies dropped recently:"), "{dropped}");

    let outside = lab.weft(2, &["trace", "x/a", "192.0.2.1", "443"]);
    assert!(outside.code == 1 && outside.stdout.contains("default gateway"), "{outside:?}");
    let unknown = lab.weft(1, &["trace", "x/x", "x/b", "80"]);
    assert!(unknown.code == 1 && unknown.stderr.contains("unknown node or Pod"), "{unknown:?}");
    lab.ok(["cut", "1", "2"]);
    eventually("a route without replies", PATIENCE, || match trace(&lab, 1, ends) {
        (verdicts, _) if verdicts["route"] == "stopped" => Ok(()),
        (verdicts, _) => Err(verdicts.to_string()),
    });
}

#[test]
fn other_nodes_can_be_read_but_not_changed() {
    let lab = Lab::mesh("remote");
    let name = |status: &Value| status["router"]["nickname"].clone();
    let status = |node: &str| lab.json(1, &["status", "--json", "--node", node]);
    assert_eq!(name(&status("h2").expect("an answer")), "h2");
    assert_eq!(name(&status("h1").expect("an answer")), "h1");
    let unknown = status("h9").expect_err("there is no such node");
    assert!(unknown.contains("unknown node \"h9\""), "{unknown}");
    let socket = lab.dir().join("h1/weft.sock");
    let curl = |path: &str| {
        let url = format!("http://weft/v1/at/h2/{path}");
        let socket = socket.to_str().expect("UTF-8");
        lab.exec(1, &["curl", "-sS", "--unix-socket", socket, "--json", "{}", &url]).stdout
    };
    for change in ["expose", "connect", "attachments", "reset", "at/h3/status"] {
        let refused = curl(change);
        Promise::Isolation.check(|| {
            assert!(refused.contains("only answer requests that change nothing"), "{refused}");
        });
    }
    // The relay carries the questions, too.
    lab.ok(["cut", "1", "3"]);
    await_path(&lab, [1, 3], "relay");
    eventually("an answer through a relay", PATIENCE, || status("h3").map(drop));
}

/// A terminal in which a command runs.
struct Terminal {
    socket: String,
    _server: Background,
}

impl Terminal {
    fn new(lab: &Lab, host: usize, arguments: &[&str]) -> Self {
        let socket = lab.dir().join("tmux").to_str().expect("UTF-8").to_owned();
        let command = lab.weft_command(host, arguments).expect("the host exists");
        let mut server = Command::new("tmux");
        // With -D, the server stays in the foreground, so that it ends with the test.
        server.args(["-S", &socket, "-D"]).envs([("LANG", "C.UTF-8"), ("TERM", "screen")]);
        server.envs(command.get_envs().filter_map(|(name, value)| Some((name, value?))));
        let terminal = Self { socket, _server: Background::start(&mut server) };
        let words = std::iter::once(command.get_program()).chain(command.get_args());
        let words: Vec<&str> = words.map(|word| word.to_str().expect("UTF-8")).collect();
        // What the command leaves on the screen stays visible.
        let line = format!("{}; echo ended; sleep 1000", words.join(" "));
        eventually("a terminal", PATIENCE, || {
            let new = terminal.tmux(&["new-session", "-d", "-x", "100", "-y", "20", &line]);
            if new.code == 0 { Ok(()) } else { Err(new.stderr) }
        });
        terminal
    }

    fn tmux(&self, arguments: &[&str]) -> Outcome {
        let mut command = Command::new("tmux");
        // With -N, it does not start a server of its own.
        weft_lab::namespace::feed(command.args(["-N", "-S", &self.socket]).args(arguments), b"")
            .expect("tmux starts")
            .into()
    }

    #[track_caller]
    fn await_text(&self, text: &str) {
        eventually(&format!("{text:?} on the screen"), PATIENCE, || {
            let screen = self.tmux(&["capture-pane", "-p"]).stdout;
            if screen.contains(text) { Ok(()) } else { Err(screen) }
        });
    }
}

#[test]
#[ignore = "needs tmux"]
fn top_follows_nodes_and_pods_of_the_whole_mesh() {
    let lab = Lab::pair("top", &[]);
    pod(&lab, 1, "a", &[]);
    let address = pod(&lab, 2, "b", &[]);
    // On a busy machine, a few of these pings per second still make a megabit.
    let _pings = lab.podspawn(1, "a", &["ping", "-q", "-i", "0.01", "-s", "10000", &address]);
    let terminal = Terminal::new(&lab, 1, &["top"]);
    terminal.await_text("Mbit/s");
    terminal.tmux(&["send-keys", "Tab"]);
    terminal.await_text("x/b  h2");
    terminal.tmux(&["send-keys", "/", "d", "e", "f", "Enter"]);
    terminal.await_text("/def   Esc shows all rows");
    lab.ok(["kill", "1", "-9"]);
    terminal.await_text("the weft daemon is not reachable");
    terminal.tmux(&["send-keys", "q"]);
    terminal.await_text("ended");
    let piped = lab.weft(1, &["top"]);
    assert!(piped.code == 1 && piped.stderr.contains("needs a terminal"), "{piped:?}");
}

#[test]
#[ignore = "needs chromium-headless-shell"]
fn page_shows_the_mesh_in_a_browser() {
    let lab = Lab::pair("page", &[]);
    let [a, b] =
        [(1, "x/a"), (2, "x/b")].map(|(host, name)| crate::flows::Pod::new(&lab, host, name));
    let _connections = (a.connect(&b, 5432), b.dial(&a, 22));
    let out = lab.dir().join("ui");
    let _ui = Background::logged(&mut lab.weft_command(1, &["ui"]).expect("the host exists"), &out);
    let address = eventually("the address of the page", PATIENCE, || {
        let text = std::fs::read_to_string(&out).map_err(|error| error.to_string())?;
        let line = text.lines().next().and_then(|line| line.strip_prefix("Open "));
        line.map(str::to_owned).ok_or(text.clone())
    });
    assert!(address.starts_with("http://127.0.0.1:6784/#"), "{address}");
    let profile = format!("--user-data-dir={}", lab.dir().join("browser").display());
    let browser =
        ["timeout", "60", "chromium-headless-shell", "--no-sandbox", "--disable-gpu", &profile];
    let await_page = |query: &str, expected: &[&str]| {
        let address = address.replace('#', &format!("{query}#"));
        eventually("the nodes and Pods on the page", 3 * PATIENCE, || {
            let dump = ["--virtual-time-budget=5000", "--dump-dom", &address];
            let page = lab.exec(1, &[&browser[..], &dump].concat()).stdout;
            match expected.iter().find(|text| !page.contains(**text)) {
                None => Ok(()),
                Some(missing) => Err(format!("{missing} is not in {page}")),
            }
        })
    };
    await_page(
        "",
        &["Namespace x", "b, 1 Pod", "arrow answered", "arrow unanswered", "x/a → x/b 5432/tcp"],
    );
    await_page("?namespace=<b>x", &["<h2>&lt;b&gt;x</h2>"]);
    await_page("?view=hosts", &["No problems", "h1, own", "h2, reachable, ok", "x/a", "x/b"]);
    crate::health::drop_forwarded(&lab, 2, "");
    crate::waits::await_text("NOT READY", || lab.weft(1, &["status"]).stdout);
    await_page("?view=hosts", &["h2 is NOT READY", "h2, reachable, NOT READY"]);

    let (url, token) = address.split_once("/#").expect("the address has a token");
    let curl = |token: &str, path: &str| {
        let (bearer, url) = (format!("authorization: Bearer {token}"), format!("{url}/v1/{path}"));
        lab.exec(1, &["curl", "-sS", "-H", &bearer, "--json", "{}", &url]).stdout
    };
    Promise::Isolation.check(|| {
        assert!(curl("guess", "status").contains("open the address that `weft ui` prints"));
    });
    for change in ["expose", "attachments", "at/h1/attachments"] {
        let refused = curl(token, change);
        Promise::Isolation.check(|| {
            assert!(refused.contains("change nothing"), "{change}: {refused}");
        });
    }
}
