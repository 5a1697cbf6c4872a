//! The hosts on which rows are played.

use weft_lab::apiserver::ApiServer;
use weft_lab::namespace::feed;

use super::table::{Mode, Stage, prelude};
use crate::harness::{Lab, Outcome, binaries, repository};

/// The fields are dropped in order, so the API server ends first.
pub(super) struct Mesh {
    _server: Option<ApiServer>,
    pub(super) lab: Lab,
    pub(super) mode: Mode,
}

impl Mesh {
    pub(super) fn new(stage: Stage, hosts: usize, mode: Mode) -> Self {
        let lab = Lab::on_lan("advice", hosts);
        let server = (stage == Stage::Cluster).then(|| {
            let dir = lab.dir().join("kube");
            std::fs::create_dir(&dir).expect("the lab's directory can be written");
            let server = ApiServer::start(dir, Some(lab.namespace(1)), &lab.address(1));
            server.kubeconfig("admin");
            server.kubeconfig("weft");
            server
        });
        let mesh = Self { _server: server, lab, mode };
        let script = match stage {
            Stage::Pair | Stage::Shared => "install_all; pair",
            Stage::Bare => "install_all",
            Stage::Cluster => "install_all; cluster",
        };
        mesh.ok(1, script, &[]);
        mesh
    }

    /// Runs a script on a host, with these further variables.
    pub(super) fn run(&self, host: usize, script: &str, variables: &[(&str, &str)]) -> Outcome {
        let shell = self.lab.host_command(host, "timeout", &["300", "bash", "-c", script]);
        let mut shell = shell.expect("the host exists");
        let (weft, kubectl) = (binaries().display(), repository().join("target/apiserver"));
        let path = std::env::var("PATH").unwrap_or_default();
        shell
            .env("PATH", format!("{weft}:{}:{path}", kubectl.display()))
            .env("BASH_ENV", prelude())
            .env("LAB", self.lab.dir())
            .env("REPOSITORY", repository())
            .env("HOST", host.to_string())
            .env("NETNS", self.lab.namespace(1).trim_end_matches('1'))
            .env("SWITCH", self.lab.switch())
            .env("MODE", format!("{:?}", self.mode).to_lowercase())
            .envs(variables.iter().copied());
        feed(&mut shell, b"").expect("bash starts").into()
    }

    /// Runs a script that must succeed. Returns its output.
    pub(super) fn ok(&self, host: usize, script: &str, variables: &[(&str, &str)]) -> String {
        if script.is_empty() {
            return String::new();
        }
        let Outcome { code, stdout, stderr } = self.run(host, script, variables);
        assert_eq!(code, 0, "on host {host}: {script}\n{stdout}{stderr}");
        stdout
    }
}
