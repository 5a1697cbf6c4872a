//! Plays a row: provokes its problem, follows the advice that Weft gives, and waits until the problem is gone.

use serde_json::Value;

use super::mesh::Mesh;
use super::table::{Row, Step};
use crate::harness::{Outcome, PATIENCE, eventually};

/// A message of Weft, and the commands in it.
#[derive(Debug)]
struct Advice {
    message: String,
    commands: Vec<String>,
}

impl Advice {
    fn of_text(message: &str) -> Self {
        Self { message: message.to_owned(), commands: quoted(message).map(str::to_owned).collect() }
    }

    fn of_problem(problem: &Value) -> Self {
        let whole = Self::of_text(problem["message"].as_str().expect("a problem has a message"));
        let Some(fixes) = problem["fixes"].as_array() else { return whole };
        let commands = fixes.iter().flat_map(|fix| match fix["command"].as_str() {
            Some(command) => vec![command.to_owned()],
            None => Self::of_text(fix["text"].as_str().expect("a fix has a text")).commands,
        });
        Self { commands: commands.collect(), ..whole }
    }

    /// Returns the command line of a step.
    fn command(&self, step: &Step) -> Option<String> {
        let command = self.commands.get(step.run? - 1);
        let mut command = command.unwrap_or_else(|| panic!("no such command in {self:?}")).clone();
        for (placeholder, value) in &step.fill {
            let is_placeholder = !placeholder.contains(char::is_lowercase);
            assert!(is_placeholder && command.contains(placeholder), "{placeholder} in {command}");
            command = command.replace(placeholder, value);
        }
        Some(
            format!("{command} {}", step.add)
                .replace("--secret-file FILE", "--secret-file $SECRET"),
        )
    }
}

/// Returns the parts of a text that are in backticks.
pub(super) fn quoted(text: &str) -> impl Iterator<Item = &str> {
    text.split('`').skip(1).step_by(2)
}

pub(super) fn play(row: &Row, mesh: &Mesh) {
    let patience = if row.slow { 6 * PATIENCE } else { 2 * PATIENCE };
    mesh.ok(row.host, &row.provoke, &[]);
    let advice = eventually("the problem", patience, || observe(row, mesh));
    println!("  {}", advice.message.trim_end());
    follow(row, mesh, advice);
    let then = row.then.as_deref().or(row.command.as_deref()).unwrap_or("healthy");
    eventually("the effect of the advice", patience, || {
        let Outcome { code, stdout, stderr } = mesh.run(row.host, then, &[]);
        let output = stdout + &stderr;
        let is_solved = code == 0 && (row.text.is_empty() || !output.contains(&row.text));
        is_solved.then_some(()).ok_or(format!("{then}: {output}"))
    });
    if row.code.is_some() {
        eventually("the end of the problem", patience, || {
            let problems = problems(row, mesh)?;
            let left = problems.iter().find(|problem| has_code(row, problem));
            left.map_or(Ok(()), |problem| Err(problem.to_string()))
        });
    }
    mesh.ok(row.host, &row.tidy, &[]);
}

fn problems(row: &Row, mesh: &Mesh) -> Result<Vec<Value>, String> {
    let status = mesh.lab.status(row.host)?;
    let problems = status["problems"].as_array().ok_or_else(|| status.to_string())?;
    Ok(problems.iter().chain(status["notes"].as_array().into_iter().flatten()).cloned().collect())
}

fn has_code(row: &Row, problem: &Value) -> bool {
    problem["code"].as_str() == row.code.as_deref()
}

/// Returns the message of a row, or what Weft says instead.
fn observe(row: &Row, mesh: &Mesh) -> Result<Advice, String> {
    if let Some(command) = &row.command {
        let Outcome { stdout, stderr, .. } = mesh.run(row.host, command, &[]);
        let output = stdout + &stderr;
        let line = output.lines().rfind(|line| line.contains(&row.text));
        return line.map(Advice::of_text).ok_or(output);
    }
    let problems = problems(row, mesh)?;
    let mut all = problems.iter().filter(|problem| has_code(row, problem)).map(Advice::of_problem);
    let found = all.find(|advice| advice.message.contains(&row.text));
    found.ok_or_else(|| Value::from(problems).to_string())
}

fn follow(row: &Row, mesh: &Mesh, mut advice: Advice) {
    let applies = |step: &&Step| step.only.is_none_or(|mode| mode == mesh.mode);
    let steps: Vec<_> = row.follow.iter().filter(applies).collect();
    assert!(!steps.is_empty(), "the row follows no advice");
    let mut output = String::new();
    for step in steps {
        assert!(step.says.is_some() || step.run.is_some(), "{step:?} does not rest on the advice");
        let host = step.host.unwrap_or(row.host);
        if step.next {
            advice = Advice::of_text(&output);
        }
        if let Some(words) = &step.says {
            assert!(advice.message.contains(words), "no \"{words}\" in {advice:?}");
        }
        if let Some(command) = advice.command(step) {
            println!("  h{host}$ {command}");
            output = mesh.ok(host, &command, &[]);
        }
        if let Some(part) = &step.shows {
            assert!(output.contains(part), "no \"{part}\" in {output}");
        }
        mesh.ok(host, &step.script, &[("ADVICE", &advice.message), ("OUTPUT", output.trim_end())]);
    }
}
