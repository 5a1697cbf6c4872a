//! Container runtimes on the hosts of a lab: containerd, and podman with its CNI backend. All of their files are in the
//! host's directory, so the machine's own runtimes are neither used nor changed.

use std::fs::{self, File};
use std::os::unix::fs::symlink;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use serde_json::json;

use crate::Lab;
use crate::namespace::{inside, run};
use crate::pods::{PLUGINS, default_conflist};
use crate::process::{PidFile, wait_until};

/// The images for containers, and for the sandboxes of Pods.
const IMAGES: [&str; 2] = ["docker.io/library/weft-lab:1", "docker.io/library/weft-pause:1"];

/// The time limit for the start of a runtime or a container.
const START: Duration = Duration::from_secs(30);

/// Runs containerd in its own mount namespace, with the directory `$1` in place of `/etc/cni` and `/opt/cni`. The
/// plugins are mounted one by one before `/opt` is hidden, because the links in `$1/bin` may point to a checkout there.
const CONTAINERD: &str = r#"
    mount -t tmpfs lab "$1/etc"
    mkdir "$1/etc/upper" "$1/etc/work"
    mount -t overlay -o "lowerdir=/etc,upperdir=$1/etc/upper,workdir=$1/etc/work" lab /etc
    mkdir -p /etc/cni
    mount --bind "$1/cni" /etc/cni
    mkdir -p "$1/opt/cni/bin"
    for plugin in "$1"/bin/*; do
        touch "$1/opt/cni/bin/${plugin##*/}"
        mount --bind "$plugin" "$1/opt/cni/bin/${plugin##*/}"
    done
    mount --rbind "$1/opt" /opt
    exec containerd --config "$1/config.toml" --log-level warn"#;

impl Lab {
    /// Starts containerd on a host and imports the images. `conflist` is its only network. It can use the CNI plugins of
    /// Weft and those of Debian.
    /// Fails if it is already running, or with the end of its log if it does not start.
    pub fn containerd(&self, host: usize, conflist: Option<&Path>) -> Result<()> {
        let dir = self.containerd_dir(host);
        ensure!(!dir.exists(), "containerd is already running on host {host}");
        for name in ["root", "state", "cni/net.d", "etc"] {
            fs::create_dir_all(dir.join(name))?;
        }
        self.link_plugins(&dir.join("bin"))?;
        let list = conflist.map_or_else(|| Ok(default_conflist().to_string()), fs::read_to_string);
        fs::write(dir.join("cni/net.d/10-weft.conflist"), list?)?;
        let path = dir.to_str().context("an ASCII path")?;
        let pause = IMAGES[1];
        let config = format!(
            r#"version = 2
root = "{path}/root"
state = "{path}/state"
oom_score = 0
disabled_plugins = ["io.containerd.snapshotter.v1.btrfs", "io.containerd.snapshotter.v1.zfs",
    "io.containerd.snapshotter.v1.aufs", "io.containerd.snapshotter.v1.devmapper", "io.containerd.internal.v1.opt"]
[grpc]
address = "{path}/containerd.sock"
[ttrpc]
address = "{path}/containerd.ttrpc.sock"
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "{pause}"
# With this, containerd also works on machines that do not allow lower values of oom_score_adj.
restrict_oom_score_adj = true
disable_apparmor = true
disable_cgroup = true
stream_server_address = "127.0.0.1"
# This is containerd's own default, which the build of Debian 13 changes.
[plugins."io.containerd.grpc.v1.cri".cni]
bin_dir = "/opt/cni/bin"
[plugins."io.containerd.grpc.v1.cri".containerd]
snapshotter = "native"
[plugins."io.containerd.grpc.v1.cri".containerd.runtimes.runc]
runtime_type = "io.containerd.runc.v2"
[plugins."io.containerd.grpc.v1.cri".containerd.runtimes.runc.options]
Root = "{path}/runc"
"#
        );
        fs::write(dir.join("config.toml"), config)?;
        // containerd passes WEFT_SOCKET on to the plugins of Pods. For other containers, ctr calls the plugins.
        let private = ["--mount", "--propagation", "private", "sh", "-euc", CONTAINERD, "sh", path];
        let mut containerd = self.host_command(host, "unshare", &private)?;
        let pid = start(&mut containerd, &dir.join("log"))?;
        let running = PidFile::new(dir.join("containerd.pid"));
        running.write(pid)?;
        let answers =
            || self.ctr_command(host, &["version"]).and_then(|mut ctr| run(&mut ctr, "")).is_ok();
        let ended = || running.running().is_none();
        if !wait_until(START, || ended() || answers()) || ended() {
            bail!("containerd on host {host}: {}", fs::read_to_string(dir.join("log"))?);
        }
        let image = self.image()?.to_string_lossy().into_owned();
        // The CRI service of containerd keeps Pods in the namespace k8s.io.
        for namespace in [self.namespace(host).as_str(), "k8s.io"] {
            let import =
                ["--namespace", namespace, "image", "import", "--snapshotter", "native", &image];
            run(&mut self.ctr_command(host, &import)?, "")?;
        }
        Ok(())
    }

    /// Returns the command that runs `ctr` in the namespaces of a host's containerd.
    /// Fails if containerd is not running.
    pub fn ctr_command(&self, host: usize, arguments: &[&str]) -> Result<Command> {
        let dir = self.containerd_dir(host);
        let pid = PidFile::new(dir.join("containerd.pid")).running();
        let pid = pid.with_context(|| format!("containerd is not running on host {host}"))?;
        let mut ctr = Command::new("nsenter");
        ctr.args(["--target", &pid.to_string(), "--mount", "--net", "--", "ctr", "--address"])
            .arg(dir.join("containerd.sock"))
            .args(["--namespace", &self.namespace(host), "--connect-timeout", "5s"])
            .args(arguments)
            .env("WEFT_SOCKET", self.host_dir(host).join("weft.sock"));
        Ok(ctr)
    }

    /// Starts a container on the mesh in the background, and returns its address. When `command` ends, `ctr` removes the
    /// container and calls the plugins with DEL.
    /// Fails with the output of `ctr` if the container gets no address.
    pub fn container(&self, host: usize, name: &str, command: &[&str]) -> Result<String> {
        let dir = self.containerd_dir(host);
        let runc = dir.join("runc").to_string_lossy().into_owned();
        let fixed = ["run", "--rm", "--cni", "--null-io", "--snapshotter", "native", "--runc-root"];
        // Without shares, the container needs no CPU controller, which a machine that is itself a container may lack.
        let own = [&runc, "--cpu-shares=0", IMAGES[0], name];
        let mut ctr = self.ctr_command(host, &[&fixed[..], &own, command].concat())?;
        let log = dir.join(format!("ctr-{name}.log"));
        let ctr_pid = PidFile::new(dir.join(format!("ctr-{name}.pid")));
        ctr_pid.write(start(&mut ctr, &log)?)?;
        let mut address = None;
        wait_until(START, || {
            let show = ["ip", "-4", "-o", "address", "show", "dev", "eth0"];
            let shown =
                self.container_command(host, name, &show).and_then(|mut ip| run(&mut ip, ""));
            let shown = shown.unwrap_or_default();
            address = shown
                .split_once("inet ")
                .and_then(|(_, rest)| Some(rest.split_once('/')?.0.to_owned()));
            address.is_some() || ctr_pid.running().is_none()
        });
        let log = || {
            format!(
                "container {name} on host {host}: {}",
                fs::read_to_string(&log).unwrap_or_default()
            )
        };
        address.with_context(log)
    }

    /// Returns a command that runs in a container.
    /// Fails if containerd is not running.
    pub fn container_command(&self, host: usize, name: &str, command: &[&str]) -> Result<Command> {
        static NUMBER: AtomicU32 = AtomicU32::new(0);
        let id = format!("e{}-{}", std::process::id(), NUMBER.fetch_add(1, Ordering::Relaxed));
        self.ctr_command(host, &[&["task", "exec", "--exec-id", &id, name], command].concat())
    }

    /// Kills a container, and waits until `ctr` has removed it and called the plugins with DEL.
    /// Fails if there is no such container, or if a plugin reports an error.
    pub fn uncontainer(&self, host: usize, name: &str) -> Result<()> {
        let dir = self.containerd_dir(host);
        run(&mut self.ctr_command(host, &["task", "kill", "--signal", "SIGKILL", name])?, "")?;
        let ctr = PidFile::new(dir.join(format!("ctr-{name}.pid")));
        ensure!(
            wait_until(START, || ctr.running().is_none()),
            "ctr of container {name} does not end"
        );
        let log = fs::read_to_string(dir.join(format!("ctr-{name}.log")))?;
        let failed =
            ["cni", "network", "plugin"].iter().any(|word| log.to_lowercase().contains(word));
        ensure!(!failed, "removing container {name} from the network failed: {log}");
        Ok(())
    }

    /// Returns the command that runs podman on a host. Its network is `weft`, and its image `localhost/weft-lab:1`.
    /// Fails if podman cannot be configured.
    pub fn podman_command(&self, host: usize, arguments: &[&str]) -> Result<Command> {
        let dir = self.host_dir(host).join("podman");
        if !dir.exists() {
            self.link_plugins(&dir.join("bin"))?;
            fs::create_dir(dir.join("net.d"))?;
            let socket = self.host_dir(host).join("weft.sock");
            let list = json!({"cniVersion": "0.4.0", "name": "weft", "plugins": [
                {"type": "weft-net", "ipMasq": true, "hairpinMode": true, "socket": socket, "capabilities": {"ips": true}},
                {"type": "portmap", "capabilities": {"portMappings": true}},
            ]});
            fs::write(dir.join("net.d/10-weft.conflist"), list.to_string())?;
            // The limits are low, because a container does not start if the machine does not allow its limits.
            let config = format!(
                r#"[network]
network_backend = "cni"
cni_plugin_dirs = ["{0}/bin"]
network_config_dir = "{0}/net.d"
default_network = "weft"
[engine]
cgroup_manager = "cgroupfs"
events_logger = "none"
runtime = "runc"
[containers]
log_driver = "k8s-file"
oom_score_adj = 0
default_ulimits = ["nofile=1024:1024", "nproc=1024:1024"]
"#,
                dir.display()
            );
            fs::write(dir.join("containers.conf"), config)?;
            run(self.podman_command(host, &["load", "-q", "-i"])?.arg(self.image()?), "")?;
        }
        let mut podman = inside(&self.namespace(host), "podman");
        podman.env("CONTAINERS_CONF", dir.join("containers.conf"));
        for (flag, name) in [
            ("--root", "root"),
            ("--runroot", "run"),
            ("--tmpdir", "tmp"),
            ("--network-config-dir", "net.d"),
        ] {
            podman.arg(flag).arg(dir.join(name));
        }
        podman.args(["--storage-driver", "vfs"]).args(arguments);
        Ok(podman)
    }

    /// Removes a host's podman containers, which calls the plugins with DEL, and their mounts.
    pub(crate) fn remove_podman(&self, host: usize) {
        let dir = self.host_dir(host).join("podman");
        if !dir.exists() {
            return;
        }
        let removed = self.podman_command(host, &["rm", "--all", "--force", "--time", "0"]);
        let _ = removed.and_then(|mut podman| run(&mut podman, ""));
        let prefix = format!("{}/", dir.display());
        let mounts = fs::read_to_string("/proc/mounts").unwrap_or_default();
        let mounts = mounts.lines().filter_map(|line| line.split(' ').nth(1));
        for mount in mounts.filter(|mount| mount.starts_with(&prefix)) {
            let _ = run(Command::new("umount").args(["-l", mount]), "");
        }
    }

    /// Removes the cgroups of a host's containers after their end. Their mounts have disappeared with their namespace.
    pub(crate) fn remove_containerd(&self, host: usize) {
        if self.containerd_dir(host).exists() {
            let (own, below) =
                (format!("*/{}", self.namespace(host)), format!("*/{}/*", self.namespace(host)));
            let groups = ["-type", "d", "(", "-path", &own, "-o", "-path", &below, ")", "-delete"];
            let _ = run(Command::new("find").arg("/sys/fs/cgroup").args(groups), "");
        }
    }

    fn containerd_dir(&self, host: usize) -> PathBuf {
        self.host_dir(host).join("containerd")
    }

    /// Creates a directory with links to the CNI plugins of Weft and of Debian. The plugin `loopback` is Weft's.
    fn link_plugins(&self, bin: &Path) -> Result<()> {
        fs::create_dir_all(bin)?;
        symlink(self.program("weft-net")?, bin.join("loopback"))?;
        let debian = PathBuf::from(PLUGINS[1]);
        let names = crate::names(&debian).into_iter().filter(|name| name != "loopback");
        let plugins = names.map(|name| debian.join(name));
        for plugin in plugins.chain([self.program("weft-net")?, self.program("weft-ipam")?]) {
            symlink(&plugin, bin.join(plugin.file_name().context("a plugin has a name")?))?;
        }
        Ok(())
    }

    /// Returns a docker-archive with both images, and creates it on first use. They contain only the machine's
    /// busybox, so nothing is downloaded.
    fn image(&self) -> Result<PathBuf> {
        let image = self.dir().join("image.tar");
        if image.exists() {
            return Ok(image);
        }
        let work = tempfile::tempdir_in(self.dir())?;
        let work = work.path();
        let root = work.join("root");
        for name in ["bin", "www", "tmp", "etc"] {
            fs::create_dir_all(root.join(name))?;
        }
        copy_with_libraries("/bin/busybox", &root).context("the image needs busybox")?;
        for applet in ["sh", "ping", "nc", "httpd", "ip", "sleep", "cat", "ls"] {
            symlink("busybox", root.join("bin").join(applet))?;
        }
        fs::write(root.join("etc/passwd"), "root:x:0:0:root:/:/bin/sh\n")?;
        fs::write(root.join("www/index.html"), "a page from a container\n")?;
        let tar = |directory: &Path, file: &Path, names: &[&str]| {
            run(Command::new("tar").arg("-C").arg(directory).arg("-cf").arg(file).args(names), "")
        };
        tar(&root, &work.join("layer.tar"), &["."])?;
        let layer = run(Command::new("sha256sum").arg(work.join("layer.tar")), "")?;
        let layer = layer.split(' ').next().unwrap_or_default();
        let architecture = match std::env::consts::ARCH {
            "x86_64" => "amd64",
            "aarch64" => "arm64",
            other => other,
        };
        let mut manifest = Vec::new();
        for (name, command) in
            IMAGES.iter().zip([json!(["/bin/sh"]), json!(["/bin/sleep", "1000000"])])
        {
            let config = json!({
                "architecture": architecture, "os": "linux",
                "config": {"Env": ["PATH=/bin"], "Cmd": command, "WorkingDir": "/"},
                "rootfs": {"type": "layers", "diff_ids": [format!("sha256:{layer}")]},
            });
            let file = format!("{}.json", manifest.len());
            fs::write(work.join(&file), config.to_string())?;
            let tag = name.trim_start_matches("docker.io/library/");
            manifest.push(json!({"Config": file, "RepoTags": [tag], "Layers": ["layer.tar"]}));
        }
        fs::write(work.join("manifest.json"), json!(manifest).to_string())?;
        let new = work.join("image.tar");
        tar(work, &new, &["manifest.json", "0.json", "1.json", "layer.tar"])?;
        fs::rename(new, &image)?;
        Ok(image)
    }
}

/// Copies a program and its shared libraries, if it has any, to the same paths below `root`.
fn copy_with_libraries(program: &str, root: &Path) -> Result<()> {
    // For a static program, ldd fails and prints no path.
    let libraries = Command::new("ldd").arg(program).output().context("ldd")?.stdout;
    let libraries = String::from_utf8_lossy(&libraries);
    for file in libraries.split_whitespace().chain([program]) {
        let Some(relative) = file.strip_prefix('/') else { continue };
        let copy = root.join(relative);
        fs::create_dir_all(copy.parent().context("a file is in a directory")?)?;
        fs::copy(file, copy).with_context(|| format!("cannot copy {file}"))?;
    }
    Ok(())
}

/// Starts a command in the background that appends its output to a log. Returns its PID.
fn start(command: &mut Command, log: &Path) -> Result<u32> {
    let log = File::options().create(true).append(true).open(log)?;
    let command = command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
    let mut child = command.process_group(0).spawn()?;
    let pid = child.id();
    // Otherwise the process would remain as a zombie after its end.
    std::thread::spawn(move || child.wait());
    Ok(pid)
}
