//! The parameters in the environment: section 2, "Parameters".

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::PathBuf;

use ipnet::IpNet;
use weft_input::{NamespaceName, PodInterface};

use super::error::{CniError, Code};
use super::version::Version;

/// The environment variable that names the command.
pub const COMMAND: &str = "CNI_COMMAND";

/// A command of the specification.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Command {
    /// Creates the interface.
    Add,
    /// Removes it.
    Del,
    /// Compares it with the result of ADD.
    Check,
    /// Releases everything that the runtime no longer knows.
    Gc,
    /// Reports whether an ADD would succeed.
    Status,
    /// Reports the supported versions.
    Version,
}

impl Command {
    /// Reads `CNI_COMMAND`.
    ///
    /// # Errors
    /// [`Code::ENVIRONMENT`] if the command is unknown.
    pub fn parse(lookup: impl Fn(&str) -> Option<String>) -> Result<Self, CniError> {
        let text = lookup(COMMAND).unwrap_or_default();
        match text.as_str() {
            "ADD" => Ok(Self::Add),
            "DEL" => Ok(Self::Del),
            "CHECK" => Ok(Self::Check),
            "GC" => Ok(Self::Gc),
            "STATUS" => Ok(Self::Status),
            "VERSION" => Ok(Self::Version),
            _ => Err(Code::ENVIRONMENT
                .with(format!("unknown CNI_COMMAND \"{text}\""))
                .details("known commands: ADD, DEL, CHECK, GC, STATUS, VERSION")),
        }
    }

    /// Checks that the requested version has this command.
    ///
    /// # Errors
    /// [`Code::VERSION`] if it does not.
    pub fn require(self, version: Version) -> Result<(), CniError> {
        let (name, since) = match self {
            Self::Add | Self::Del | Self::Version => return Ok(()),
            Self::Check => ("CHECK", Version::V0_4_0),
            Self::Gc => ("GC", Version::V1_1_0),
            Self::Status => ("STATUS", Version::V1_1_0),
        };
        if version < since {
            return Err(
                Code::VERSION.with(format!("CNI version {} has no {name}", version.as_str()))
            );
        }
        Ok(())
    }
}

/// The labels with the job and the group of an allocation of Nomad.
pub(super) const NOMAD_JOB: &str = "nomad/job";
pub(super) const NOMAD_GROUP: &str = "nomad/group";

/// The parameters of a call.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Environment {
    /// The command.
    pub command: Command,
    /// `CNI_CONTAINERID`; empty for GC, STATUS and VERSION.
    pub container: String,
    /// `CNI_IFNAME`; empty for GC, STATUS and VERSION.
    pub ifname: String,
    /// `CNI_NETNS`; always present for ADD and CHECK.
    pub netns: Option<PathBuf>,
    /// `K8S_POD_NAMESPACE` or `NOMAD_NAMESPACE` of `CNI_ARGS`.
    pub namespace: Option<String>,
    /// `K8S_POD_NAME` of `CNI_ARGS`.
    pub pod: Option<String>,
    /// `K8S_POD_UID` of `CNI_ARGS`.
    pub uid: Option<String>,
    /// `IP` of `CNI_ARGS`: the requested addresses, separated by commas.
    pub ips: Vec<IpNet>,
    /// The job and the group of Nomad in `CNI_ARGS`, as labels.
    pub nomad: BTreeMap<String, String>,
}

impl Environment {
    /// Reads the variables that `command` needs.
    ///
    /// # Errors
    /// [`Code::ENVIRONMENT`], naming every variable that is missing or invalid.
    pub fn parse(
        command: Command,
        lookup: impl Fn(&str) -> Option<String>,
    ) -> Result<Self, CniError> {
        let get = |name: &str| lookup(name).filter(|value| !value.is_empty());
        let mut environment = Self {
            command,
            container: String::new(),
            ifname: String::new(),
            netns: get("CNI_NETNS").map(PathBuf::from),
            namespace: None,
            pod: None,
            uid: None,
            ips: Vec::new(),
            nomad: BTreeMap::new(),
        };
        if matches!(command, Command::Gc | Command::Status | Command::Version) {
            return Ok(environment);
        }
        let mut errors = Vec::new();
        match get("CNI_CONTAINERID") {
            Some(id) if is_identifier(&id) => environment.container = id,
            Some(id) => errors.push(format!("invalid CNI_CONTAINERID \"{id}\"")),
            None => errors.push("CNI_CONTAINERID is missing".into()),
        }
        let needs_netns = matches!(command, Command::Add | Command::Check);
        if environment.netns.is_none() && needs_netns {
            errors.push("CNI_NETNS is missing".into());
        }
        match get("CNI_IFNAME") {
            Some(name) => match name.parse::<PodInterface>() {
                Ok(name) => environment.ifname = name.into(),
                Err(why) => errors.push(format!("invalid CNI_IFNAME {name:?}: {why}")),
            },
            None => errors.push("CNI_IFNAME is missing".into()),
        }
        // DEL does not depend on the arguments, and it must not fail for the reason that made ADD
        // fail.
        let args = get("CNI_ARGS").filter(|_| needs_netns).unwrap_or_default();
        if let Err(error) = environment.read_args(&args) {
            errors.push(error);
        }
        if errors.is_empty() {
            Ok(environment)
        } else {
            Err(Code::ENVIRONMENT.with(errors.join("; ")))
        }
    }

    /// Reads `CNI_ARGS`: `KEY=VALUE` pairs, separated by semicolons. By the runtimes' convention,
    /// an unknown key is an error unless `IgnoreUnknown` is set.
    fn read_args(&mut self, args: &str) -> Result<(), String> {
        let mut ignore_unknown = false;
        let mut unknown = Vec::new();
        for pair in args.split(';').filter(|pair| !pair.is_empty()) {
            let (key, value) = pair
                .split_once('=')
                .ok_or_else(|| format!("invalid CNI_ARGS: \"{pair}\" is not KEY=VALUE"))?;
            let filled = Some(value.to_owned()).filter(|value| !value.is_empty());
            match key {
                "IgnoreUnknown" => {
                    ignore_unknown = weft_input::switch(value) == Ok(true);
                }
                "NOMAD_JOB_ID" => {
                    // Each run of a periodic or parameterized job has the ID of that job, and a suffix.
                    let ends =
                        ["/periodic-", "/dispatch-"].into_iter().filter_map(|it| value.find(it));
                    let job = ends.min().and_then(|end| value.get(..end)).unwrap_or(value);
                    self.nomad.insert(NOMAD_JOB.into(), job.into());
                }
                "NOMAD_GROUP_NAME" => drop(self.nomad.insert(NOMAD_GROUP.into(), value.into())),
                "K8S_POD_NAMESPACE" | "NOMAD_NAMESPACE" => self.namespace = filled,
                "K8S_POD_NAME" => self.pod = filled,
                "K8S_POD_UID" => self.uid = filled,
                "IP" => {
                    let ips = value.split(',').filter(|ip| !ip.is_empty()).map(parse_ip);
                    self.ips = ips.collect::<Result<_, _>>().map_err(|_| {
                        format!("invalid CNI_ARGS: \"{pair}\" is not an IP address")
                    })?;
                }
                "K8S_POD_INFRA_CONTAINER_ID" => {}
                _ => unknown.push(key),
            }
        }
        // Podman 3 passes the container's name as its namespace.
        if self.namespace == self.pod {
            self.namespace =
                self.pod.as_deref().and_then(NamespaceName::derived_from).map(String::from);
        }
        if ignore_unknown || unknown.is_empty() {
            Ok(())
        } else {
            Err(format!("unknown CNI_ARGS: {} (IgnoreUnknown is not set)", unknown.join(", ")))
        }
    }
}

/// Returns whether the text is valid as a container's ID or a network's name: a letter or digit,
/// followed by letters, digits and `_.-`.
pub(super) fn is_identifier(text: &str) -> bool {
    text.starts_with(|first: char| first.is_ascii_alphanumeric())
        && text.chars().all(|c| c.is_ascii_alphanumeric() || "_.-".contains(c))
}

/// Parses an address, with or without a prefix length.
pub(super) fn parse_ip(text: &str) -> Result<IpNet, CniError> {
    text.parse::<IpNet>()
        .or_else(|_| text.parse::<IpAddr>().map(IpNet::from))
        .map_err(|_| Code::CONFIG.with(format!("invalid address \"{text}\" in ips")))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(command: Command, pairs: &[(&str, &str)]) -> Result<Environment, CniError> {
        Environment::parse(command, |name| {
            pairs.iter().find(|(key, _)| *key == name).map(|(_, value)| (*value).to_owned())
        })
    }

    #[test]
    fn run_of_a_nomad_job_has_the_label_of_that_job() {
        for id in [
            "report",
            "report/periodic-1790000000",
            "report/dispatch-1790000000-1a2b3c4d/periodic-1",
        ] {
            let args = format!("NOMAD_JOB_ID={id}");
            let pairs = [
                ("CNI_CONTAINERID", "c"),
                ("CNI_NETNS", "/n"),
                ("CNI_IFNAME", "eth0"),
                ("CNI_ARGS", &args),
            ];
            assert_eq!(parse(Command::Add, &pairs).unwrap().nomad[NOMAD_JOB], "report");
        }
    }

    #[test]
    fn all_variables_are_read() {
        let args = "IgnoreUnknown=1;K8S_POD_NAMESPACE=web;K8S_POD_NAME=a-1;X=y=z;K8S_POD_UID=u;\
                    IP=10.32.0.7,fd00::7/64";
        let environment = parse(
            Command::Add,
            &[
                ("CNI_CONTAINERID", "c-1.x_y"),
                ("CNI_NETNS", "/run/netns/p"),
                ("CNI_IFNAME", "eth0"),
                ("CNI_ARGS", args),
            ],
        )
        .unwrap();
        assert_eq!(environment.container, "c-1.x_y");
        assert_eq!(environment.netns, Some("/run/netns/p".into()));
        assert_eq!(environment.namespace.as_deref(), Some("web"));
        assert_eq!(environment.pod.as_deref(), Some("a-1"));
        assert_eq!(environment.uid.as_deref(), Some("u"));
        let ips = ["10.32.0.7/32", "fd00::7/64"].map(|ip| ip.parse().unwrap());
        assert_eq!(environment.ips, ips);
    }

    #[test]
    fn all_invalid_variables_are_reported_together() {
        let error = parse(
            Command::Add,
            &[("CNI_CONTAINERID", "-c"), ("CNI_IFNAME", "a/b"), ("CNI_ARGS", "XY=1")],
        )
        .unwrap_err();
        assert_eq!(error.code, Code::ENVIRONMENT);
        assert_eq!(
            error.msg,
            "invalid CNI_CONTAINERID \"-c\"; CNI_NETNS is missing; invalid CNI_IFNAME \"a/b\": \
             must be the name of an interface: 1 to 15 bytes, without a space, /, : or %; unknown CNI_ARGS: \
             XY (IgnoreUnknown is not set)"
        );
        let error = parse(Command::Check, &[("CNI_ARGS", "nonsense")]).unwrap_err();
        assert_eq!(
            error.msg,
            "CNI_CONTAINERID is missing; CNI_NETNS is missing; CNI_IFNAME is missing; \
             invalid CNI_ARGS: \"nonsense\" is not KEY=VALUE"
        );
    }

    #[test]
    fn only_add_and_check_require_a_namespace() {
        let pairs = [("CNI_CONTAINERID", "c1"), ("CNI_IFNAME", "eth0"), ("CNI_NETNS", "")];
        let of_add = [("CNI_ARGS", "nonsense")];
        assert_eq!(parse(Command::Del, &[&pairs[..], &of_add].concat()).unwrap().netns, None);
        assert!(parse(Command::Add, &pairs).is_err());
        assert!(parse(Command::Status, &[]).is_ok());
        assert!(parse(Command::Gc, &[]).is_ok());
    }

    #[test]
    fn commands_require_the_version_that_introduced_them() {
        let code = |command: Command, version| command.require(version).map_err(|error| error.code);
        assert_eq!(code(Command::Check, Version::V0_3_1), Err(Code::VERSION));
        assert_eq!(code(Command::Check, Version::V0_4_0), Ok(()));
        assert_eq!(code(Command::Status, Version::V1_0_0), Err(Code::VERSION));
        assert_eq!(code(Command::Status, Version::V1_1_0), Ok(()));
        assert_eq!(code(Command::Gc, Version::V1_0_0), Err(Code::VERSION));
        let error = Command::parse(|_| Some("add".into())).unwrap_err();
        assert_eq!(
            (error.code, error.msg.as_str()),
            (Code::ENVIRONMENT, "unknown CNI_COMMAND \"add\"")
        );
    }
}
