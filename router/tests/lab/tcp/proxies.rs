//! Streams through Debian's tinyproxy, and behind its nginx.

use weft_lab::namespace::{inside, run};

use super::{LISTENING, ONLY_HTTPS, sites};
use crate::harness::{Background, Lab, PATIENCE, Promise, eventually};
use crate::waits::await_text;

const PASSWORD: &str = "hunter2";

/// Starts a server in a namespace with a configuration file, and waits until it listens.
fn server(
    lab: &Lab,
    namespace: &str,
    command: &[&str],
    port: u16,
    configuration: &str,
) -> Background {
    let file = lab.dir().join(format!("{namespace}.conf"));
    std::fs::write(&file, configuration).expect("the lab's directory can be written");
    let mut program = inside(namespace, command[0]);
    let server =
        Background::logged(program.args(&command[1..]).arg(&file), &file.with_extension("log"));
    eventually("a listener", PATIENCE, || {
        let sockets = run(inside(namespace, "ss").arg("-Hltn").arg(format!("sport = :{port}")), "");
        let log = || std::fs::read_to_string(file.with_extension("log")).unwrap_or_default();
        sockets.ok().filter(|it| !it.is_empty()).map(drop).ok_or_else(log)
    });
    server
}

/// Starts a proxy on the router of a host. It closes connections that are idle for 30 s.
fn proxy(lab: &Lab, host: usize) -> Background {
    let configuration = format!(
        "Port 3128\nListen 192.168.{host}.1\nTimeout 30\nConnectPort 443\nBasicAuth edge {PASSWORD}\n"
    );
    server(lab, &lab.router(host), &["tinyproxy", "-d", "-c"], 3128, &configuration)
}

#[test]
#[ignore = "needs tinyproxy"]
fn nodes_join_through_a_proxy_whose_password_stays_secret() {
    let lab = sites("tcpproxy", 4, &[3, 4], "drop");
    let _proxies = [3, 4].map(|host| proxy(&lab, host));
    lab.found(&LISTENING);
    lab.launch(2, &["h1"]);
    let url = |host: usize, password: &str| format!("http://edge:{password}@192.168.{host}.1:3128");
    let mut launch = lab.launch_command(3, &["--join", &lab.new_token()]).expect("a command");
    let log = lab.host_dir(3).join("log");
    let _by_variable = Background::logged(launch.env("HTTPS_PROXY", url(3, PASSWORD)), &log);

    let file = lab.host_dir(4).join("weft.toml");
    for (setting, cause) in [
        (url(4, "hunter2x"), "refuses the user name or the password"),
        ("192.168.4.1:3128".to_owned(), "wants a password"),
        (url(4, PASSWORD), "direct, tcp"),
    ] {
        std::fs::write(&file, format!("proxy = \"{setting}\"\n")).expect("it is writable");
        lab.launch(4, &["https://203.0.113.1"]);
        await_text(cause, || lab.weft(4, &["status"]).stdout);
        Promise::Encryption.check(|| {
            assert!(!lab.weft(4, &["bugreport"]).stdout.contains(PASSWORD));
        });
        if !cause.ends_with("tcp") {
            lab.ok(["kill", "4"]);
        }
    }
    lab.await_mesh(2 * PATIENCE);
    (1..=4).for_each(|host| drop(lab.pod(host, "a")));
    lab.await_pings(12);
    lab.await_way([3, 4], "tcp", "relay");

    let (checked, _) =
        lab.check_peer(3, "https://203.0.113.1", &[&format!("HTTPS_PROXY={}", url(3, PASSWORD))]);
    for part in
        ["allow UDP to port 6783", "does not answer on TCP", "answers at https://203.0.113.1:443"]
    {
        assert!(checked.contains(part), "{checked}");
    }
    let (refused, _) = lab.check_peer(
        3,
        "https://203.0.113.1:8443",
        &[&format!("HTTPS_PROXY={}", url(3, PASSWORD))],
    );
    assert!(refused.contains("refuses connections to 203.0.113.1:8443"), "{refused}");
    let invalid = lab.run(2, &["--proxy", &url(2, PASSWORD).replace("http", "socks5")]);
    assert!(invalid.stderr.contains("HTTP proxy"), "{}", invalid.stderr);
    for text in [checked, refused, invalid.stderr, lab.log(3), lab.log(4)] {
        Promise::Encryption.check(|| assert!(!text.contains(PASSWORD), "{text}"));
    }
    assert!(!lab.log(3).contains("the stream has ended"), "{}", lab.log(3));
}

#[test]
#[ignore = "needs nginx"]
fn listener_shares_its_port_with_a_web_site_behind_nginx() {
    let lab = sites("tcpnginx", 4, &[3, 4], ONLY_HTTPS);
    let dir = lab.dir().display().to_string();
    lab.shell(1, &format!(
        "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=site -keyout {dir}/key -out {dir}/certificate 2>&1"
    ));
    let page = weft_lab::project::read("docs/howto/join-without-udp.md");
    let location = page
        .split("```nginx\n")
        .nth(1)
        .and_then(|rest| rest.split("```").next())
        .expect("an example");
    let configuration = format!(
        "daemon off; master_process off; pid {dir}/nginx.pid; events {{}}
        http {{ access_log off; server {{
            listen 443 ssl; ssl_certificate {dir}/certificate; ssl_certificate_key {dir}/key;
            location / {{ return 200 site; }}
            {location}
        }} }}"
    );
    let _nginx =
        server(&lab, &lab.namespace(1), &["nginx", "-e", "stderr", "-c"], 443, &configuration);
    lab.launch(4, &["https://203.0.113.1"]);
    await_text("is no listener of this mesh (it answers 200 OK)", || {
        lab.weft(4, &["status"]).stdout
    });
    lab.ok(["weft", "4", "connect", "--replace", "https://203.0.113.1/weft"]);
    await_text("does not reach the listener (502", || lab.weft(4, &["status"]).stdout);

    lab.found(&["--tcp-listen", "127.0.0.1:8443", "--tcp-announce", "https://203.0.113.1/weft"]);
    lab.launch(2, &["h1"]);
    lab.launch(3, &["--join", &lab.new_token()]);
    lab.await_mesh(2 * PATIENCE);
    (1..=4).for_each(|host| drop(lab.pod(host, "a")));
    lab.await_pings(12);
    lab.await_way([3, 4], "tcp", "relay");
    assert_eq!(lab.shell(3, "curl -ks https://203.0.113.1/"), "site");
}
