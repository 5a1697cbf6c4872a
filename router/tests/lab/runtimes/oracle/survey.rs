//! Asks each running container whom it resolves and reaches. The answers name no address, so those of two sites can be compared.

use std::collections::{BTreeMap, BTreeSet};
use std::thread;

use serde_json::Value;

use super::Site;
use super::scene::{entries, texts};

/// The beginning of a question for the short ID of the container whose name follows.
const ID_OF: &str = "id:";

/// The machine that stands for the Internet.
pub(super) const OUTSIDE: &str = "10.99.0.254";

/// The functions of a container's script, which take a question and its argument. Those that may wait run side by side.
const FUNCTIONS: &str = r#"
    resolve() { echo "? $1"; nslookup -type=a $2.; }
    reverse() { echo "? $1"; nslookup $2; }
    fetch() { busybox wget -T 2 -qO /dev/null http://$2/passwd && echo "! $1" & }
    visit() { busybox wget -T 2 -qO /dev/null http://$2/passwd && echo "! $1"; }
    leave() { ping -c 1 -W 2 $2 >/dev/null && echo "! $1" & }
"#;

/// The answers, as pairs of a client with its question, and one answer. A question without an answer has no pair.
pub(super) type Table = BTreeSet<(String, String)>;

/// A running container.
#[derive(Debug)]
pub(super) struct Container {
    pub(super) host: usize,
    pub(super) name: String,
    details: Value,
}

impl Container {
    fn id(&self) -> &str {
        &self.details["Id"].as_str().expect("an ID")[..12]
    }

    fn networks(&self) -> impl Iterator<Item = (&str, &Value)> {
        entries(&self.details["NetworkSettings"]["Networks"]).filter(|_| self.partner().is_none())
    }

    pub(super) fn addresses(&self) -> impl Iterator<Item = (&str, &str)> {
        let all = self.networks().filter_map(|(name, it)| Some((name, it["IPAddress"].as_str()?)));
        all.filter(|(_, address)| !address.is_empty())
    }

    fn partner(&self) -> Option<&str> {
        self.details["HostConfig"]["NetworkMode"].as_str()?.strip_prefix("container:")
    }

    /// Returns the ports of the host that lead to its server.
    fn ports(&self) -> impl Iterator<Item = &str> {
        let bindings = self.details["HostConfig"]["PortBindings"]["80/tcp"].as_array();
        bindings.into_iter().flatten().filter_map(|it| it["HostPort"].as_str())
    }
}

/// Returns the names that Docker knows for some containers, and a name that none has.
pub(super) fn names(containers: &[Container]) -> BTreeSet<String> {
    let mut names = BTreeSet::from(["nobody".to_owned()]);
    for container in containers {
        for (network, endpoint) in container.networks() {
            let own = texts(&endpoint["DNSNames"]).map(|name| match name == container.id() {
                true => format!("{ID_OF}{}", container.name),
                false => name.to_owned(),
            });
            names
                .extend(own.chain(texts(&endpoint["Aliases"]).map(|it| format!("{it}.{network}"))));
        }
    }
    names
}

impl Site<'_> {
    pub(super) fn containers(&self) -> Vec<Container> {
        let of_host = |&host: &usize| {
            let runtime = self.runtime(host);
            let all = self.machines.sh(
                host,
                &format!("{runtime} ps -q | xargs -r {runtime} inspect | jq -s 'add // []'"),
            );
            let container = move |details: Value| {
                let name =
                    details["Name"].as_str().expect("a name").trim_start_matches('/').to_owned();
                Container { host, name, details }
            };
            serde_json::from_str::<Vec<Value>>(&all).expect("JSON").into_iter().map(container)
        };
        let is_outside = |it: &Container| it.details["HostConfig"]["NetworkMode"] == "host";
        self.hosts.iter().flat_map(of_host).filter(|it| !is_outside(it)).collect()
    }

    /// Returns the answers of all containers and of a machine outside, and the number of questions.
    pub(super) fn survey(&self, names: &BTreeSet<String>) -> (Table, usize) {
        let all = self.containers();
        let addresses = all.iter().flat_map(|of| {
            of.addresses().map(move |(net, ip)| (ip, format!("{} in {net}", of.name)))
        });
        let (owners, mut table) = (addresses.collect::<BTreeMap<_, _>>(), self.subnets(&all));
        let ports = all.iter().flat_map(|of| {
            of.ports().map(|port| format!("fetch port={port} 10.99.0.{}:{port}", of.host))
        });
        let ports: Vec<_> = ports.collect();
        let clients = all.iter().map(|it| {
            let shell = format!("{} exec -i {} sh", self.runtime(it.host), it.name);
            (
                it.name.as_str(),
                it.host,
                shell,
                [ports.clone(), questions(it, &all, names), self.partner_questions(it, &all)]
                    .concat(),
            )
        });
        let clients: Vec<_> = clients
            .chain([("outside", self.outsider, "busybox sh".into(), ports.clone())])
            .collect();
        let machines = self.machines;
        let said = thread::scope(|scope| {
            let ask = |(_, host, shell, questions): &(&str, usize, String, Vec<String>)| {
                let script = format!(
                    "{shell} 2>/dev/null <<'END'\n{FUNCTIONS}{}{}\nwait\nEND",
                    super::partners::FUNCTIONS,
                    questions.join("\n")
                );
                let host = *host;
                scope.spawn(move || machines.sh(host, &script))
            };
            let asking: Vec<_> = clients.iter().map(ask).collect();
            asking
                .into_iter()
                .map(|it| it.join().expect("the container answers"))
                .collect::<Vec<_>>()
        });
        for ((client, ..), said) in clients.iter().zip(&said) {
            for (question, answer) in answers(said) {
                let answer =
                    owners.get(answer).cloned().unwrap_or_else(|| answer.to_ascii_lowercase());
                table.insert((format!("{client}:{question}"), answer));
            }
        }
        (table, clients.iter().map(|(.., questions)| questions.len()).sum())
    }
}

/// Returns the questions with their answers in the output of a script.
fn answers(said: &str) -> impl Iterator<Item = (&str, &str)> {
    let mut question = "";
    said.lines().filter_map(move |line| {
        question = line.strip_prefix("? ").unwrap_or(question);
        // The address of the name server has a port.
        let address = line.strip_prefix("Address: ").filter(|it| !it.contains(':'));
        let found = address.or(line.split_once("name = ").map(|(_, name)| name));
        line.strip_prefix("! ").map(|question| (question, "yes")).or(found.map(|it| (question, it)))
    })
}

/// Returns the commands by which a container asks for each name, each other container, and the way out.
fn questions(client: &Container, all: &[Container], names: &BTreeSet<String>) -> Vec<String> {
    let owner = all
        .iter()
        .find(|it| client.partner().is_some_and(|id| id.starts_with(it.id())))
        .unwrap_or(client);
    let mut questions = vec![format!("leave outside {OUTSIDE}")];
    for question in names {
        let of =
            question.strip_prefix(ID_OF).and_then(|name| all.iter().find(|it| it.name == name));
        let name = of.map_or(question.as_str(), Container::id);
        questions.push(format!("resolve resolve={question} {name}"));
        // This takes the C library's way, with its search list.
        questions.extend((!name.contains('.')).then(|| format!("visit fetch={question} {name}")));
    }
    for server in all.iter().filter(|it| it.name != owner.name) {
        for (network, address) in server.addresses() {
            questions.push(format!("fetch reach={} {address}", server.name));
            if owner.networks().any(|(own, _)| own == network) {
                questions.push(format!("fetch reach={}/{network} {address}", server.name));
                questions.push(format!("reverse reverse={}/{network} {address}", server.name));
            }
        }
    }
    // Those that may wait start first.
    questions.sort_by_key(|it| it.starts_with("re") || it.starts_with("visit"));
    questions
}
