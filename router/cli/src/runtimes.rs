//! The part of `weft check` about Docker and Podman: whether each one that the host has can use Weft. Also `weft answer-docker`.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use futures_util::future::{Either, select};
use tokio::signal::unix::{SignalKind, signal};
use weft_api::check::Check;
use weft_api::diagnosis::Diagnosis;
use weft_docker::{Docker, Network};
use weft_input::for_shell;

use super::Failure;

/// The files by which Docker finds a plugin named weft, and the directories of netavark's plugins.
const SPECS: [&str; 2] = ["/etc/docker/plugins/weft.spec", "/usr/lib/docker/plugins/weft.spec"];
const PLUGIN_DIRS: [&str; 4] = [
    "/usr/local/libexec/netavark",
    "/usr/libexec/netavark",
    "/usr/local/lib/netavark",
    "/usr/lib/netavark",
];

/// Returns a check for each of these runtimes that is installed. `control` is the daemon's socket, and `has_cni` whether CNI is
/// set up.
pub(super) async fn check(control: &Path, has_cni: bool) -> Vec<Check> {
    let docker = if is_installed("dockerd") { Some(docker(control).await) } else { None };
    docker.into_iter().chain(is_installed("podman").then(|| podman(has_cni))).collect()
}

/// Answers Docker whenever the daemon is down, until the process is stopped.
pub(super) async fn stand_by(control: &Path) -> Result<(), Failure> {
    let served = async {
        let mut stop = signal(SignalKind::terminate())?;
        match select(Box::pin(weft_docker::stand_by(control)), Box::pin(stop.recv())).await {
            Either::Left((outcome, _)) => outcome,
            Either::Right(_) => Ok(()),
        }
    };
    served.await.map_err(|error| Failure::Failed(format!("cannot answer Docker: {error}")))
}

/// Returns whether the host has a runtime that can use Weft only through CNI. Docker has a containerd of its own.
pub(super) fn needs_cni() -> bool {
    ["kubelet", "crio", "nerdctl", "nomad", "k3s"].into_iter().any(is_installed)
}

fn is_installed(program: &str) -> bool {
    let path = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&path)
        .chain([PathBuf::from("/usr/sbin")])
        .any(|dir| dir.join(program).is_file())
}

async fn docker(control: &Path) -> Check {
    const NAME: &str = "docker";
    let address = format!("unix://{}", weft_docker::socket_path(control).display());
    let spec = SPECS.into_iter().find_map(|file| std::fs::read_to_string(file).ok());
    if spec.is_none_or(|spec| spec.trim() != address) {
        let cure =
            format!("mkdir -p /etc/docker/plugins && echo {} >{}", for_shell(address), SPECS[0]);
        return Check::warn(NAME, Diagnosis::new("Docker cannot find the driver weft").run(cure));
    }
    let docker = Docker::from_env();
    if !docker.is_running() {
        return Check::ok(NAME, "can use Weft, but does not run");
    }
    let Ok(networks) = docker.networks().await else {
        let diagnosis = Diagnosis::new("Docker does not answer").run("systemctl status docker");
        return Check::warn(NAME, diagnosis);
    };
    if let Some(Network { name, .. }) = networks.iter().find(|it| it.lacks_driver()) {
        let message = format!(
            "the network {name} has addresses of the mesh, but was created without -d weft"
        );
        let remove = format!("docker network rm {}", for_shell(name));
        return Check::fail(NAME, Diagnosis::new(message).run(remove));
    }
    let has_all = |it: &&Network| it.is_of_weft() && it.subnets().any(|it| it.prefix_len() == 0);
    if let Some(Network { name, .. }) = networks.iter().find(has_all) {
        let cause = format!(
            "Docker uses Weft on {name}, but reports the subnet 0.0.0.0/0, so tools that trust it trust everybody"
        );
        let advice =
            "create the network again, before Docker 27 with the mesh's range as its --subnet";
        return Check::warn(NAME, Diagnosis::new(cause).advise(advice));
    }
    let names = networks.iter().filter(|it| it.is_of_weft()).map(|it| it.name.as_str());
    usable(
        NAME,
        names.collect(),
        "docker network create -d weft --ipam-driver weft -o isolate=true weft",
    )
}

fn podman(has_cni: bool) -> Check {
    const NAME: &str = "podman";
    let ask = |arguments: &[&str]| {
        let output = Command::new("podman").args(arguments).stdin(Stdio::null()).output().ok()?;
        output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
    };
    let Some(info) = ask(&["info", "--format", "{{.Host.NetworkBackend}} {{.Version.Version}}"])
    else {
        return Check::warn(NAME, Diagnosis::new("Podman does not work").run("podman info"));
    };
    let (backend, version) = info.split_once(' ').unwrap_or_default();
    let number: Vec<u32> = version.split('.').map_while(|part| part.parse().ok()).collect();
    match backend {
        "cni" if has_cni => Check::ok(NAME, "uses Weft through CNI"),
        "cni" => {
            let diagnosis = Diagnosis::new("Podman uses CNI, for which Weft is not set up");
            Check::warn(NAME, diagnosis.run("weft setup-cni"))
        }
        _ if number[..] < [4, 6][..] => {
            let diagnosis =
                Diagnosis::new(format!("Podman {version} can use Weft only through CNI"));
            let fix = "set network_backend = \"cni\" in /etc/containers/containers.conf";
            Check::warn(NAME, diagnosis.advise(fix))
        }
        _ if !PLUGIN_DIRS.iter().any(|dir| Path::new(dir).join("weft").exists()) => {
            let plugin = std::env::current_exe().unwrap_or_default().with_file_name("weft-net");
            let (dir, plugin) = (PLUGIN_DIRS[0], for_shell(plugin.display()));
            let cure = format!("mkdir -p {dir} && ln -sf {plugin} {dir}/weft");
            Check::warn(NAME, Diagnosis::new("Podman cannot find the plugin weft").run(cure))
        }
        _ => {
            let networks =
                ask(&["network", "ls", "--quiet", "--filter", "driver=weft"]).unwrap_or_default();
            usable(
                NAME,
                networks.lines().collect(),
                "podman network create -d weft -o isolate=true weft",
            )
        }
    }
}

fn usable(runtime: &'static str, networks: Vec<&str>, create: &str) -> Check {
    match networks[..] {
        [] => Check::ok(runtime, format!("can use Weft after `{create}`")),
        _ => Check::ok(runtime, format!("uses Weft on {}", networks.join(", "))),
    }
}
