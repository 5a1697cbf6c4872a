//! Secrets and join tokens that an operator has typed in the wrong place are never printed.

use weft_lab::namespace::feed;

use crate::harness::{Lab, Outcome, Promise, binaries};
use crate::rotate::new_secret;
use crate::waits::await_text;

#[test]
fn misplaced_secrets_and_tokens_are_never_printed() {
    let lab = Lab::single("misplaced", &["--log-level", "debug"]);
    let line = lab.ok(["weft", "1", "token", "new", "--address", "203.0.113.1"]);
    let token = line.split_whitespace().last().expect("there is a token").to_owned();
    let file = lab.dir().join("wrong.toml").display().to_string();
    let mut leaks = Vec::new();
    for text in [new_secret(&lab).trim(), &token] {
        let digits = &text[20..50];
        let mut check = |place: &str, outcome: Outcome| {
            let said = outcome.stdout + &outcome.stderr;
            if said.to_lowercase().contains(digits) || !said.contains("not shown>") {
                leaks.push(format!("{place}: {said:.300}"));
            }
        };
        for command in [
            "@",
            "--@",
            "status @",
            "status --node @",
            "status --socket @",
            "connect @",
            "rmpeer @",
            "ping @",
            "launch @",
            "launch --config @",
            "launch --secret-file @",
            "launch --nickname @",
            "launch --log-level @",
            "token new --name @",
            "token new --secret-file @",
            "join --token-file @",
            "secret lock @",
            "policy apply -f @",
            "attach --netns @",
        ] {
            let typed = command.replace('@', text);
            check(command, lab.weft(1, &typed.split(' ').collect::<Vec<_>>()));
        }
        for variable in ["WEFT_SECRET_FILE", "WEFT_PEERS", "WEFT_CONFIG"] {
            let mut launch = lab.weft_command(1, &["launch"]).expect("it is built");
            check(variable, feed(launch.env(variable, text), b"").expect("it runs").into());
        }
        for content in ["secret-file = '@'", "'@' = 1", "port = ['@']"] {
            std::fs::write(&file, content.replace('@', text)).expect("the lab's files are ours");
            check(content, lab.weft(1, &["launch", "--config", &file]));
        }
        check("check", lab.weft(1, &["check", "--json", "--config", &file]));
        let mut plugin = std::process::Command::new(binaries().join("weft-net"));
        let config = format!(r#"{{"cniVersion": "{text}", "name": "weft", "type": "weft-net"}}"#);
        let outcome = feed(plugin.env("CNI_COMMAND", "STATUS"), config.as_bytes());
        check("CNI", outcome.expect("it runs").into());
    }

    // The daemon accepts these, and then logs and reports them.
    let secret = new_secret(&lab);
    let secret = secret.trim();
    lab.ok(["kill", "1"]);
    let dir = lab.host_dir(1).join(secret).display().to_string();
    lab.launch(1, &["--data-dir", &dir]);
    lab.attach(1, "a", &["--pod", secret]);
    await_text("weft is up", || lab.log(1));
    let log = lab.log(1);
    let log = log.lines().filter(|line| !line.starts_with("-- weft launch")).collect();
    for (place, said) in [("log", log), ("bugreport", lab.ok(["weft", "1", "bugreport"]))] {
        if said.contains(&secret[20..50]) || !said.contains("<a secret, not shown>") {
            leaks.push(place.to_owned());
        }
    }
    Promise::Encryption.check(|| assert!(leaks.is_empty(), "{}", leaks.join("\n")));
}
