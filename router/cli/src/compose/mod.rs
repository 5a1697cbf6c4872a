//! `weft compose`: prints the override file that moves a Compose project to Weft.
//!
//! | module | content |
//! |---|---|
//! | `project` | the project as Compose reports it |
//! | `changes` | the changes that it needs, and notes about what cannot be carried over |
//! | `placement` | the services that run on this host |
//! | `traefik` | the labels from which Traefik learns the ports |

mod changes;
mod placement;
mod project;
#[cfg(test)]
mod tests;
mod traefik;

use std::io::IsTerminal;
use std::process::{Command, Stdio};

use ipnet::IpNet;
use weft_client::Client;
use weft_docker::Docker;

use super::args::ComposeArgs;
use super::{Failure, call, output};
use changes::Override;
use project::Project;

/// The beginning of the output. It is a valid file by itself.
const HEAD: &str = "# Moves this project to Weft. Print it again after a change of services, networks, links or ports.\nx-printed-by: weft compose\n";

pub(super) fn compose(client: &Client, args: &ComposeArgs) -> Result<(), Failure> {
    // If the output is the project's override file, the shell has just emptied it, and Compose refuses an empty file.
    let is_file = std::fs::metadata("/dev/stdout").is_ok_and(|it| it.is_file());
    output::print(if is_file { HEAD } else { "" })?;
    let mut project = read_project(args)?;
    let status = call(client.status());
    let status = if changes::needs_ranges(&project) { Some(status?) } else { status.ok() };
    let ranges: Vec<IpNet> =
        status.iter().flat_map(|it| &it.ipam.ranges).flat_map(|it| it.parse()).collect();
    if let Some(range) = ranges.iter().find(|it| it.addr().is_ipv4())
        && !call(async { Ok(Docker::from_env().accepts_routed_subnet().await) })?
    {
        project.networks.values_mut().for_each(|it| it.ipam.name_range(*range));
    }
    let mut changes = Override::new(&project, &ranges, &exposed_by_image);
    if let Err(why) = changes.place(&project, &args.services) {
        // With an empty override, Compose would start all services, on bridges.
        output::print(if is_file { "weft-compose-has-failed: run it again\n" } else { "" })?;
        return Err(Failure::Failed(why));
    }
    output::print(&format!("{}{changes}", if is_file { "" } else { HEAD }))?;
    if !std::io::stdout().is_terminal() {
        changes.notes.iter().for_each(|note| output::eprint_lines(&format!("note: {note}\n")));
    }
    Ok(())
}

fn read_project(args: &ComposeArgs) -> Result<Project, Failure> {
    let mut command = Command::new("docker");
    command.args(["compose", "--profile", "*"]);
    let files = args.files.iter().map(|it| ("--file", it.as_os_str()));
    let env_files = args.env_files.iter().map(|it| ("--env-file", it.as_os_str()));
    let name = args.project_name.iter().map(|it| ("--project-name", it.as_ref()));
    for (flag, value) in files.chain(env_files).chain(name) {
        command.arg(flag).arg(value);
    }
    let read = command.args(["config", "--format", "json"]).stdin(Stdio::inherit()).output();
    let read = read.map_err(|error| {
        Failure::Failed(format!("cannot run docker: {error}: install Docker with Compose"))
    })?;
    if !read.status.success() {
        let said = String::from_utf8_lossy(&read.stderr);
        if said.contains("weft-compose-has-failed") || said.contains("x-printed-by") {
            return Err(Failure::Failed(placement::EARLIER.to_owned()));
        }
        return Err(Failure::Failed(format!(
            "`docker compose config` failed: {}: run this in the project's directory, or name its files with --file",
            said.trim().lines().last().unwrap_or_default()
        )));
    }
    if String::from_utf8_lossy(&read.stderr).contains("multiple override files") {
        output::eprint_lines(
            "note: Compose reads only one of this project's override files: print into a file of another name, and name all files with --file\n",
        );
    }
    serde_json::from_slice(&read.stdout).map_err(|error| {
        Failure::Failed(format!("cannot read the output of `docker compose config`: {error}: use Compose 2.24.4 or later"))
    })
}

/// Returns the ports that an image exposes, such as `80/tcp`, or `None` if this host does not have it.
fn exposed_by_image(image: &str) -> Option<Vec<String>> {
    let format = "{{range $port, $_ := index .Config \"ExposedPorts\"}}{{$port}} {{end}}";
    let mut command = Command::new("docker");
    let read = command.args(["image", "inspect", "--format", format, "--", image]).output().ok()?;
    let ports = String::from_utf8_lossy(&read.stdout);
    read.status.success().then(|| ports.split_whitespace().map(str::to_owned).collect())
}
