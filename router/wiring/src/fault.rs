//! Fault injection: the steps at which a test can kill the plugin.

/// The steps of an ADD at which a test can kill the plugin, in order.
pub const ADD_STEPS: [&str; 12] = [
    "vacant",
    "reserved",
    "pair",
    "sysctls",
    "addressed",
    "pod",
    "plugged",
    "port",
    "routes",
    "carrier",
    "announced",
    "wired",
];

/// The environment variable that names the step. Release builds ignore it.
#[cfg(debug_assertions)]
const VARIABLE: &str = "WEFT_CNI_FAULT";

/// Kills the process with SIGKILL, like the kernel's OOM killer, if a test asks for it at this
/// step.
#[cfg(debug_assertions)]
pub fn point(name: &str) {
    if std::env::var_os(VARIABLE).is_some_and(|wanted| wanted == name) {
        let _ = nix::sys::signal::raise(nix::sys::signal::Signal::SIGKILL);
    }
}

/// Does nothing in release builds.
#[cfg(not(debug_assertions))]
pub fn point(_name: &str) {}
