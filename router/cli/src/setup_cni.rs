//! `weft setup-cni`: installs the CNI plugins and the conflist for container runtimes.
//!
//! A runtime starts Pods as soon as there is a conflist. So the conflist is written last,
//! atomically, and only when the daemon is ready. It is removed first.

mod conflist;

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use weft_api::diagnosis::{Diagnosis, Fix};
use weft_api::path::DEFAULT_SOCKET;
use weft_client::Client;
pub(super) use weft_config::conflists::CONFLIST;
use weft_config::conflists::preferred_configurations;
use weft_input::for_shell;

use super::args::{CniDirs, SetupCniArgs};
use super::{Failure, await_status, output};

/// The plugins, which are in the same directory as `weft`.
const PLUGINS: [&str; 2] = ["weft-net", "weft-ipam"];

/// The plugin that runtimes need for the loopback interface. It is a copy of the first of [`PLUGINS`], and is installed
/// only if there is no other one.
const LOOPBACK: &str = "loopback";

/// The time to wait for the daemon.
const READY_TIMEOUT: Duration = Duration::from_secs(30);

/// Installs, removes or checks the configuration.
pub(super) fn setup_cni(client: &Client, args: &SetupCniArgs) -> Result<(), Failure> {
    if args.check {
        let warning = check(&args.dirs).map_err(|error| Failure::Failed(error.to_string()))?;
        output::eprint_lines(&warning.unwrap_or_default());
        return Ok(());
    }
    let done = if args.remove { remove(&args.dirs)? } else { install(client, args)? };
    output::print(&done.iter().map(|line| format!("{line}\n")).collect::<String>())
}

fn install(client: &Client, args: &SetupCniArgs) -> Result<Vec<String>, Failure> {
    let weft = std::env::current_exe().map_err(|e| failed("find", Path::new("weft"), &e))?;
    let source = weft.parent().unwrap_or(Path::new("/"));
    let mut done = Vec::new();
    let mut put = |from: &str, name: &str| {
        let from = source.join(from);
        let bytes = fs::read(&from).map_err(|e| failed("read", &from, &e))?;
        let to = args.dirs.bin_dir.join(name);
        replace(&to, &bytes, 0o755)?;
        done.push(format!("installed {}", to.display()));
        Ok::<(), Failure>(())
    };
    // This comes first, because the comparison needs the plugin of the earlier version.
    if !is_there(&args.dirs.bin_dir.join(LOOPBACK)) || is_own_loopback(&args.dirs.bin_dir, source) {
        put(PLUGINS[0], LOOPBACK)?;
    }
    for plugin in PLUGINS {
        put(plugin, plugin)?;
    }
    let status = await_status(client, READY_TIMEOUT, |status| status.ready)?;
    if !status.ready {
        let state = status.ipam.state;
        return Err(Failure::Failed(format!(
            "{CONFLIST} was not installed, because weft is not ready: ipam is {state}, see `weft status`"
        )));
    }
    let socket = client.socket();
    let socket = (socket != Path::new(DEFAULT_SOCKET)).then_some(socket);
    let to = args.dirs.conf_dir.join(CONFLIST);
    let chain =
        args.chain.as_deref().map(|it| conflist::read_chain(it, &args.dirs.bin_dir)).transpose()?;
    let list = conflist::update(&to, socket, &args.dirs.bin_dir, args.ip_masq, chain)?;
    let text = format!("{list:#}\n");
    replace(&to, text.as_bytes(), 0o644)?;
    done.push(format!("installed {}", to.display()));
    for other in preferred_configurations(&args.dirs.conf_dir)
        .map_err(|e| failed("read", &args.dirs.conf_dir, &e))?
    {
        let other = args.dirs.conf_dir.join(other);
        output::eprint_lines(&format!(
            "container runtimes use {} instead of {CONFLIST}, because its name comes first: remove \
             it to use weft",
            other.display()
        ));
    }
    Ok(done)
}

/// Returns whether a file exists. Distributions link plugins to paths of the host, which a container does not see.
fn is_there(path: &Path) -> bool {
    path.symlink_metadata().is_ok()
}

/// Returns whether the plugin `loopback` in `bin_dir` is Weft's: a copy of the installed `weft-net`, or of that in `source`.
fn is_own_loopback(bin_dir: &Path, source: &Path) -> bool {
    let Ok(installed) = fs::read(bin_dir.join(LOOPBACK)) else { return false };
    let is_copy_of = |dir: &Path| fs::read(dir.join(PLUGINS[0])).is_ok_and(|own| own == installed);
    is_copy_of(bin_dir) || is_copy_of(source)
}

/// Checks that runtimes can start Pods with Weft: the plugins exist, and Weft's conflist is valid and precedes all others.
/// Returns a warning about keys without effect.
pub(super) fn check(dirs: &CniDirs) -> Result<Option<String>, Diagnosis> {
    let (dir, setup) = (&dirs.conf_dir, format!("weft setup-cni{}", dirs.flags()));
    let plugins = [PLUGINS[0], LOOPBACK].map(|plugin| dirs.bin_dir.join(plugin));
    if let Some(missing) = plugins.iter().chain([&dir.join(CONFLIST)]).find(|path| !is_there(path))
    {
        let cause =
            format!("{} does not exist, so runtimes cannot connect Pods", missing.display());
        return Err(Diagnosis::new(cause).run(&setup));
    }
    let list = dir.join(CONFLIST);
    let ignored = conflist::check(&list).map_err(|why| {
        let list = for_shell(list.display());
        Diagnosis::new(format!("{list} {why}, so runtimes cannot connect Pods"))
            .advise("correct it")
            .fix(Fix::run([&format!("rm {list}"), &setup]))
    })?;
    match preferred_configurations(dir).map_err(|e| failed("read", dir, &e).to_string())?.first() {
        None => Ok((!ignored.is_empty()).then(|| {
            format!("weft-net ignores these keys in {}: {}", list.display(), ignored.join(", "))
        })),
        Some(first) => {
            let first = for_shell(dir.join(first).display());
            Err(Diagnosis::new(format!(
                "new Pods do not use weft, because {first} comes before {CONFLIST}"
            ))
            .run(format!("mv {first} {first}.off"))
            .fix(Fix::with("use the other network", "weft setup-cni --remove")))
        }
    }
}

/// Removes the conflist and the plugins, and returns a line for each.
pub(super) fn remove(dirs: &CniDirs) -> Result<Vec<String>, Failure> {
    let loopback = is_own_loopback(&dirs.bin_dir, &dirs.bin_dir).then_some(LOOPBACK);
    let plugins = loopback.into_iter().chain(PLUGINS).map(|plugin| dirs.bin_dir.join(plugin));
    let mut done = Vec::new();
    for path in std::iter::once(dirs.conf_dir.join(CONFLIST)).chain(plugins) {
        match fs::remove_file(&path) {
            Ok(()) => done.push(format!("removed {}", path.display())),
            Err(e) if e.kind() == io::ErrorKind::NotFound => {}
            Err(e) => return Err(failed("remove", &path, &e)),
        }
    }
    Ok(done)
}

/// Writes a temporary file and renames it. So readers see either the old or the new file, and a
/// running plugin keeps its own.
fn replace(path: &Path, bytes: &[u8], mode: u32) -> Result<(), Failure> {
    let dir = path.parent().unwrap_or(Path::new("/"));
    fs::create_dir_all(dir).map_err(|e| failed("create", dir, &e))?;
    let mut name = std::ffi::OsString::from(".");
    name.push(path.file_name().unwrap_or_default());
    name.push(".new");
    let beside: PathBuf = dir.join(name);
    let write = || {
        // An earlier attempt may have left a file with another mode.
        let _ = fs::remove_file(&beside);
        let mut file =
            fs::OpenOptions::new().write(true).create_new(true).mode(mode).open(&beside)?;
        file.write_all(bytes)?;
        file.sync_all()?;
        fs::rename(&beside, path)?;
        File::open(dir)?.sync_all()
    };
    write().map_err(|e| failed("write", path, &e))
}

fn failed(action: &str, path: &Path, error: &io::Error) -> Failure {
    Failure::Failed(format!("cannot {action} {}: {error}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_is_replaced_atomically() {
        use std::os::unix::fs::PermissionsExt;
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("new/weft-net");
        for bytes in [&b"one"[..], b"two"] {
            replace(&path, bytes, 0o755).unwrap();
            assert_eq!(fs::read(&path).unwrap(), bytes);
        }
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o755);
        assert_eq!(
            fs::read_dir(dir.path().join("new")).unwrap().count(),
            1,
            "no temporary file is left"
        );
    }

    #[test]
    fn check_reports_missing_plugins_and_a_missing_or_preceded_conflist() {
        let dir = tempfile::tempdir().unwrap();
        let put = |name: &str| fs::write(dir.path().join(name), "{}").unwrap();
        let dirs = CniDirs { bin_dir: dir.path().to_owned(), conf_dir: dir.path().to_owned() };
        let error = || check(&dirs).unwrap_err().to_string();
        put("weft-net");
        assert!(error().contains("/loopback does not exist"), "{}", error());
        std::os::unix::fs::symlink("/only/on/the/host", dir.path().join("loopback")).unwrap();
        put("05-notes.txt");
        put("20-other.conf");
        assert!(error().contains("/10-weft.conflist does not exist"), "{}", error());
        let list = |text: &str| fs::write(dir.path().join(CONFLIST), text).unwrap();
        let with = |keys: &str| {
            format!(
                r#"{{"cniVersion": "1.0.0", "name": "weft", "plugins": [{{"type": "weft-net"{keys}}}]}}"#
            )
        };
        for (text, why) in [
            ("", "is empty"),
            ("{}", "has no cniVersion"),
            (&with(r#", "mtu": 1, "mtu": 2"#), "given twice"),
            (&with(r#", "subnets": 1"#), "did you mean subnet?"),
        ] {
            list(text);
            assert!(error().contains("10-weft.conflist") && error().contains(why), "{}", error());
        }
        list(&with(r#", "isGateway": true"#));
        assert!(check(&dirs).unwrap().unwrap().ends_with("10-weft.conflist: isGateway"));
        list(&with(""));
        assert_eq!(check(&dirs).unwrap(), None);
        put("05-other.conflist");
        assert!(error().contains("05-other.conflist comes before 10-weft.conflist"), "{}", error());
    }
}
