//! Tests of settings as people write and save them.

use super::*;

#[test]
fn all_spellings_of_a_value_mean_the_same() {
    let usual = "realtime = 'off'\ndns = 'off'\nlog-level = 'info'\nmtu = 'auto'\nrekey-interval = 90\npeers = ['h1', 'h2']\n";
    let other = "realtime = false\r\ndns = 'No'\r\nlog-level = 'INFO'\r\nmtu = 'Auto'\r\nrekey-interval = '1m30s'\r\npeers = 'h1 h2'";
    let expected = Launch::new().file(usual).config();
    assert!(!expected.realtime);
    let marked = format!("\u{feff}{other}");
    for bytes in [
        other.into(),
        marked.clone().into_bytes(),
        marked.encode_utf16().flat_map(u16::to_le_bytes).collect(),
    ] {
        let launch = Launch::new();
        std::fs::write(launch.path(), bytes).unwrap();
        assert_same(&launch.config(), &expected);
    }
}

#[test]
fn slips_are_named_with_their_cure() {
    for (setting, text, cure) in [
        ("log_level", "warning", "did you mean warn?"),
        ("bridge", "a\"b", "must be the name of an interface"),
        ("peers", "http://host1", "write host[:port], or https://"),
        ("tcp_listen", "localhost", "a port such as 443"),
        ("tcp_listen", "127.0.0.1:8443", "set tcp-announce"),
        ("data_dir", "~/weft", "write the whole path"),
        ("expose_to", "192.0.2.7", "did you mean 192.0.2.7/32?"),
        ("secret_file", SECRET.1, "this is a secret, not a path"),
    ] {
        let problems = Launch::new().flag(setting, text).problems();
        assert!(matches!(&problems[..], [only] if only.contains(cure)), "{problems:?}");
    }
    let warnings = Launch::new()
        .env("WEFT_IPALLOC_RANGES", "10.9.0.0/16")
        .env("WEFT_SERVICE_HOST", "h")
        .config()
        .warnings;
    assert_eq!(
        warnings,
        ["the variable WEFT_IPALLOC_RANGES is ignored; did you mean WEFT_IPALLOC_RANGE?"]
    );
}

#[test]
fn keywords_are_understood_or_cause_a_warning() {
    use weft_forwarding::Metered;

    for (word, meaning) in [("All", Metered::Always), ("never", Metered::Never)] {
        let config = Launch::new().flag("metered", word).config();
        assert_eq!((config.metered, config.warnings), (meaning, Vec::new()));
    }
    for word in ["auto", "true"] {
        let config = Launch::new().flag("tcp_listen", "443").flag("tcp_announce", word).config();
        assert_eq!(config.tcp_announce, None);
        let local = Launch::new().flag("tcp_listen", "127.0.0.1:8443").flag("tcp_announce", word);
        assert!(local.problems().concat().contains("other hosts cannot dial it"), "{word}");
    }
    for (setting, text, warning) in [
        (
            "metered",
            "auto",
            "--metered \"auto\" is read as the name of a network interface: write on",
        ),
        ("metered", "on,wwan0", "--metered \"on\" is read as"),
        ("peers", "h1,none", "\"none\" is read as the name of a host"),
        ("dns_domain", "off", "--dns off disables"),
    ] {
        let warnings = Launch::new().flag(setting, text).config().warnings;
        assert!(matches!(&warnings[..], [only] if only.contains(warning)), "{warnings:?}");
    }
}
