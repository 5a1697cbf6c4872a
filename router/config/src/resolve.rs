//! Combines the sources of the settings into a [`Config`], and reports all problems at once.

use std::collections::BTreeMap;
use std::error::Error;
use std::ffi::OsString;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use clap::builder::PossibleValue;
use clap::error::ContextKind;
use clap::parser::ValueSource;
use clap::{ArgAction, ArgMatches, Args, Command, FromArgMatches};
use toml::{Table, Value};
use weft_api::diagnosis::Diagnosis;
use weft_crypto::Secrets;
use weft_forwarding::Metered;
use weft_input::{Nickname, ReadError, Subdomain, for_shell, is_keyword, read_text};
use zeroize::Zeroizing;

use super::{Config, Problems, Values, value};

/// The environment variable with the secret itself. It is no flag and no key of the file, because
/// every user can read a process's arguments, and people copy configuration files.
const SECRET_VARIABLE: &str = "WEFT_SECRET";
/// The environment variable with the path of the configuration file.
const FILE_VARIABLE: &str = "WEFT_CONFIG";
/// The maximum length of the secret's file in bytes. It is longer than any secret, and prevents
/// reading a large file by mistake.
const MAX_SECRET_FILE: usize = 4096;
/// The maximum length of the configuration file in bytes.
pub const MAX_FILE: usize = 1 << 20;

/// The sources of the settings. Tests replace them.
pub struct Sources<'a> {
    /// Returns the text of a flag that was given. Flags have the names of the fields of [`Config`],
    /// and `config` is the configuration file. Several values are separated by commas.
    pub flags: &'a dyn Fn(&str) -> Option<String>,
    /// Looks up an environment variable.
    pub environment: &'a dyn Fn(&str) -> Option<OsString>,
    /// The names of all environment variables.
    pub variables: Vec<String>,
    /// The file that is read if it exists and no other is given.
    pub default_file: PathBuf,
    /// The text that stands in for the content of the configuration file.
    pub draft: Option<&'a str>,
    /// The host's name, which is the default nickname.
    pub hostname: String,
}

impl Config {
    /// Determines all settings and the secrets. Reads only the configuration file and the secret's
    /// file.
    ///
    /// # Errors
    /// All errors in the sources. A value that another source overrides is not checked.
    pub fn resolve(sources: &Sources<'_>) -> Result<(Self, Option<Secrets>), Problems> {
        let mut resolver = Resolver::new(sources);
        resolver.use_hostname();
        let secrets = resolver.secrets();
        let config = resolver.config();
        if let Some(config) = &config {
            resolver.check_membership(config, secrets.is_some());
        }
        resolver.finish(config).map(|config| (config, secrets))
    }

    /// Determines all settings like [`Config::resolve`], but neither needs nor reads a secret.
    ///
    /// # Errors
    /// All errors in the sources.
    pub fn settings(sources: &Sources<'_>) -> Result<Self, Problems> {
        let mut resolver = Resolver::new(sources);
        resolver.use_hostname();
        let config = resolver.config();
        resolver.finish(config)
    }

    /// Returns the path of the control socket, even if other settings are invalid.
    pub fn socket(sources: &Sources<'_>) -> Option<PathBuf> {
        let mut resolver = Resolver::new(sources);
        resolver.given.retain(|id, _| id == "socket");
        resolver.problems.clear();
        resolver.parse()?.remove_one("socket")
    }

    /// Returns the data directory, and whether one of the sources contains it.
    ///
    /// # Errors
    /// The data directory or the configuration file is invalid.
    pub fn data_dir(sources: &Sources<'_>) -> Result<(PathBuf, bool), Problems> {
        const ID: &str = "data_dir";
        let mut resolver = Resolver::new(sources);
        resolver.given.retain(|id, _| id == ID);
        let matches = resolver.parse().ok_or(Problems(resolver.problems))?;
        let dir: &PathBuf = matches.get_one(ID).expect("invariant: the setting has a default");
        Ok((dir.clone(), matches.value_source(ID) == Some(ValueSource::CommandLine)))
    }
}

/// The text of a setting, and its source as the operator knows it.
struct Given {
    /// `--port`, `WEFT_PORT`, `port` or `peer`.
    name: String,
    text: String,
    /// The configuration file, if it contains the text.
    file: Option<PathBuf>,
}

impl Given {
    /// Returns the problem with `value`, which is the text or an element of it.
    fn invalid(&self, value: &str, why: &str) -> Diagnosis {
        if ["join", "proxy"].iter().any(|it| self.name.to_lowercase().ends_with(it)) {
            // A join token is as good as a secret, and the URL of a proxy may have a password.
            return format!("invalid {}: {why}", self.name).into();
        }
        let place: String =
            self.file.iter().map(|file| format!(" in {}", file.display())).collect();
        format!("invalid {} \"{}\"{place}: {why}", self.name, value.escape_debug()).into()
    }
}

struct Resolver<'a> {
    sources: &'a Sources<'a>,
    /// The declarations of the settings. Each value is checked as if it were a flag.
    command: Command,
    /// The settings that a source contains, by their fields.
    given: BTreeMap<String, Given>,
    values: Values,
    problems: Vec<Diagnosis>,
    warnings: Vec<String>,
}

impl<'a> Resolver<'a> {
    fn new(sources: &'a Sources<'a>) -> Self {
        let command = Command::new("weft").no_binary_name(true).disable_help_flag(true);
        // Outside the command line, switches have a value.
        let command = Config::augment_args_for_update(command).mut_args(|setting| {
            match setting.get_action() {
                ArgAction::SetTrue => setting
                    .action(ArgAction::Set)
                    .default_value("off")
                    .value_parser(value::switch()),
                _ => setting,
            }
        });
        let (given, problems, warnings) = (BTreeMap::new(), Vec::new(), Vec::new());
        let mut resolver =
            Self { sources, command, given, values: Values::default(), problems, warnings };
        resolver.collect();
        for setting in resolver.command.get_arguments() {
            let given = resolver.given.get(setting.get_id().as_str());
            resolver.values.insert(setting, given.map(|given| given.text.as_str()));
        }
        resolver
    }

    /// Collects the text of each setting from the source with the highest precedence.
    fn collect(&mut self) {
        let (path, mut file) = self.read_file();
        let ids: Vec<_> =
            self.command.get_arguments().map(|setting| setting.get_id().to_string()).collect();
        self.note_slips(&ids);
        for id in ids {
            let (key, variable) = (id.replace('_', "-"), format!("WEFT_{}", id.to_uppercase()));
            let in_file = file.remove(&key);
            let given = if let Some(text) = (self.sources.flags)(&id) {
                let name = if id == "peers" { "peer".to_owned() } else { format!("--{key}") };
                Given { name, text, file: None }
            } else if let Some(text) = self.variable(&variable) {
                Given { name: variable, text, file: None }
            } else if let Some(value) = in_file {
                if value.is_table() {
                    let file = path.display();
                    self.report(format!("invalid {key} in {file}: must not be a table"));
                    continue;
                }
                Given { name: key, text: text_of(&value), file: Some(path.clone()) }
            } else {
                continue;
            };
            self.given.insert(id, given);
        }
        // Other nodes would dial a keyword as a host. Without the setting, they get this host's addresses.
        self.given.retain(|id, given| id != "tcp_announce" || !is_keyword(given.text.trim()));
        for key in file.keys() {
            let hint = self.hint(key);
            self.report(format!("unknown key \"{key}\" in {}: {hint}", path.display()));
        }
        self.values.file = path;
    }

    /// Warns about variables that resemble a setting. They are no error, because other software sets some that begin with `WEFT_`.
    fn note_slips(&mut self, ids: &[String]) {
        let known: Vec<_> = ids
            .iter()
            .map(|id| id.to_uppercase())
            .chain(["SECRET".into(), "CONFIG".into()])
            .collect();
        for name in self.sources.variables.iter().filter_map(|name| name.strip_prefix("WEFT_")) {
            if let Some(near) = weft_input::nearest(name, known.iter().map(String::as_str))
                .filter(|near| *near != name)
            {
                self.warnings.push(format!(
                    "the variable WEFT_{name} is ignored; did you mean WEFT_{near}?"
                ));
            }
        }
    }

    /// Returns the configuration file's path and content.
    fn read_file(&mut self) -> (PathBuf, Table) {
        let named = (self.sources.flags)("config").map(OsString::from);
        let named = named.or_else(|| (self.sources.environment)(FILE_VARIABLE));
        let named = named.filter(|path| !path.is_empty()).map(PathBuf::from);
        let path = named.clone().unwrap_or_else(|| self.sources.default_file.clone());
        let text = match self.sources.draft {
            Some(draft) => read_text(Ok(draft.as_bytes()), MAX_FILE),
            None => read_text(std::fs::File::open(&path), MAX_FILE),
        };
        let table = match text {
            Ok(text) => toml::from_str(&text).map_err(|error| syntax_error(&text, &error)),
            Err(ReadError::Io(error))
                if named.is_none() && error.kind() == std::io::ErrorKind::NotFound =>
            {
                Ok(Table::new())
            }
            Err(error) => Err(format!("cannot be read: {error}")),
        };
        let table = table.unwrap_or_else(|why| {
            self.report(format!("configuration file {}: {why}", path.display()));
            Table::new()
        });
        (path, table)
    }

    /// Returns the text of an environment variable. An empty variable counts as unset, because
    /// scripts often pass variables on.
    fn variable(&mut self, name: &str) -> Option<String> {
        let text = (self.sources.environment)(name).filter(|text| !text.is_empty())?;
        let text = text.into_string();
        if text.is_err() {
            self.report(format!("{name} is not UTF-8 text"));
        }
        text.ok()
    }

    /// Returns the hint in the error about an unknown key of the file.
    fn hint(&self, key: &str) -> String {
        if key == "secret" {
            return "the secret must not be in this file, set \"secret-file\" to the path of the \
                    secret's file"
                .to_owned();
        }
        let error = self.command.clone().try_get_matches_from([format!("--{key}=")]).err();
        match error.as_ref().and_then(|error| error.get(ContextKind::SuggestedArg)) {
            Some(flag) => format!("did you mean \"{}\"?", flag.to_string().trim_matches('-')),
            None => "the valid keys are the flags in `weft launch --help`".to_owned(),
        }
    }

    /// Uses the host's name as the nickname if there is no other.
    fn use_hostname(&mut self) {
        if self.given.contains_key("nickname") {
            return;
        }
        let (name, text) = ("nickname".to_owned(), self.sources.hostname.clone());
        match Nickname::check(&text) {
            Ok(_) => drop(self.given.insert(name.clone(), Given { name, text, file: None })),
            Err(why) => {
                let text = text.escape_debug();
                let cause =
                    format!("the host's name \"{text}\" is not valid as a nickname ({why})");
                self.report(Diagnosis::new(cause).advise("set --nickname NAME"));
            }
        }
    }

    /// Parses the collected texts. Returns `None` if there are problems.
    fn parse(&mut self) -> Option<ArgMatches> {
        let mut arguments = Vec::new();
        for setting in self.command.get_arguments() {
            let Some(given) = self.given.get(setting.get_id().as_str()) else { continue };
            let key = setting.get_long().unwrap_or_default();
            let items: Vec<_> = match setting.get_action() {
                ArgAction::Append => value::items(&given.text).collect(),
                _ => vec![given.text.trim()],
            };
            let words = setting.get_possible_values();
            let words: Vec<_> = words.iter().map(PossibleValue::get_name).collect();
            for item in items {
                let word =
                    if words.is_empty() { Ok(item) } else { weft_input::choice(item, &words) };
                let argument = word.map(|word| format!("--{key}={word}")).and_then(|argument| {
                    let parsed = self.command.clone().try_get_matches_from([&argument]);
                    parsed.map(|_| argument).map_err(|error| {
                        error.source().map_or_else(|| error.to_string(), ToString::to_string)
                    })
                });
                match argument {
                    Ok(argument) => arguments.push(argument),
                    Err(why) => self.problems.push(given.invalid(item, &why)),
                }
            }
        }
        if !self.problems.is_empty() {
            return None;
        }
        let matches = self.command.clone().try_get_matches_from(arguments);
        matches.map_err(|error| self.report(error.to_string())).ok()
    }

    /// Returns the configuration, unless a problem was found.
    fn finish(self, config: Option<Config>) -> Result<Config, Problems> {
        config.filter(|_| self.problems.is_empty()).ok_or(Problems(self.problems))
    }

    fn report(&mut self, problem: impl Into<Diagnosis>) {
        self.problems.push(problem.into());
    }

    fn check_old_range(&mut self, config: &Config) {
        let overlaps = |old: &ipnet::IpNet| {
            config.ipalloc_range.iter().any(|new| new.contains(old) || old.contains(new))
        };
        if config.old_range.is_empty() {
            return;
        }
        if !config.kubernetes {
            self.reject("old_range", "it needs --kubernetes or --kubeconfig FILE");
        } else if config.old_range.iter().any(overlaps) {
            self.reject(
                "old_range",
                Diagnosis::new("it overlaps ipalloc-range").advise("give the mesh a free range"),
            );
        } else if !config.trusted_subnets.is_empty() {
            let why = Diagnosis::new("the kernel's paths do not carry old Pods")
                .advise("set trusted-subnets after the move");
            self.reject("old_range", why);
        }
    }

    /// Parses the settings, and checks how they fit together.
    fn config(&mut self) -> Option<Config> {
        let config = Config::from_arg_matches(&self.parse()?);
        let mut config = config.map_err(|error| self.report(error.to_string())).ok()?;
        let mut peers: Vec<super::PeerAddr> = Vec::new();
        for peer in config.peers {
            if !peers.iter().any(|known| known.same_target(&peer, config.port)) {
                peers.push(peer);
            }
        }
        config.peers = peers;
        config.values = self.values.clone();
        config.is_range_given = self.given.contains_key("ipalloc_range");
        config.proxy.apply_environment(|name| {
            (self.sources.environment)(name)?.into_string().ok().filter(|it| !it.is_empty())
        });
        config.proxy.add_exceptions(&config.proxy_exceptions);
        match config.tcp_listen {
            None => self.reject("tcp_announce", "it needs --tcp-listen"),
            Some(address) if address.ip().is_loopback() && config.tcp_announce.is_none() => {
                let fix = "set tcp-announce to the URL of the reverse proxy";
                self.reject("tcp_listen", Diagnosis::new("other hosts cannot dial it").advise(fix));
            }
            Some(_) => {}
        }
        if config.port == u16::MAX {
            let why =
                Diagnosis::new("VXLAN uses the port after --port").advise("choose a lower one");
            self.reject("trusted_subnets", why);
        }
        if config.kubeconfig.is_some() {
            if !config.kubernetes && self.given.contains_key("kubernetes") {
                let why =
                    Diagnosis::new("kubernetes is off").advise("remove one of the two settings");
                self.reject("kubeconfig", why);
            }
            config.kubernetes = true;
        }
        if !config.kubernetes {
            for id in ["kubernetes_node", "kubernetes_api"] {
                self.reject(id, "it needs --kubernetes or --kubeconfig FILE");
            }
        } else if let Err(why) = Subdomain::check(config.node_object()) {
            let name = &config.nickname;
            let cause =
                format!("the nickname \"{name}\" is not valid as the name of a Node ({why})");
            self.report(Diagnosis::new(cause).advise("set --kubernetes-node NAME"));
        }
        self.check_old_range(&config);
        self.note_keywords(&config);
        config.warnings.append(&mut self.warnings);
        Some(config)
    }

    /// Warns about keywords in the place of names. They are no error, because each is also a valid name.
    fn note_keywords(&mut self, config: &Config) {
        for (id, kind, fix) in [
            ("peers", "host", "remove it"),
            ("metered", "network interface", "write on, off, or only the names of interfaces"),
            ("dns_domain", "domain", "remove the setting; --dns off disables the DNS server"),
        ] {
            let Some(Given { name, text, .. }) = self.given.get(id) else { continue };
            let is_understood = id == "metered" && !matches!(config.metered, Metered::On(_));
            for word in value::items(text).filter(|word| is_keyword(word) && !is_understood) {
                self.warnings
                    .push(format!("{name} \"{word}\" is read as the name of a {kind}: {fix}"));
            }
        }
    }

    /// Checks that the node can be a member of a mesh: it needs either a secret or a token.
    fn check_membership(&mut self, config: &Config, has_secret: bool) {
        // A node that joined with a token keeps its certificate in the data directory.
        let is_member = config.data_dir.join("membership").exists();
        if has_secret && config.join.is_some() {
            let fix = "remove one of them, because either is enough";
            self.report(Diagnosis::new("a join token and a secret are both set").advise(fix));
        } else if !has_secret && config.join.is_none() && !is_member && self.problems.is_empty() {
            let set =
                "set --secret-file FILE or WEFT_SECRET; create a secret with `weft secret new`";
            self.report(
                Diagnosis::new("no secret").advise(set).advise("join a mesh with --join TOKEN"),
            );
        }
    }

    /// Reports a setting that conflicts with others, if a source contains it.
    fn reject(&mut self, id: &str, why: impl Into<Diagnosis>) {
        if let Some(given) = self.given.get(id) {
            let Diagnosis { cause, fixes } = why.into();
            self.report(Diagnosis { fixes, ..given.invalid(&given.text, &cause) });
        }
    }

    /// Returns the secrets. A flag with a file takes precedence over the environment, and this over
    /// the configuration file.
    fn secrets(&mut self) -> Option<Secrets> {
        const FILE: &str = "secret_file";
        let by_flag = (self.sources.flags)(FILE).is_some();
        // The configuration file that is installed names a secret file. A token on the command line replaces it.
        let in_file = self.given.get(FILE).is_some_and(|given| given.file.is_some());
        if in_file && (self.sources.flags)("join").is_some() {
            self.given.remove(FILE);
        }
        let direct = self.variable(SECRET_VARIABLE).map(Zeroizing::new).filter(|_| !by_flag);
        let (name, secrets) = match (direct, self.given.get(FILE)) {
            (Some(_), Some(Given { file: None, .. })) => {
                let problem = Diagnosis::new("WEFT_SECRET and WEFT_SECRET_FILE are both set");
                self.report(problem.advise("unset one of them"));
                return None;
            }
            (Some(direct), _) => {
                self.given.remove(FILE);
                let secrets = Secrets::parse(&direct).map_err(|why| why.to_string());
                (SECRET_VARIABLE.to_owned(), secrets)
            }
            (None, Some(given)) => {
                // The check of all settings reports an invalid path.
                value::secret_path(&given.text).ok()?;
                let secrets = read_secrets(Path::new(&given.text)).map(|(secrets, warning)| {
                    self.warnings.extend(warning.map(|mode| format!("{mode}, and restart weft")));
                    secrets
                });
                (given.text.clone(), secrets)
            }
            (None, None) => return None,
        };
        secrets.map_err(|why| self.report(format!("{name}: {why}"))).ok()
    }
}

/// Converts a value of the file to the text that a flag would have.
fn text_of(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        Value::Array(items) => items.iter().map(text_of).collect::<Vec<_>>().join(","),
        other => other.to_string(),
    }
}

/// Shortens the parser's error message to one line.
fn syntax_error(text: &str, error: &toml::de::Error) -> String {
    let start = error.span().map_or(0, |span| span.start);
    let line = text.bytes().take(start).filter(|byte| *byte == b'\n').count() + 1;
    let message = error.message().lines().collect::<Vec<_>>().join(", ");
    format!("line {line}: {message}")
}

/// Reads the secrets in a file. Also returns a warning if other users can read the file.
///
/// # Errors
/// The reason, without the name of the file.
pub fn read_secrets(path: &Path) -> Result<(Secrets, Option<Diagnosis>), String> {
    value::secret_path(&path.to_string_lossy())?;
    let text = read_text(std::fs::File::open(path), MAX_SECRET_FILE)
        .map_err(|error| format!("the secret cannot be read: {error}"))?;
    let mode = path.metadata().map_or(0, |it| it.permissions().mode() & 0o7777);
    let secrets = Secrets::parse(&text).map_err(|why| why.to_string())?;
    let warning = (mode & 0o077 != 0).then(|| {
        let name = for_shell(path.display());
        Diagnosis::new(format!("other users can read the secret file {name} (mode {mode:04o})"))
            .run(format!("chmod 600 {name}"))
    });
    Ok((secrets, warning))
}
