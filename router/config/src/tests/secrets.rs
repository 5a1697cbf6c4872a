//! Tests of the secret and the join token.

use std::os::unix::fs::PermissionsExt;

use weft_crypto::{MeshSecret, OneTimeKey};

use super::*;

#[test]
fn missing_or_ambiguous_secrets_are_reported() {
    let mut launch = Launch::new();
    launch.env.clear();
    assert_eq!(
        launch.problems(),
        ["no secret: set --secret-file FILE or WEFT_SECRET; create a secret with \
          `weft secret new`, or join a mesh with --join TOKEN"]
    );
    let short = Launch::new().env("WEFT_SECRET", "password").problems();
    assert_eq!(short.len(), 1);
    assert!(short[0].starts_with("WEFT_SECRET: not a mesh secret"), "{short:?}");
    assert!(!short[0].contains("password"));
    assert_eq!(
        Launch::new().env("WEFT_SECRET_FILE", "/x").problems(),
        ["WEFT_SECRET and WEFT_SECRET_FILE are both set: unset one of them"]
    );
    assert_eq!(
        Launch::new().flag("secret_file", "/nowhere/secret").problems(),
        ["/nowhere/secret: the secret cannot be read: No such file or directory (os error 2)"]
    );
}

#[test]
fn join_token_replaces_the_secret_and_is_never_shown() {
    let token = JoinToken {
        key: OneTimeKey::from_seed([7; 32]),
        authority: MeshSecret::from_entropy([1; 32]).authority().key(),
        peers: vec!["h1:6783".to_owned()],
    };
    let token = token.to_text();
    assert_eq!(
        Launch::new().env("WEFT_JOIN", &token).problems(),
        ["a join token and a secret are both set: remove one of them, because either is enough"]
    );
    let mut launch = Launch::new();
    launch.env.clear();
    let mut cut = Launch::new().flag("join", &token[..80]);
    cut.env.clear();
    let problems = cut.problems();
    assert!(problems[0].contains("invalid --join: the join token is incomplete"), "{problems:?}");
    assert!(!problems[0].contains("0707"), "{problems:?}");
    let launch = launch.file("secret-file = \"/nowhere\"").flag("join", &token);
    let (config, secrets) = launch.resolve().unwrap();
    assert_eq!(config.join.unwrap().peers, ["h1:6783"]);
    assert!(secrets.is_none());
}

/// Returns the only secret of a configuration.
fn only(launch: &Launch) -> String {
    let secrets = launch.resolve().unwrap().1.unwrap();
    assert_eq!(secrets.iter().count(), 1);
    (*secrets.iter().next().unwrap().to_text()).clone()
}

#[test]
fn secret_file_may_contain_two_secrets() {
    let launch = Launch::new();
    let path = launch.dir.path().join("secret");
    let [old, new] = [7, 8].map(|byte| MeshSecret::from_entropy([byte; 32]).to_text());
    std::fs::write(&path, format!("{}\n{}\n", *old, *new)).unwrap();
    std::fs::set_permissions(&path, PermissionsExt::from_mode(0o600)).unwrap();
    let name = path.display().to_string();
    let launch = launch.flag("secret_file", &name);
    let (config, secrets) = launch.resolve().unwrap();
    assert_eq!(secrets.unwrap().iter().count(), 2);
    assert_eq!(config.secret_file, Some(path.clone()));

    std::fs::write(&path, format!("{}\npassword\n", *old)).unwrap();
    let problems = launch.problems();
    assert!(problems[0].starts_with(&format!("{name}: line 2: not a mesh secret")));
    assert_eq!(problems.len(), 1);
}

#[test]
fn secret_file_overrides_the_variable_only_as_a_flag() {
    let launch = Launch::new();
    let path = launch.dir.path().join("secret");
    let name = path.display().to_string();
    let other = MeshSecret::from_entropy([7; 32]);
    std::fs::write(&path, format!("{}\n", *other.to_text())).unwrap();
    std::fs::set_permissions(&path, PermissionsExt::from_mode(0o600)).unwrap();
    let in_file = launch.file(&format!("secret-file = \"{name}\""));
    assert_eq!(only(&in_file), SECRET.1);
    assert_eq!(in_file.config().secret_file, None, "the secret is not from the file");
    let by_flag = in_file.flag("secret_file", &name);
    assert_eq!(only(&by_flag), *other.to_text());
    assert!(by_flag.config().warnings.is_empty());

    std::fs::set_permissions(&path, PermissionsExt::from_mode(0o644)).unwrap();
    assert_eq!(
        by_flag.config().warnings,
        [format!(
            "other users can read the secret file {name} (mode 0644): run `chmod 600 {name}`, and restart weft"
        )]
    );

    std::fs::write(&path, vec![b'x'; 5000]).unwrap();
    assert_eq!(
        by_flag.problems(),
        [format!(
            "{name}: the secret cannot be read: it is longer than 4096 bytes: check that it is the right file"
        )]
    );
}

#[test]
fn debug_output_does_not_contain_the_secret() {
    assert!(!format!("{:?}", Launch::new().resolve()).contains(SECRET.1));
}
