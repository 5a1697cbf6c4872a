//! The cipher of data packets. Nodes negotiate it, the status shows it, and `--cipher` forces one.

use crate::harness::Lab;
use crate::waits::CONNECTIONS;

#[test]
fn forced_cipher_is_used_or_the_error_names_both_ciphers() {
    let lab = Lab::up("cipher", 3);
    lab.launch(1, &["--ipalloc-init", "founder", "--cipher", "aes-256-gcm"]);
    lab.launch(2, &["h1", "--cipher", "chacha20-poly1305"]);
    lab.launch(3, &["h1", "h2"]);
    let table = lab.await_json(3, &CONNECTIONS, "connections from h3 to both others", |table| {
        // The nickname arrives by gossip, which may take longer than the first probe.
        let established =
            |row: &&serde_json::Value| row["state"] == "established" && row["nickname"].is_string();
        table.as_array().into_iter().flatten().filter(established).count() == 2
    });
    for (nickname, cipher) in [("h1", "aes-256-gcm"), ("h2", "chacha20-poly1305")] {
        let rows = table.as_array().expect("it is a list");
        let row = rows.iter().find(|row| row["nickname"] == nickname);
        assert_eq!(row.map(|row| &row["cipher"]), Some(&cipher.into()), "{table}");
    }
    let why = "no common cipher: this node allows chacha20-poly1305, the peer aes-256-gcm";
    lab.await_json(2, &CONNECTIONS, why, |table| table.to_string().contains(why));
    // The node that accepted the connection reports the reason, too.
    let why = "no common cipher: this node allows aes-256-gcm, the peer chacha20-poly1305";
    lab.await_warning(1, &format!("cannot connect: {why}"));
    let log = lab.log(1);
    let lines: Vec<_> = log.lines().filter(|line| line.contains("no common cipher")).collect();
    assert!(lines.len() == 1 && lines[0].contains("WARN"), "{lines:#?}");
}
