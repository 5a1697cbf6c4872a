//! Names the option, the module or the package that has a missing part of the kernel.

use std::path::Path;

use weft_api::check::Check;
use weft_api::diagnosis::Diagnosis;
use weft_api::problem::Severity;
use weft_host::examine::KernelFeature;

/// Returns the check for a feature that the running kernel lacks. `unloaded` is the problem's severity if loading a
/// module may be enough. `root` is the host's root directory.
pub(super) fn lacking(
    name: &'static str,
    feature: KernelFeature,
    unloaded: Severity,
    root: &Path,
) -> Check {
    let KernelFeature { description, option, module } = feature;
    let read = |path: &str| std::fs::read_to_string(root.join(path)).unwrap_or_default();
    let release = read("proc/sys/kernel/osrelease").trim().to_owned();
    let modules = read(&format!("lib/modules/{release}/modules.dep"));
    let os = read("etc/os-release");
    let is_like = |family| os.lines().any(|line| line.starts_with("ID") && line.contains(family));
    let is_present = root.join("sys/module").join(module).exists()
        || read(&format!("lib/modules/{release}/modules.builtin"))
            .contains(&format!("/{module}.ko"));
    let is_left_out =
        read(&format!("boot/config-{release}")).contains(&format!("# {option} is not set"));
    let is_installed = modules.contains(&format!("/{module}.ko"));
    let is_wsl = release.contains("microsoft");
    let lacks = format!("the kernel lacks {description} ({option})");
    // modprobe alone would send the frames of all bridges through the firewall. A container has no other way.
    let is_own = module == "br_netfilter" && !modules.is_empty();
    let load = if is_own { "weft load-modules".to_owned() } else { format!("modprobe {module}") };
    let not_installed = |install: String| {
        let cause = format!("{lacks}, because the module {module} is not installed");
        Check::fail(name, Diagnosis::new(cause).run(format!("{install} && {load}")))
    };
    let could_be_module = !is_present && !is_left_out;
    if could_be_module && is_installed && is_own && unloaded == Severity::Warn {
        return Check::ok(name, "is installed, and weft loads it when it starts");
    }
    // A container does not see the modules of its host.
    if could_be_module && (is_installed || modules.is_empty() && !is_wsl) {
        let cause = format!("{lacks}, because the module {module} is not loaded");
        Check::of(name, unloaded, Diagnosis::new(cause).run(&load))
    } else if could_be_module && !is_wsl && (is_like("rhel") || is_like("fedora")) {
        not_installed(format!("dnf install kernel-modules-extra-{release}"))
    } else if could_be_module && !is_wsl && is_like("ubuntu") {
        not_installed(format!("apt-get install linux-modules-extra-{release}"))
    } else if is_wsl {
        let build = "build a kernel for WSL2 with this option and name it in .wslconfig";
        Check::fail(name, Diagnosis::new(lacks).advise(build).advise("use a virtual machine"))
    } else {
        Check::fail(
            name,
            Diagnosis::new(lacks).advise("boot a kernel that was built with this option"),
        )
    }
}

#[cfg(test)]
mod tests {
    use weft_api::check::{Row, State};

    use super::*;

    #[test]
    fn fix_depends_on_the_distribution_and_on_its_kernel() {
        let feature =
            KernelFeature { description: "a part", option: "CONFIG_PART", module: "part" };
        let rocky = ("etc/os-release", "ID=\"rocky\"\nID_LIKE=\"rhel centos fedora\"\n");
        let ubuntu = ("etc/os-release", "ID=ubuntu\nID_LIKE=debian\n");
        let others = ("lib/modules/6.12/modules.dep", "kernel/net/other_part.ko.xz:\n");
        let installed = (others.0, "kernel/net/part.ko.xz:\n");
        let wsl = ("proc/sys/kernel/osrelease", "6.6.87.2-microsoft-standard-WSL2\n");
        for (files, state, fix) in [
            (
                &[rocky, others][..],
                State::Fail,
                "dnf install kernel-modules-extra-6.12 && modprobe part",
            ),
            (&[ubuntu, others], State::Fail, "apt-get install linux-modules-extra-6.12"),
            (&[rocky, installed], State::Warn, "modprobe part"),
            (&[rocky], State::Warn, "modprobe part"),
            (&[others], State::Fail, "boot a kernel"),
            (&[rocky, installed, ("sys/module/part/refcnt", "1")], State::Fail, "boot a kernel"),
            (
                &[rocky, others, ("boot/config-6.12", "# CONFIG_PART is not set\n")],
                State::Fail,
                "boot a kernel",
            ),
            (&[ubuntu, wsl], State::Fail, ".wslconfig"),
        ] {
            let root = tempfile::tempdir().unwrap();
            for (path, text) in [(wsl.0, "6.12\n")].iter().chain(files) {
                let path = root.path().join(path);
                std::fs::create_dir_all(path.parent().unwrap()).unwrap();
                std::fs::write(path, text).unwrap();
            }
            let check = Row::from(lacking("test", feature, Severity::Warn, root.path()));
            assert!(
                check.state == state && check.message.contains("CONFIG_PART"),
                "{files:?}: {check:?}"
            );
            assert!(
                check.cure.as_ref().unwrap_or(&check.message).contains(fix),
                "{files:?}: {check:?}"
            );
        }
    }
}
