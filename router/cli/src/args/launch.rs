//! The arguments of `weft launch`.

use clap::builder::{NonEmptyStringValueParser, Resettable};
use clap::parser::ValueSource;
use clap::{Arg, ArgAction, ArgMatches, Args, FromArgMatches};
use weft_config::Config;

pub(super) const AFTER_LAUNCH_HELP: &str = "\
Every flag can also be set by an environment variable, WEFT_<FLAG> (for example
WEFT_IPALLOC_RANGE or WEFT_PEERS), and by a key of the configuration file (ipalloc-range =
\"10.32.0.0/12\"). Flags take precedence over environment variables, and these over the file. The
secret comes from --secret-file or WEFT_SECRET, never from an argument.";

/// The arguments of `weft launch`: the settings that [`Config`] declares. Their values are still text
/// here, because [`Config::resolve`] checks them together with those from the other sources.
#[derive(Debug)]
pub(crate) struct LaunchArgs(ArgMatches);

impl LaunchArgs {
    /// Returns the text of a flag that was given. Several values are separated by commas.
    pub(crate) fn flag(&self, id: &str) -> Option<String> {
        if self.0.value_source(id) != Some(ValueSource::CommandLine) {
            return None;
        }
        let words = self.switch_words();
        if let Some((_, _, word)) = words.iter().find(|(switch, ..)| *switch == id) {
            return Some(word.clone());
        }
        let values = self.0.indices_of(id)?.zip(self.0.get_raw(id)?);
        let values = values.filter(|(index, _)| words.iter().all(|(_, at, _)| at != index));
        let texts: Vec<_> = values.map(|(_, text)| text.to_string_lossy()).collect();
        (!texts.is_empty()).then(|| texts.join(","))
    }

    /// Returns the switches that are followed by a word such as `false`, each with the word's index and text. The parser has taken
    /// the word for a peer.
    fn switch_words(&self) -> Vec<(&str, usize, String)> {
        let matches = &self.0;
        let is_given = |id: &&str| matches.value_source(id) == Some(ValueSource::CommandLine);
        let switches = matches.ids().map(clap::Id::as_str).filter(is_given);
        let switches = switches.filter(|id| matches.try_get_one::<bool>(id).is_ok());
        let word_after = |switch| {
            let index = matches.index_of(switch)? + 1;
            let at = matches.indices_of("peers")?.position(|it| it == index)?;
            let word = matches.get_many::<String>("peers")?.nth(at)?;
            weft_input::switch(word).is_ok().then(|| (switch, index, word.clone()))
        };
        switches.filter_map(word_after).collect()
    }
}

impl Args for LaunchArgs {
    fn augment_args(command: clap::Command) -> clap::Command {
        let settings = Config::augment_args_for_update(clap::Command::new("settings"));
        let file = Arg::new("config").long("config").value_name("FILE").help(
            "Configuration file [env: WEFT_CONFIG] [default: /etc/weft/weft.toml, if it exists]",
        );
        // All commands have the flag --socket.
        let settings = settings.get_arguments().filter(|setting| *setting.get_id() != "socket");
        let as_text = |setting: Arg| setting.value_parser(NonEmptyStringValueParser::new());
        let config_map = Arg::new("config_map").long("config-map").value_name("DIR").hide(true);
        let config_map = config_map.help("Directory with the keys of the manifest's ConfigMap");
        command.args([file, config_map]).args(settings.cloned().map(|setting| {
            match setting.get_action() {
                ArgAction::SetTrue => setting,
                _ if setting.get_id() == "peers" => {
                    as_text(setting).long(Resettable::Reset).num_args(1..)
                }
                _ => as_text(setting),
            }
        }))
    }

    fn augment_args_for_update(command: clap::Command) -> clap::Command {
        Self::augment_args(command)
    }
}

impl FromArgMatches for LaunchArgs {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        Ok(Self(matches.clone()))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        self.0 = matches.clone();
        Ok(())
    }
}
