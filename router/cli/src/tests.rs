//! Tests of the command line: parsing, exit codes, one-line errors.

use clap::{Arg, ArgAction, Args, Parser};
use weft_config::Config;

use super::*;

/// Returns the error for invalid arguments.
fn error_line(arguments: &[&str]) -> String {
    let arguments = std::iter::once(&"weft").chain(arguments).map(OsString::from);
    let arguments: Vec<_> = arguments.collect();
    let error = parse_arguments(&arguments).unwrap_err();
    let failure = usage_error(&error, &command_named(&arguments)).unwrap_err();
    assert_eq!(failure.exit(), Exit::Usage);
    failure.to_string()
}

#[test]
fn command_definition_is_valid() {
    help::command().debug_assert();
}

#[test]
fn invalid_arguments_give_a_one_line_error_with_a_hint() {
    let cases: [(&[&str], &str); 19] = [
        (&[], "no command given: see `weft --help`"),
        (&["stat"], "unrecognized subcommand 'stat', did you mean 'status'?: see `weft --help`"),
        (
            &["status", "node"],
            "invalid value 'node' for '[TABLE]' [possible values: nodes, connections, topology, targets, \
             ipam, policy, all], did you mean 'nodes'?: see `weft status --help`",
        ),
        (
            &["launch", "--prot", "1"],
            "unexpected argument '--prot' found, did you mean '--port'?: see `weft launch --help`",
        ),
        (
            &["launch", "--secret", "x"],
            "unexpected argument '--secret' found, did you mean '--secret-file'?: see \
             `weft launch --help`",
        ),
        (
            &["launch", "--port"],
            "a value is required for '--port <PORT>' but none was supplied: see \
             `weft launch --help`",
        ),
        (
            &["launch", ""],
            "a value is required for '[PEER]...' but none was supplied: see `weft launch --help`",
        ),
        (
            &["launch", "--port", "1", "--port", "2"],
            "the argument '--port <PORT>' cannot be used multiple times: see \
             `weft launch --help`",
        ),
        (
            &["connect"],
            "the following required arguments were not provided: <PEER>...: see \
             `weft connect --help`",
        ),
        (
            &["connect", "h1:x"],
            "invalid peer \"h1:x\": the port must be a number from 1 to 65535: see \
             `weft connect --help`",
        ),
        (
            &["attach"],
            "the following required arguments were not provided: --netns <PATH>: see \
             `weft attach --help`",
        ),
        (
            &["attach", "--netns", "/x", "--label", "app"],
            "invalid value 'app' for '--label <K=V>': write key=value: see `weft attach --help`",
        ),
        (
            &["attach", "--netns", "/x", "--ip", "10.32.0.5"],
            "invalid value '10.32.0.5' for '--ip <CIDR>': write an address with the range's \
             prefix length, such as 10.32.0.5/12: see `weft attach --help`",
        ),
        (&["policy"], "no command given: see `weft policy --help`"),
        (
            &["policy", "matrix", "--port", "80/tcp"],
            "the following required arguments were not provided: --file <FILE>...: see \
             `weft policy matrix --help`",
        ),
        (
            &["policy", "matrix", "-f", "a", "--port", "80/icmp"],
            "invalid value '80/icmp' for '--port <80/tcp>': write 80/tcp, or the name of a port as \
             http/tcp, with tcp, udp or sctp: see `weft policy matrix --help`",
        ),
        (&["secret"], "no command given: see `weft secret --help`"),
        (&["secret", "new", "x"], "unexpected argument 'x' found: see `weft secret new --help`"),
        (
            &["member", "remove"],
            "the following required arguments were not provided: <NODE>...: see \
             `weft member remove --help`",
        ),
    ];
    for (arguments, expected) in cases {
        assert_eq!(error_line(arguments), expected, "weft {arguments:?}");
    }
}

/// Returns the parsed arguments of `weft launch`.
fn launch(arguments: Vec<String>) -> args::LaunchArgs {
    let arguments = ["weft".to_owned(), "launch".into()].into_iter().chain(arguments);
    match Cli::try_parse_from(arguments).unwrap().command {
        Command::Launch(launch) => *launch,
        _ => panic!("not launch"),
    }
}

#[test]
fn every_setting_is_a_flag_of_launch() {
    let settings = Config::augment_args(clap::Command::new("weft"));
    let settings: Vec<_> = settings.get_arguments().collect();
    let is_switch = |setting: &Arg| matches!(setting.get_action(), ArgAction::SetTrue);
    let mut arguments = vec!["h1".to_owned(), "h2:1".into()];
    for setting in settings.iter().filter(|setting| *setting.get_id() != "peers") {
        let flag = setting.get_long().unwrap();
        assert_ne!(flag, "secret", "the secret is never an argument");
        arguments.push(format!("--{flag}"));
        if !is_switch(setting) {
            arguments.push(format!("value of {flag}"));
        }
    }
    let (all, none) = (launch(arguments), launch(Vec::new()));
    for setting in settings {
        let id = setting.get_id().as_str();
        let expected = match id {
            "peers" => "h1,h2:1".to_owned(),
            _ if is_switch(setting) => "true".to_owned(),
            _ => format!("value of {}", setting.get_long().unwrap()),
        };
        assert_eq!((all.flag(id), none.flag(id)), (Some(expected), None), "{id}");
    }
}

#[test]
fn word_after_a_switch_is_its_value_and_no_peer() {
    for (line, switch, peers) in [
        ("--no-discovery false", "false", None),
        ("h1 --port 1 --no-discovery Off h2 --stand-by yes", "Off", Some("h1,h2")),
        ("--no-discovery h1 no", "true", Some("h1,no")),
        ("--no-discovery --port 1 no", "true", Some("no")),
    ] {
        let launch = launch(line.split(' ').map(str::to_owned).collect());
        assert_eq!(launch.flag("no_discovery").as_deref(), Some(switch), "{line}");
        assert_eq!(launch.flag("peers").as_deref(), peers, "{line}");
    }
}

#[test]
fn socket_flag_is_accepted_before_and_after_the_command() {
    for arguments in [["weft", "--socket", "/s", "ps"], ["weft", "ps", "--socket", "/s"]] {
        let cli = Cli::try_parse_from(arguments).unwrap();
        assert_eq!(client(cli.socket.as_ref()).socket(), std::path::Path::new("/s"));
    }
}

#[test]
fn failures_have_the_documented_exit_codes() {
    let unreachable = block_on(async {
        Client::new("/nowhere/weft.sock".into()).status().await?;
        Ok(())
    });
    let failure = unreachable.unwrap_err();
    assert_eq!(failure.exit(), Exit::Unreachable);
    assert_eq!(
        failure.to_string(),
        "the weft daemon is not reachable at /nowhere/weft.sock: start it with `systemctl start \
         weft` or `weft launch`"
    );
    assert_eq!(Failure::Failed("x".into()).exit(), Exit::Failed);
    assert_eq!(Failure::Usage("x".into()).exit(), Exit::Usage);
}

#[test]
fn every_command_and_flag_has_help() {
    fn check(command: &clap::Command, path: &str) {
        assert!(command.get_about().is_some(), "{path}");
        for argument in command.get_arguments() {
            assert!(argument.get_help().is_some(), "{path} {}", argument.get_id());
        }
        for inner in command.get_subcommands() {
            check(inner, &format!("{path} {}", inner.get_name()));
        }
    }
    check(&help::command(), "weft");
}

#[test]
fn help_shows_each_visible_command_under_one_heading() {
    let mut weft = help::command();
    let visible = weft.get_subcommands().filter(|it| !it.is_hide_set());
    let visible: Vec<_> = visible.map(|it| it.get_name().to_owned()).sorted().collect();
    let text = weft.render_help().to_string();
    let (commands, _) = text.split_once("Options:").unwrap();
    let lines: Vec<_> = commands.lines().filter_map(|line| line.strip_prefix("  ")).collect();
    let listed: Vec<_> = lines.iter().map(|line| line.split(' ').next().unwrap()).collect();
    assert_eq!(listed[..5], ["status", "ps", "check", "ping", "trace"]);
    assert_eq!(listed.into_iter().sorted().collect_vec(), visible);
    assert_eq!(lines.iter().find(|line| line.len() > 88), None, "summaries fit into one line");
    let offered = help::for_completion();
    assert_eq!(
        offered.get_subcommands().map(clap::Command::get_name).sorted().collect_vec(),
        visible
    );
}

#[test]
fn former_spellings_give_the_same_arguments_and_are_hidden() {
    let parsed = |line: &str| {
        let arguments = format!("weft {line}").split(' ').map(OsString::from).collect_vec();
        match parse_arguments(&arguments).unwrap_or_else(|error| panic!("{line}: {error}")).command
        {
            Command::Policy(PolicyCommand::Explain(args)) => {
                format!("{:?}", args.connection().unwrap())
            }
            Command::Rmpeer(args) => {
                format!("{:?}", Command::Member(args::MemberCommand::Remove(args)))
            }
            Command::Revoke(args) => {
                format!("{:?}", Command::Member(args::MemberCommand::Revoke(args)))
            }
            command => format!("{command:?}"),
        }
    };
    let routers = "--neighbor 192.0.2.1 --neighbor-as 2";
    for (former, present) in [
        (&*format!("routes bird --as 1 {routers}"), &*format!("bgp bird --local-as 1 {routers}")),
        ("rmpeer --force h2 h3", "member remove --force h2 h3"),
        ("revoke h2 --secret-file f", "member revoke h2 --secret-file f"),
        ("status peers", "status topology"),
        ("token delete 0123456789", "token cancel 0123456789"),
        ("policy explain --port 80 --to b --from a", "policy explain a b 80"),
        ("attach --netns a --name web", "attach --netns a --dns-name web"),
        (
            "token new --policies --outside-sources --name n",
            "token new --policies on --outside-sources on --nickname n",
        ),
        ("member set --policies on h2 --name n", "member set h2 --nickname n --policies on"),
    ] {
        assert_eq!(parsed(former), parsed(present));
    }
    let text = help::command().render_long_help().to_string();
    assert_eq!(["routes", "rmpeer", "heal", "ipam"].iter().find(|it| text.contains(**it)), None);
}

#[test]
fn incomplete_arguments_are_refused() {
    for line in [
        "policy explain a b",
        "policy explain --from a --to b",
        "policy explain a b --port 80",
        "member set h2",
        "member set h2 --policies",
        "member set h2 --outside-sources --secret-file f",
    ] {
        assert!(error_line(&line.split(' ').collect_vec()).ends_with(" --help`"), "{line}");
    }
}
