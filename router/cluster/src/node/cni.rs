//! The files by which a node's runtime chooses its network.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::{fs, os};

use serde_json::Value;
use weft_config::conflists::{CONFLIST, configurations};

use crate::task::{Dirs, Network};

/// Runtimes use the first configuration by name. So this one wins, also if the old network writes its own again.
const SWITCH: &str = "00-weft.conflist";

/// The configuration that k3s writes for containerd at each start. It names directories for CNI only while k3s runs Flannel.
const K3S_RUNTIME: &str = "var/lib/rancher/k3s/agent/etc/containerd/config.toml";
const K3S_CONF: &str = "var/lib/rancher/k3s/agent/etc/cni/net.d";
const K3S_BIN: &str = "var/lib/rancher/k3s/data/cni";

pub(super) struct Cni {
    root: PathBuf,
    /// The directories in which Weft is installed, and those that the runtime reads.
    weft: Dirs,
    runtime: Dirs,
}

impl Cni {
    pub(super) fn find(root: &Path, weft: Dirs) -> io::Result<Self> {
        let config = or_empty(fs::read_to_string(root.join(K3S_RUNTIME)))?;
        let dir = |key: &str, default: &Path| {
            let line = config.lines().find(|line| line.trim_start().starts_with(key));
            line.and_then(|line| line.split(['"', '\'']).nth(1))
                .map_or(default.to_owned(), PathBuf::from)
        };
        let runtime = Dirs { conf: dir("conf_dir", &weft.conf), bin: dir("bin_dir", &weft.bin) };
        Ok(Self { root: root.to_owned(), weft, runtime })
    }

    pub(super) fn is_embedded(&self) -> bool {
        self.runtime.conf.ends_with(K3S_CONF)
    }

    /// See [`crate::task::Facts::other`].
    pub(super) fn other(&self) -> io::Result<Option<(PathBuf, Option<Network>)>> {
        Ok(others(&self.runtime.conf)?.into_iter().next())
    }

    pub(super) fn switch(&self) -> io::Result<()> {
        let own = self.weft.conf.join(CONFLIST);
        let mut list: Value = serde_json::from_slice(&fs::read(&own).map_err(about(&own))?)?;
        let plugins = list["plugins"].as_array().into_iter().flatten();
        for name in plugins.filter_map(|plugin| plugin["type"].as_str()) {
            let link = self.runtime.bin.join(name);
            if self.runtime.bin != self.weft.bin && link.symlink_metadata().is_err() {
                os::unix::fs::symlink(self.weft.bin.join(name), &link).map_err(about(&link))?;
            }
        }
        if let (Some(Value::Object(plugin)), Some((file, _))) =
            (list.pointer_mut("/plugins/0"), self.other()?)
        {
            plugin.insert("previousNetwork".to_owned(), file.to_string_lossy().into());
        }
        let new = self.runtime.conf.join(".weft-switch");
        fs::write(&new, format!("{list:#}\n")).map_err(about(&new))?;
        fs::File::open(&new)?.sync_all()?;
        fs::rename(new, self.runtime.conf.join(SWITCH))
    }

    fn conf_dirs(&self) -> [PathBuf; 3] {
        [self.runtime.conf.clone(), self.weft.conf.clone(), self.root.join(K3S_CONF)]
    }

    pub(super) fn unswitch(&self) -> io::Result<()> {
        self.conf_dirs().iter().try_for_each(|dir| remove(&dir.join(SWITCH)))
    }

    /// Removes the links that [`Self::switch`] has made.
    pub(super) fn unlink_plugins(&self) -> io::Result<()> {
        let dirs = [self.runtime.bin.clone(), self.root.join(K3S_BIN)];
        let all = dirs.into_iter().filter(|dir| *dir != self.weft.bin).flat_map(|dir| files(&dir));
        all.filter(|file| {
            fs::read_link(file).is_ok_and(|target| target.starts_with(&self.weft.bin))
        })
        .try_for_each(|link| remove(&link))
    }

    pub(super) fn remove_old(&self, network: Network) -> io::Result<()> {
        if self.runtime != self.weft {
            let Dirs { conf, bin } = &self.runtime;
            let dirs = format!("{} and {}", conf.display(), bin.display());
            return Err(io::Error::other(format!(
                "the runtime reads {dirs}: give it the directories of cniConfDir and cniBinDir"
            )));
        }
        for dir in self.conf_dirs() {
            for (file, of) in others(&dir)? {
                // Any configuration that is left could come before Weft's own.
                if of == Some(network) {
                    remove(&file)
                } else {
                    fs::rename(&file, file.with_added_extension("off"))
                }?;
            }
        }
        self.unswitch()?;
        self.unlink_plugins()?;
        let (plugins, state): (_, &[_]) = match network {
            Network::Weave => ("weave-", &["var/lib/weave", "var/lib/cni/networks/weave"]),
            Network::Flannel => (
                "flannel",
                &[
                    "run/flannel",
                    "var/lib/cni/flannel",
                    "var/lib/cni/networks/cbr0",
                    "var/lib/cni/networks/flannel",
                ],
            ),
        };
        let is_old = |file: &PathBuf| {
            file.file_name().is_some_and(|name| name.to_string_lossy().starts_with(plugins))
        };
        files(&self.weft.bin)
            .filter(is_old)
            .chain(state.iter().map(|dir| self.root.join(dir)))
            .try_for_each(|path| remove(&path))
    }
}

/// Returns the configurations of other networks, in the order of the runtime.
fn others(dir: &Path) -> io::Result<Vec<(PathBuf, Option<Network>)>> {
    let names = or_empty(configurations(dir))?
        .into_iter()
        .filter(|name| ![SWITCH, CONFLIST].contains(&name.as_str()));
    let read =
        |file: PathBuf| Ok((file.clone(), network_of(&fs::read(&file).map_err(about(&file))?)));
    names.map(|name| read(dir.join(name))).collect()
}

fn network_of(text: &[u8]) -> Option<Network> {
    let list: Value = serde_json::from_slice(text).ok()?;
    match (list.pointer("/plugins/0").unwrap_or(&list)["type"].as_str()?, list["name"].as_str()) {
        ("weave-net", _) | ("bridge", Some("weave")) => Some(Network::Weave),
        ("flannel", _) | ("bridge", Some("flannel")) => Some(Network::Flannel),
        _ => None,
    }
}

fn files(dir: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path())
}

fn remove(path: &Path) -> io::Result<()> {
    or_empty(if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) })
        .map_err(about(path))
}

fn or_empty<T: Default>(outcome: io::Result<T>) -> io::Result<T> {
    outcome.or_else(
        |error| if error.kind() == ErrorKind::NotFound { Ok(T::default()) } else { Err(error) },
    )
}

fn about(path: &Path) -> impl Fn(io::Error) -> io::Error {
    move |error| io::Error::other(format!("{}: {error}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_of_k3s_is_switched_in_its_own_directories_and_left_clean() {
        let root = tempfile::tempdir().unwrap();
        let put = |path: PathBuf, text: &str| {
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        };
        let [conf, bin, runtime] =
            [K3S_CONF, K3S_BIN, K3S_RUNTIME].map(|path| root.path().join(path));
        let weft = Dirs { conf: root.path().join("conf"), bin: root.path().join("bin") };
        let find = || Cni::find(root.path(), weft.clone()).unwrap();
        put(runtime.clone(), &format!("[cni]\n  bin_dirs = [{bin:?}]\n  conf_dir = {conf:?}\n"));
        put(
            conf.join("10-flannel.conflist"),
            r#"{"name": "cbr0", "plugins": [{"type": "flannel"}]}"#,
        );
        put(bin.join("bandwidth"), "of k3s");
        put(
            weft.conf.join(CONFLIST),
            r#"{"plugins": [{"type": "weft-net"}, {"type": "bandwidth"}]}"#,
        );
        put(weft.bin.join("weft-net"), "of Weft");

        (0..2).for_each(|_| find().switch().unwrap());
        assert!(find().is_embedded());
        assert_eq!(find().other().unwrap().unwrap().1, Some(Network::Flannel));
        assert!(fs::read_to_string(conf.join(SWITCH)).unwrap().contains("10-flannel.conflist"));
        assert_eq!(fs::read(bin.join("weft-net")).unwrap(), b"of Weft");
        assert!(find().remove_old(Network::Flannel).is_err());

        put(runtime, "");
        find().switch().unwrap();
        find().remove_old(Network::Flannel).unwrap();
        let left = [&conf, &bin, &weft.conf].map(|dir| Vec::from_iter(files(dir))).concat();
        assert_eq!(left, [bin.join("bandwidth"), weft.conf.join(CONFLIST)]);
    }
}
