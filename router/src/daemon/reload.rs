//! Compares the configuration file with the running settings, and checks it before a reload.
//!
//! The daemon does both itself, because only it has its flags, its environment and its sandbox. A reload restarts the
//! node within the process: a new program would not get `CAP_SYS_ADMIN` back, and could not return to the old settings.

use std::os::unix::fs::MetadataExt;
use std::sync::Arc;

use tokio::sync::oneshot;
use weft_api::diagnosis::{Diagnosis, few};
use weft_api::problem::{Code, Problem};
use weft_api::redact::redact;
use weft_api::settings::Draft;
use weft_config::{Config, Problems, Reread};
use weft_crypto::Secrets;

use super::preflight::{self, Holder};

/// The settings and the secrets with which a node starts.
pub(super) type Launch = (Config, Option<Secrets>);

/// The inode of a file, its length, and the time of its last change; `None` if it is missing.
type Version = Option<(u64, u64, i64, i64)>;

/// The running settings and their sources.
#[derive(Clone)]
pub(super) struct Reloader {
    sources: Arc<dyn Reread>,
    pub(super) running: Config,
    /// The error that made the last reload return to the previous settings.
    pub(super) failure: Option<String>,
    /// The last version of the file that was compared, and the result.
    compared: Option<(Version, Option<Diagnosis>)>,
}

impl Reloader {
    /// Returns `None` if the configuration file is a pipe or a device, which cannot be read a second time.
    pub(super) fn new(
        sources: Arc<dyn Reread>,
        running: Config,
        failure: Option<String>,
    ) -> Option<Self> {
        let file = &running.values.file;
        let is_rereadable = file.is_file() || !file.exists();
        let mut reloader =
            is_rereadable.then_some(Self { sources, running, failure: None, compared: None })?;
        failure.iter().for_each(|error| reloader.note_refusal(error));
        Some(Self { failure, ..reloader })
    }

    /// Returns a warning if the file is not in force. Reads it only after a change.
    pub(super) fn problem(&mut self, is_locked: bool) -> Option<Problem> {
        self.difference(is_locked).map(|diagnosis| Code::SettingsChanged.with(diagnosis.clone()))
    }

    /// Puts the error of a reload into that warning, until the file changes again or a reload succeeds.
    pub(super) fn note_refusal(&mut self, error: &str) {
        self.compared = Some((self.version(), Some(self.refusal(error))));
    }

    /// Does the same with a reason that would not prevent a start.
    pub(super) fn note_obstacle(&mut self, why: &str) {
        let refusal = format!("the last reload was refused: {why}").into();
        self.compared = Some((self.version(), Some(refusal)));
    }

    fn version(&self) -> Version {
        let file = self.running.values.file.metadata().ok()?;
        Some((file.ino(), file.size(), file.ctime(), file.ctime_nsec()))
    }

    fn difference(&mut self, is_locked: bool) -> Option<&Diagnosis> {
        let version = self.version();
        if self.compared.as_ref().is_none_or(|(compared, _)| *compared != version) {
            self.compared = Some((version, self.compare(is_locked)));
        }
        self.compared.as_ref()?.1.as_ref()
    }

    fn compare(&self, is_locked: bool) -> Option<Diagnosis> {
        let running = &self.running.values;
        let keys = match self.sources.settings() {
            Ok(config) => {
                // Locking a mesh ends with the deletion of the secret, which has no effect any more.
                let is_retired = is_locked && config.secret_file.is_none();
                let mut keys = running.differences(&config.values);
                keys.retain(|key| !is_retired || *key != "secret-file");
                keys
            }
            Err(problems) => return Some(self.refusal(&problems.to_string())),
        };
        let cause = format!(
            "{} differs from the running settings ({})",
            running.file.display(),
            few(&keys)
        );
        (!keys.is_empty()).then(|| Diagnosis::new(cause).run("weft reload"))
    }

    fn refusal(&self, errors: &str) -> Diagnosis {
        let (file, first) =
            (self.running.values.file.display(), errors.lines().next().unwrap_or_default());
        // Other nodes can read the status, and the error may quote a misplaced secret.
        let first = redact(first);
        Diagnosis::new(format!(
            "{file} is not in force, and weft would not start with it ({first})"
        ))
        .advise("remove the cause, and run `weft reload`")
    }

    /// Reads the settings again, or those of a draft, and checks them as a start does. This takes a thread of its own,
    /// so that neither a slow disk nor a large state delays the connections or a shutdown.
    pub(super) async fn check(self, draft: Option<Draft>) -> Result<Launch, Problems> {
        let failed = |error: std::io::Error| {
            Problems(vec![format!("cannot check the settings: {error}").into()])
        };
        let check = move || {
            let (config, secrets) = self.sources.resolve(draft.as_ref())?;
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            let errors =
                preflight::errors(&config, secrets.as_ref(), Holder::Daemon(&self.running));
            let errors = runtime.map_err(failed)?.block_on(errors);
            if errors.is_empty() { Ok((config, secrets)) } else { Err(Problems(errors)) }
        };
        let (sender, result) = oneshot::channel();
        let thread = std::thread::Builder::new().name("weft-settings".into());
        // Sending fails if the client has disconnected.
        thread.spawn(move || drop(sender.send(check()))).map_err(failed)?;
        result.await.map_err(std::io::Error::other).map_err(failed)?
    }
}
