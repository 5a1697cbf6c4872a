//! Finds out whether the daemon would start with a configuration file.

use std::fs::File;

use weft_api::check::Check;
use weft_api::diagnosis::Diagnosis;
use weft_api::error::ErrorCode;
use weft_api::path;
use weft_api::settings::{CheckReply, CheckRequest, Draft};
use weft_client::{CHANGE_TIMEOUT, Client, ClientError};
use weft_config::{Config, MAX_FILE, Problems, Sources};
use weft_input::read_text;

use crate::Local;
use crate::sources::sources;

const NAME: &str = "settings";

/// The configuration file that the operator has named, or else the daemon's own.
pub(super) struct Candidate {
    name: Option<String>,
    /// The content of the named file, if it is readable. A pipe can be read only once.
    text: Option<String>,
}

impl Candidate {
    pub(super) fn read(flag: Option<String>) -> Self {
        let name =
            flag.or_else(|| std::env::var("WEFT_CONFIG").ok()).filter(|name| !name.is_empty());
        let text = name.as_ref().and_then(|name| read_text(File::open(name), MAX_FILE).ok());
        Self { name, text: text.map(|text| text.to_string()) }
    }

    /// Returns the settings in the file and in the environment of this command.
    pub(super) fn settings(&self) -> Result<Config, Problems> {
        self.with_sources(Config::settings)
    }

    fn with_sources<T>(&self, read: impl FnOnce(&Sources<'_>) -> T) -> T {
        let flags = |id: &str| self.name.clone().filter(|_| id == "config");
        read(&Sources { draft: self.text.as_deref(), ..sources(&flags) })
    }

    /// Lets the running daemon make the checks, because only it knows its flags, its ports and its sandbox. Returns
    /// `None` if it is too old, or there is no file to check.
    pub(super) async fn ask(&self, client: &Client) -> Option<Vec<Check>> {
        let draft = match self.name.clone() {
            Some(name) => Some(Draft { name, text: self.text.clone()? }),
            None => None,
        };
        match client.post(path::CHECK_SETTINGS, &CheckRequest { draft }, CHANGE_TIMEOUT).await {
            Ok(CheckReply { errors }) if errors.is_empty() => {
                let file = self.name.as_deref().unwrap_or("its present settings");
                Some(vec![Check::ok(NAME, format!("the daemon can restart with {file}"))])
            }
            Ok(CheckReply { errors }) => Some(failures(errors)),
            Err(ClientError::Api(error))
                if matches!(error.code, ErrorCode::NotFound | ErrorCode::Conflict) =>
            {
                None
            }
            Err(error) => Some(failures(vec![error.diagnosis()])),
        }
    }

    /// Makes the checks in this process. `lacks_secret` says that another check has reported an unusable secret.
    pub(super) async fn check(
        &self,
        local: &dyn Local,
        running_port: Option<u16>,
        lacks_secret: bool,
    ) -> Vec<Check> {
        let config = match self.settings() {
            // The daemon may have flags instead of the default file.
            Ok(_) if running_port.is_some() && self.name.is_none() => return Vec::new(),
            Ok(config) => config,
            Err(problems) => return failures(problems.0),
        };
        let (secrets, mut checks) = match self.with_sources(Config::resolve) {
            Ok((_, secrets)) => (secrets, Vec::new()),
            Err(_) if lacks_secret => (None, Vec::new()),
            Err(problems) => (None, failures(problems.0)),
        };
        checks.extend(local.check_start(&config, secrets.as_ref(), running_port).await);
        checks
    }
}

fn failures(errors: Vec<Diagnosis>) -> Vec<Check> {
    errors.into_iter().map(|error| Check::fail(NAME, error)).collect()
}
