//! Finds the configured paths that are inaccessible in the sandbox of the daemon's systemd unit.

use std::path::{Path, PathBuf};

use nix::sys::statvfs::{FsFlags, statvfs};
use weft_api::diagnosis::Diagnosis;
use weft_config::{Config, Sources};

/// The directories that `ProtectHome=` hides.
const HOMES: [&str; 3] = ["/home", "/root", "/run/user"];

/// Returns a diagnosis for each path that the daemon cannot reach. Outside a unit, there are none.
pub(super) fn inaccessible_paths(sources: &Sources<'_>) -> Vec<Diagnosis> {
    let variable = |name| (sources.environment)(name).map(PathBuf::from);
    // systemd sets these variables to the directories that the unit may always write.
    let (Some(state), Some(runtime)) = (variable("STATE_DIRECTORY"), variable("RUNTIME_DIRECTORY"))
    else {
        return Vec::new();
    };
    let Ok(config) = Config::settings(sources) else {
        if sources.draft.is_some() {
            return Vec::new();
        }
        let file = (sources.flags)("config").map(PathBuf::from).or_else(|| variable("WEFT_CONFIG"));
        let file = file.unwrap_or_else(|| sources.default_file.clone());
        return unreadable("the configuration file", &file).into_iter().collect();
    };
    let socket_dir = config.socket.parent();
    let problems = [
        config.secret_file.as_deref().and_then(|file| unreadable("secret-file", file)),
        config.kubeconfig.as_deref().and_then(|file| unreadable("kubeconfig", file)),
        unwritable("data-dir", &config.data_dir, &state),
        socket_dir.and_then(|dir| unwritable("socket", dir, &runtime)),
    ];
    problems.into_iter().flatten().collect()
}

/// Returns the path, or the target of a link on the way to it, if that is in a hidden home directory.
fn hidden(path: &Path) -> Option<PathBuf> {
    let targets = path.ancestors().filter_map(|part| part.read_link().ok());
    let mut paths = std::iter::once(path.to_owned()).chain(targets);
    paths.find(|path| HOMES.iter().any(|home| path.starts_with(home)) && !path.exists())
}

fn unreadable(setting: &str, file: &Path) -> Option<Diagnosis> {
    let file = hidden(file)?;
    let file = file.display();
    let lines = format!("`ProtectHome=tmpfs` and `BindReadOnlyPaths={file}`");
    let diagnosis = Diagnosis::new(format!("the systemd unit hides {file} from the daemon"))
        .advise(format!("move {setting} to /etc/weft"))
        .advise(format!("run `systemctl edit weft` and add {lines} under [Service]"));
    Some(diagnosis)
}

/// Returns whether a directory is read-only although its file system is writable. After a disk error, both are
/// read-only.
fn is_protected(dir: &Path) -> Option<bool> {
    let (found, mount) = dir.ancestors().find_map(|part| Some((part, statvfs(part).ok()?)))?;
    let found = found.canonicalize().ok()?;
    let mounts = std::fs::read_to_string("/proc/self/mountinfo").ok()?;
    // The fifth field is the mount point, and the last one has the options of the file system.
    let mounts =
        mounts.lines().filter_map(|line| Some((line.split(' ').nth(4)?, line.rsplit(' ').next()?)));
    let above = mounts.filter(|(point, _)| found.starts_with(point));
    let (_, options) = above.max_by_key(|(point, _)| point.len())?;
    Some(mount.flags().contains(FsFlags::ST_RDONLY) && options.starts_with("rw"))
}

fn unwritable(setting: &str, dir: &Path, own: &Path) -> Option<Diagnosis> {
    let lines = if let Some(dir) = hidden(dir) {
        format!("`ProtectHome=tmpfs` and `BindPaths={}`", dir.display())
    } else {
        if dir.starts_with(own) || !is_protected(dir)? {
            return None;
        }
        // If both settings name the same path, it stays read-only.
        let reset = if dir == Path::new("/run") { "`ReadOnlyPaths=` and " } else { "" };
        format!("{reset}`ReadWritePaths={}`", dir.display())
    };
    let cause = format!("the systemd unit does not let the daemon write to {}", dir.display());
    let edit = format!("run `systemctl edit weft` and add {lines} under [Service]");
    let diagnosis = Diagnosis::new(cause)
        .advise(format!("move {setting} to {}", own.display()))
        .advise(format!("make sure that the directory exists, {edit}"));
    Some(diagnosis)
}
