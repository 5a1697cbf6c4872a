//! [`Survey`] runs probes in a lab, and collects the facts that they show.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use weft_lab::namespace::feed;

use super::shape::describe_text;
use crate::harness::{Lab, Outcome, PATIENCE, eventually};

/// The time for which a probe is repeated after another one has timed out. The test fails anyway by then.
const SHORT_PATIENCE: Duration = Duration::from_secs(2);

/// A command of `weft`, or a request on the control socket.
#[derive(Clone, Copy)]
pub(super) struct Probe<'a> {
    /// The command line, beginning with `weft`, or the method and the path.
    call: &'a str,
    /// The standard input of a command, or the body of a request.
    input: &'a str,
    host: usize,
    /// The situation, which distinguishes probes with the same call.
    situation: &'a str,
    /// The ends of the paths of fields whose values are promised.
    pinned: &'a [&'a str],
}

/// Creates a probe for host 1.
pub(super) fn probe(call: &str) -> Probe<'_> {
    Probe { call, input: "", host: 1, situation: "", pinned: &[] }
}

impl<'a> Probe<'a> {
    pub(super) fn input(self, input: &'a str) -> Self {
        Self { input, ..self }
    }

    pub(super) fn on(self, host: usize) -> Self {
        Self { host, ..self }
    }

    pub(super) fn when(self, situation: &'a str) -> Self {
        Self { situation, ..self }
    }

    pub(super) fn pin(self, pinned: &'a [&'a str]) -> Self {
        Self { pinned, ..self }
    }

    fn is_command(&self) -> bool {
        self.call.starts_with("weft")
    }

    fn subject(&self) -> String {
        let category = if self.is_command() { "run" } else { "route" };
        match self.situation {
            "" => format!("{category} {}", self.call),
            situation => format!("{category} {} ({situation})", self.call),
        }
    }
}

/// The facts that releases promised, and those that the programs have shown so far.
pub(super) struct Survey<'a> {
    pub(super) lab: &'a Lab,
    promised: BTreeSet<String>,
    seen: BTreeSet<String>,
    /// The values of the placeholders.
    names: BTreeMap<String, String>,
    patience: Duration,
}

impl<'a> Survey<'a> {
    pub(super) fn new(lab: &'a Lab, promised: BTreeSet<String>) -> Self {
        Self { lab, promised, seen: BTreeSet::new(), names: BTreeMap::new(), patience: PATIENCE }
    }

    pub(super) fn promise(&mut self, facts: Vec<String>) {
        self.promised.extend(facts);
    }

    pub(super) fn seen(&self) -> &BTreeSet<String> {
        &self.seen
    }

    /// Returns the promised facts that no probe has shown.
    pub(super) fn gone(&self) -> impl Iterator<Item = &String> {
        self.promised.difference(&self.seen)
    }

    /// Defines the placeholder `<name>`.
    pub(super) fn define(&mut self, name: &str, value: &str) {
        self.names.insert(format!("<{name}>"), value.to_owned());
    }

    /// Replaces the placeholders in a text.
    pub(super) fn expand(&self, text: &str) -> String {
        self.names.iter().fold(text.to_owned(), |text, (name, value)| text.replace(name, value))
    }

    /// Tries each promised fact that begins with `prefix`. `holds` receives the rest of it.
    pub(super) fn try_each(&mut self, prefix: &str, holds: impl Fn(&Self, &str) -> bool) {
        let is_true = |fact: &&String| fact.strip_prefix(prefix).is_some_and(|it| holds(self, it));
        let confirmed: Vec<_> = self.promised.iter().filter(is_true).cloned().collect();
        self.seen.extend(confirmed);
    }

    /// Records observations about a subject.
    pub(super) fn record(&mut self, subject: &str, observations: Vec<String>) {
        self.add(subject, &observations);
        // A later step may depend on a missing fact, and end the test before it lists them all.
        if let Some(fact) = self.first_gone(subject) {
            println!("missing: {fact}\nobserved: {}", observations.join(", "));
        }
    }

    /// Repeats an observation until it has shown all that is promised about its subject, or the time is over.
    pub(super) fn observe(&mut self, subject: &str, observe: impl Fn(&Self) -> Vec<String>) {
        let deadline = Instant::now() + self.patience;
        let last = eventually(subject, self.patience + PATIENCE, || {
            let observations = observe(self);
            self.add(subject, &observations);
            match self.first_gone(subject) {
                Some(fact) if Instant::now() < deadline => Err(fact.clone()),
                _ => Ok(observations),
            }
        });
        if self.first_gone(subject).is_some() {
            self.patience = SHORT_PATIENCE;
        }
        self.record(subject, last);
    }

    /// Runs a probe that changes nothing. It may be repeated.
    pub(super) fn read(&mut self, probe: Probe<'_>) {
        self.observe(&probe.subject(), |survey| survey.run(probe));
    }

    /// Runs a probe once.
    pub(super) fn change(&mut self, probe: Probe<'_>) {
        self.record(&probe.subject(), self.run(probe));
    }

    /// Sends an HTTP request with curl. Returns the status and the body of the reply.
    pub(super) fn http(&self, host: usize, arguments: &[&str]) -> (String, String) {
        let curl = ["curl", "-sS", "--noproxy", "*", "--max-time", "90", "-w", "\n%{http_code}"];
        let printed = self.lab.exec(host, &[&curl, arguments].concat()).stdout;
        let (body, status) = printed.rsplit_once('\n').unwrap_or_default();
        (status.to_owned(), body.to_owned())
    }

    fn add(&mut self, subject: &str, observations: &[String]) {
        self.seen.extend(observations.iter().map(|it| format!("{subject} => {it}")));
    }

    fn first_gone(&self, subject: &str) -> Option<&String> {
        let prefix = format!("{subject} => ");
        let mut about =
            self.promised.range(prefix.clone()..).take_while(|it| it.starts_with(&prefix));
        about.find(|fact| !self.seen.contains(*fact))
    }

    fn run(&self, probe: Probe<'_>) -> Vec<String> {
        let (call, input) = (self.expand(probe.call), self.expand(probe.input));
        let words: Vec<_> = call.split(' ').collect();
        let (mut facts, printed) = if probe.is_command() {
            self.command(probe.host, &words[1..], &input)
        } else {
            self.request(probe.host, words[0], words[1], &input)
        };
        facts.extend(describe_text(&printed, probe.pinned));
        facts.extend((!input.is_empty()).then(|| input_fact(probe.input)));
        facts
    }

    fn command(&self, host: usize, arguments: &[&str], input: &str) -> (Vec<String>, String) {
        let mut command = self.lab.weft_command(host, arguments).expect("the host exists");
        let output = feed(&mut command, input.as_bytes());
        let outcome = Outcome::from(output.expect("weft starts"));
        (vec![format!("exit {}", outcome.code)], outcome.stdout)
    }

    fn request(&self, host: usize, method: &str, path: &str, body: &str) -> (Vec<String>, String) {
        let socket = self.lab.host_dir(host).join("weft.sock").display().to_string();
        let url = format!("http://localhost{path}");
        let mut arguments = vec!["--unix-socket", &socket, "-X", method, &url];
        if !body.is_empty() {
            arguments.extend(["-H", "content-type: application/json", "--data-raw", body]);
        }
        let (status, reply) = self.http(host, &arguments);
        let mut facts = vec![format!("status {status}")];
        // A body with unknown fields has the same status as one with invalid values.
        if status == "400" && !body.is_empty() && !reply.contains("deserialize") {
            facts.push("the body is decoded".to_owned());
        }
        (facts, reply)
    }
}

/// Returns the fact that names the input of a probe, on one line.
pub(super) fn input_fact(input: &str) -> String {
    format!("input {}", input.split_whitespace().collect::<Vec<_>>().join(" "))
}
