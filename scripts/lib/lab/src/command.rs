//! The subcommands of `scripts/lab`.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, bail};
use nix::sys::signal::Signal;

use crate::{Cut, Lab, Underlay};

/// The help text.
pub const USAGE: &str = "\
Creates hosts on one machine, to run Weft on. Each host is a network namespace. All are connected to one underlay:
a routed Internet (203.0.113.0/24 and 3fff:99::/64), or with --lan one link (10.99.0.0/24 and fd99::/64).

Usage: scripts/lab [--tag TAG] COMMAND [ARGUMENT...]

The lab
  up N [SHAPE] [--lan]       creates the hosts h1 to hN. Several labs can run at the same time, with different tags
  down                       ends all processes of the lab and removes it
  status                     shows the hosts and Pods of the lab
  list                       prints the tags of all labs
  reap                       removes the labs whose owner has ended (see WEFT_LAB_OWNER)
  shape SHAPE                sets the hosts that can reach each other:
                               mesh       all
                               line, ring only neighbours
                               star       only h1 and each other host
                               lossy[=P]  all, but P per cent of the packets are lost (default: 5)
                               two-sites-nat[=KIND,KIND]  all, with h2 and h3 behind NATs (default: restricted)
  nat I KIND                 puts host I behind a NAT: cone, restricted, symmetric, cloud or none. Use it before you
                             start anything on the host
  renumber I                 changes the outside address of the NAT, which then forgets its connections
  partition GROUP...         separates groups of hosts, for example: partition 1,2 3
  cut I J [--one-way] [--data] [--vxlan] [--routes] [--over N]
                             drops all packets between two hosts. With --one-way only those from I to J, with --data
                             only UDP packets that are not QUIC, with --vxlan only VXLAN packets, with --routes only
                             those from the addresses of Pods, with --over only those longer than N bytes
  heal                       ends all partitions and cuts

Hosts
  launch I [ARGUMENT...]     starts `weft launch`. hN stands for the address of a host: launch 2 h1 --log-level debug
  run I [ARGUMENT...]        does the same in the foreground
  ready I...                 waits until the hosts can serve Pods
  weft I ARGUMENT...         runs weft against the daemon of a host, for example: weft 1 status
  log I                      prints the daemon's log
  kill I [-SIGNAL]           ends the daemon (default: -TERM)
  exec I COMMAND...          runs a command on a host

Pods
  pod I NAME [CONFLIST]      creates a Pod with the CNI plugin and prints its address
  unpod I NAME               removes a Pod
  podexec I NAME COMMAND...  runs a command in a Pod
  podcheck I NAME            calls the CNI plugin with CHECK
  pods                       lists all Pods
  pingall [SECONDS]          sends a ping from each Pod to each other one (default timeout: 3)

Containers
  containerd I [CONFLIST]    starts a separate containerd on a host
  container I NAME CMD...    runs a container on the mesh and prints its address
  uncontainer I NAME         ends a container
  containerexec I NAME CMD.. runs a command in a container
  ctr I ARGUMENT...          runs ctr on a host
  podman I ARGUMENT...       runs podman on a host, with the CNI backend, the network weft and the image
                             localhost/weft-lab:1

Environment
  WEFT_BIN_DIR               the directory with weft and weft-net
  WEFT_LAB_TAG               the default of --tag
  WEFT_LAB_OWNER             the ID of a process. When it has ended, `reap` removes the lab
  WEFT_LAB_NAMESPACE         the namespace of the Pods that `pod` creates (default: default)
";

/// The result of a subcommand.
#[derive(Debug)]
pub enum Done {
    /// Text for standard output, which may be empty.
    Print(String),
    /// A program that must run now, with the input and output of the caller.
    Run(Command),
}

impl Lab {
    /// Executes a subcommand. Returns `None` if it is unknown, or has a wrong number of arguments.
    /// Fails if an argument is invalid, and in the cases of the method with the same name.
    pub fn execute(&self, command: &str, arguments: &[&str]) -> Result<Option<Done>> {
        let program = match (command, arguments) {
            ("run", [at, rest @ ..]) => self.launch_command(host(at)?, rest),
            ("weft", [at, rest @ ..]) => self.weft_command(host(at)?, rest),
            ("exec", [at, program, rest @ ..]) => self.host_command(host(at)?, program, rest),
            ("podexec", [at, pod, program, rest @ ..]) => {
                self.pod_command(host(at)?, pod, program, rest)
            }
            ("containerexec", [at, name, rest @ ..]) => {
                self.container_command(host(at)?, name, rest)
            }
            ("ctr", [at, rest @ ..]) => self.ctr_command(host(at)?, rest),
            ("podman", [at, rest @ ..]) => self.podman_command(host(at)?, rest),
            _ => return Ok(self.print(command, arguments)?.map(Done::Print)),
        };
        Ok(Some(Done::Run(program?)))
    }

    /// Executes a subcommand that prints text, or nothing.
    fn print(&self, command: &str, arguments: &[&str]) -> Result<Option<String>> {
        let mut text = String::new();
        match (command, arguments) {
            ("up", [hosts, rest @ ..]) => {
                let (shape, underlay) = match rest {
                    [shape @ .., "--lan"] => (shape, Underlay::Lan),
                    shape => (shape, Underlay::Internet),
                };
                if shape.len() > 1 {
                    return Ok(None);
                }
                let owner = std::env::var("WEFT_LAB_OWNER").ok().map(|pid| pid.parse());
                self.up(hosts.parse()?, underlay, owner.transpose()?)?;
                shape.iter().try_for_each(|shape| self.shape(shape.parse()?))?;
            }
            ("down", []) => self.down(),
            ("status", []) => text = self.status()?,
            ("list", []) => text = Self::list().iter().map(|tag| format!("{tag}\n")).collect(),
            ("reap", []) => Self::reap(),
            ("shape", [shape]) => self.shape(shape.parse()?)?,
            ("nat", [at, kind]) => self.nat(host(at)?, kind.parse()?)?,
            ("renumber", [at]) => text = self.renumber(host(at)?)? + "\n",
            ("partition", [_, ..]) => {
                let group = |group: &&str| group.split(',').map(host).collect();
                self.partition(&arguments.iter().map(group).collect::<Result<Vec<Vec<_>>>>()?)?;
            }
            ("cut", [from, to, flags @ ..]) => self.cut(host(from)?, host(to)?, cut(flags)?)?,
            ("heal", []) => self.heal()?,
            ("launch", [at, rest @ ..]) => self.launch(host(at)?, rest)?,
            ("ready", [_, ..]) => arguments.iter().try_for_each(|at| self.ready(host(at)?))?,
            ("log", [at]) => text = self.log(host(at)?),
            ("kill", [at, name @ ..]) if name.len() < 2 => {
                self.kill(
                    host(at)?,
                    name.first().map_or(Ok(Signal::SIGTERM), |name| signal(name))?,
                )?;
            }
            ("pod", [at, name, list @ ..]) if list.len() < 2 => {
                text = self.pod(host(at)?, name, list.first().map(Path::new))? + "\n";
            }
            ("unpod", [at, name]) => self.unpod(host(at)?, name)?,
            ("podcheck", [at, name]) => self.podcheck(host(at)?, name)?,
            ("pods", []) => {
                for (host, name, address) in self.pods() {
                    text += &format!("{host} {name} {address}\n");
                }
            }
            ("pingall", []) => text = self.pingall(3)?,
            ("pingall", [seconds]) => text = self.pingall(seconds.parse()?)?,
            ("containerd", [at, list @ ..]) if list.len() < 2 => {
                self.containerd(host(at)?, list.first().map(Path::new))?;
            }
            ("container", [at, name, program @ ..]) if !program.is_empty() => {
                text = self.container(host(at)?, name, program)? + "\n";
            }
            ("uncontainer", [at, name]) => self.uncontainer(host(at)?, name)?,
            _ => return Ok(None),
        }
        Ok(Some(text))
    }
}

/// Parses the number of a host, such as 2 or h2.
fn host(text: &str) -> Result<usize> {
    let number = text.strip_prefix('h').unwrap_or(text).parse();
    number.with_context(|| format!("'{text}' is not a host; hosts are 1, 2, .. or h1, h2, .."))
}

/// Parses a signal, such as -9, -KILL or KILL.
fn signal(text: &str) -> Result<Signal> {
    let name = text.trim_start_matches('-');
    let signal = match name.parse::<i32>() {
        Ok(number) => Signal::try_from(number),
        Err(_) => format!("SIG{name}").parse(),
    };
    signal.with_context(|| format!("'{text}' is not a signal"))
}

fn cut(flags: &[&str]) -> Result<Cut> {
    Ok(match flags {
        [] => Cut::default(),
        ["--one-way", rest @ ..] => Cut { one_way: true, ..cut(rest)? },
        ["--data", rest @ ..] => Cut { data: true, ..cut(rest)? },
        ["--routes", rest @ ..] => Cut { routes: true, ..cut(rest)? },
        ["--vxlan", rest @ ..] => Cut { vxlan: true, ..cut(rest)? },
        ["--over", bytes, rest @ ..] => {
            let bytes = bytes.parse().context("cut: --over takes a number of bytes")?;
            Cut { over: Some(bytes), ..cut(rest)? }
        }
        [other, ..] => bail!("cut: unknown flag {other}"),
    })
}
