//! Starts the daemon with the ConfigMap of its cluster. Decision 40 has the reasons.
//!
//! All Pods of the DaemonSet see a changed ConfigMap at once, also those that a rollout has not reached. So a Pod keeps the
//! settings with which it has worked. A new Pod that cannot start takes those too, unless another daemon still serves the node.

use std::path::Path;

use serde::{Deserialize, Serialize};
use weft_api::diagnosis::Diagnosis;
use weft_config::{Config, Declared, Pairs, Sources, overrides};

use super::error::LaunchError;
use super::store::{SETTINGS, Store, StoreError, read_json};
use super::{pod, run_node};

/// Everything from which the settings follow. This is also the file `settings`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Given {
    /// The name of the daemon's Pod.
    pod: Option<String>,
    /// The keys of the ConfigMap.
    keys: Pairs,
    /// The labels of the Node, if any setting depends on them.
    labels: Pairs,
}

/// The source of a running daemon's settings.
#[derive(Debug, Clone)]
pub(super) struct Origin {
    pub(super) wanted: Given,
    /// The content of its keys, if they are valid.
    declared: Declared,
    /// The reason why the daemon runs with earlier settings, if it does.
    pub(super) refusal: Option<String>,
}

impl Origin {
    /// Returns whether a Node with these labels needs other settings.
    pub(super) fn is_outdated(&self, labels: &Pairs) -> bool {
        self.declared.needs_labels()
            && self.declared.settings_for(labels) != self.declared.settings_for(&self.wanted.labels)
    }
}

struct Launcher<'a> {
    sources: &'a Sources<'a>,
    on_resolved: &'a dyn Fn(&Config),
    /// The settings by which the daemon finds its data and its Node.
    access: Config,
}

/// Runs the daemon like [`super::run()`], with the keys of a ConfigMap in `dir`. Calls `on_resolved` before each start.
///
/// # Errors
/// The daemon cannot start, not even with its last good settings. Its Node shows that too.
pub fn run_declared(
    dir: &Path,
    sources: &Sources<'_>,
    on_resolved: &dyn Fn(&Config),
) -> Result<(), LaunchError> {
    super::signals::hold_hangups().map_err(LaunchError::Signal)?;
    let keys = read_keys(dir).map_err(|error| {
        Diagnosis::new(format!("cannot read the ConfigMap in {}: {error}", dir.display()))
    })?;
    let access = Declared::access(&keys, sources).map_err(|it| Diagnosis::new(it.to_string()))?;
    let launcher = Launcher { sources, on_resolved, access };
    let outcome =
        with_overrides(dir, &keys).map_err(LaunchError::from).and_then(|keys| launcher.run(keys));
    if let Err(error) = &outcome
        && !matches!(error, LaunchError::StoodBy)
    {
        launcher.report(error);
    }
    outcome
}

fn with_overrides(dir: &Path, keys: &Pairs) -> Result<Pairs, Diagnosis> {
    let dir = dir.with_file_name(overrides::DIR);
    // The manifests of earlier releases have no such volume.
    let files = if dir.exists() { read_keys(&dir) } else { Ok(Pairs::new()) };
    overrides::apply(
        keys,
        &files.map_err(|error| format!("cannot read {}: {error}", dir.display()))?,
    )
}

/// Reads the files of a directory. Those that begin with a dot belong to the kubelet.
fn read_keys(dir: &Path) -> std::io::Result<Pairs> {
    let mut keys = Pairs::new();
    for entry in std::fs::read_dir(dir)? {
        let entry = entry?;
        let key = entry.file_name().to_string_lossy().into_owned();
        if !key.starts_with('.') {
            keys.insert(key, std::fs::read_to_string(entry.path())?);
        }
    }
    Ok(keys)
}

fn block_on<T, E: Into<LaunchError>>(
    work: impl Future<Output = Result<T, E>>,
) -> Result<T, LaunchError> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.map_err(LaunchError::Runtime)?.block_on(work).map_err(E::into)
}

impl Launcher<'_> {
    fn run(&self, keys: Pairs) -> Result<(), LaunchError> {
        let pod = pod::of(&self.access).map(|(_, name)| name.clone());
        let mut wanted = match self.last_good() {
            Some(good) if pod.is_some() && good.pod == pod => good,
            good => {
                let mut labels = Pairs::new();
                if Declared::parse(&keys).is_ok_and(|it| it.needs_labels()) {
                    labels = block_on(pod::node_labels(
                        &self.access,
                        good.as_ref().map(|it| &it.labels),
                    ))?;
                }
                Given { pod, keys, labels }
            }
        };
        while let Some(labels) =
            self.start(&wanted, &wanted, None).or_else(|it| self.fall_back(&wanted, it))?
        {
            wanted.labels = labels;
        }
        Ok(())
    }

    fn last_good(&self) -> Option<Given> {
        let dir = &self.access.data_dir;
        // The daemon can do without a damaged file.
        read_json(dir, SETTINGS).ok().flatten().filter(|_| Store::has_identity(dir))
    }

    /// Returns whether no other daemon runs on this node.
    fn is_alone(&self) -> bool {
        !matches!(Store::open(&self.access.data_dir), Err(StoreError::Locked { .. }))
    }

    /// Runs the daemon with some settings. Returns the Node's labels if these make it stop.
    fn start(
        &self,
        given: &Given,
        wanted: &Given,
        refusal: Option<String>,
    ) -> Result<Option<Pairs>, LaunchError> {
        let declared = Declared::parse(&given.keys)?;
        let resolved = declared.resolve(&given.labels, self.sources);
        let (mut config, secrets) = resolved.map_err(|it| Diagnosis::new(it.to_string()))?;
        config.warnings.extend(refusal.clone());
        // A Pod that stands by would become ready, and so end its predecessor.
        config.stand_by &= refusal.is_none();
        (self.on_resolved)(&config);
        if wanted.pod.is_some() {
            pod::share(&declared, &config);
            if config.old_range.is_empty() && !Store::has_identity(&config.data_dir) {
                block_on(pod::wait_for_other_network(&config))?;
            }
        }
        let declared = Declared::parse(&wanted.keys).unwrap_or_default();
        run_node(config, secrets, None, Some(Origin { wanted: wanted.clone(), declared, refusal }))
    }

    /// Runs the daemon with its last good settings, if those may avoid an error.
    fn fall_back(&self, wanted: &Given, error: LaunchError) -> Result<Option<Pairs>, LaunchError> {
        let differs = |good: &Given| (&good.keys, &good.labels) != (&wanted.keys, &wanted.labels);
        let may_help = !matches!(error, LaunchError::StoodBy | LaunchError::Left);
        let Some(good) = self.last_good().filter(|it| may_help && differs(it) && self.is_alone())
        else {
            return Err(error);
        };
        let cause = Diagnosis::new(error.to_string().replace('\n', "; "))
            .context("this node runs with its last good settings, because it cannot start with the present ones");
        let refusal = cause.advise("correct the ConfigMap, and restart the DaemonSet").to_string();
        self.start(&good, wanted, Some(refusal)).map_err(|_| error)
    }

    /// Shows an error on the Node.
    fn report(&self, error: &LaunchError) {
        let why =
            Diagnosis::new(error.to_string().replace('\n', "; ")).context("weft cannot start");
        let (node, is_alone) = (self.access.node_object(), self.is_alone());
        let report =
            async { pod::inquiry(&self.access)?.report_failure(node, why, is_alone).await };
        // The Pod's log has the error in any case.
        let _ = self.access.kubernetes.then(|| block_on(report));
    }
}
