//! Runs a command against a cluster.

mod daemons;
mod lease;
mod objects;
mod observe;
mod pods;
mod session;
mod tasks;

use std::cell::Cell;
use std::path::PathBuf;
use std::time::Duration;

use futures_util::future::select_all;
use serde_json::json;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::timeout;
use weft_config::overrides;
use weft_diagnosis::Diagnosis;
use weft_kubernetes::Admin;

use crate::Outcome;
use crate::plan::{Goal, Step, has_left, plan};
use lease::Lease;
use session::{MOVE, OVERRIDES, Session};

/// The time for tidying up at the end. The next run does the rest.
const TIDY_TIMEOUT: Duration = Duration::from_secs(10);

/// The operator's answer to the plan.
#[derive(Debug, Clone, Copy)]
pub enum Consent {
    /// It is carried out.
    Given,
    /// It is carried out if this function, which may block, returns true.
    Ask(fn() -> bool),
    /// The command fails.
    Missing,
    /// The command ends.
    DryRun,
}

/// The options of all commands.
#[derive(Debug)]
pub struct Options {
    /// The file with the credentials, if it is not the one that `kubectl` would take.
    pub kubeconfig: Option<PathBuf>,
    /// The URL of the API server, if it differs from the one in the credentials.
    pub server: Option<String>,
    /// See [`Consent`].
    pub consent: Consent,
    /// The time for which the cluster may make no progress.
    pub timeout: Duration,
    /// Shows a line to the operator.
    pub say: fn(&str),
}

/// Checks the cluster, shows the plan, and carries it out.
///
/// # Errors
/// The text says whether anything was changed. If so, the same call continues.
pub async fn run(goal: &Goal, options: Options) -> Outcome {
    let has_begun = Cell::new(false);
    let outcome = async {
        let api = Admin::new(options.kubeconfig, options.server)?;
        let session = Session::open(api, options.timeout, options.say).await?;
        let mut lease = Lease::take(&session).await?;
        let outcome = tokio::select! {
            outcome = carry_out(&session, goal, options.consent, &has_begun) => outcome,
            why = lease.keep() => Err(why),
            outcome = interruption() => outcome,
        };
        let tidy = async {
            // The Pods of a run that has taken over must stay.
            lease.renew().await?;
            session.delete_helpers().await?;
            lease.release().await
        };
        let _ = timeout(TIDY_TIMEOUT, tidy).await;
        outcome
    };
    outcome.await.map_err(|why| match has_begun.get() {
        true => format!("stopped: {why}\nrun this command again to continue").into(),
        false => why.context("nothing was changed"),
    })
}

async fn interruption() -> Outcome {
    let kinds = [SignalKind::interrupt(), SignalKind::terminate()];
    let signals: Result<Vec<_>, _> = kinds.into_iter().map(signal).collect();
    let mut signals = signals.map_err(|error| format!("cannot handle signals: {error}"))?;
    select_all(signals.iter_mut().map(|signal| Box::pin(signal.recv()))).await;
    Err("the command was interrupted".into())
}

async fn carry_out(
    session: &Session,
    goal: &Goal,
    consent: Consent,
    has_begun: &Cell<bool>,
) -> Outcome {
    let shown = plan(&session.examine(goal).await?, goal)?;
    shown.text.iter().for_each(|line| (session.say)(line));
    match consent {
        Consent::DryRun => return Ok(()),
        Consent::Missing if shown.needs_consent => {
            return Err("add --yes to carry out this plan".into());
        }
        Consent::Ask(ask) if !shown.steps.is_empty() => {
            // The runtime would wait for one of its own threads after Ctrl-C.
            let (sender, answer) = tokio::sync::oneshot::channel();
            let _ = std::thread::Builder::new().spawn(move || sender.send(ask()));
            if answer.await != Ok(true) {
                return Err("the plan was not confirmed".into());
            }
            if plan(&session.examine(goal).await?, goal)?.steps != shown.steps {
                return Err(Diagnosis::new("the cluster has changed since the plan")
                    .advise("run this command again"));
            }
        }
        _ => {}
    }
    has_begun.set(true);
    for step in &shown.steps {
        take(session, step).await?;
    }
    Ok(())
}

async fn take(session: &Session, step: &Step) -> Outcome {
    match step {
        Step::Say(line) => {
            (session.say)(line);
            Ok(())
        }
        Step::SaveMove(moving) => session.save(MOVE, json!(moving)).await,
        Step::ForgetMove => session.api.delete(&session.config_map(MOVE)).await,
        Step::SaveOverrides(all) => {
            session.save(OVERRIDES, json!({overrides::KEY: json!(all).to_string()})).await
        }
        Step::RestartDaemons => session.restart_daemons().await,
        Step::StopDaemons => session.stop_daemons().await,
        Step::StartDaemons => session.start_daemons().await,
        Step::AwaitDaemons => session.await_daemons().await,
        Step::SetProxy(ranges) => session.set_proxy(ranges).await,
        Step::OnNodes(nodes, task) => session.on_nodes(nodes, task).await.map(drop),
        Step::TryPod { node, ranges, otherwise } => {
            let Err(why) = session.try_pod(node, ranges).await else { return Ok(()) };
            session.on_nodes(std::slice::from_ref(node), otherwise).await?;
            Err(why.context(format!("{node} keeps its network")))
        }
        Step::Drain { node, ranges, force } => session.drain(node, ranges, *force).await,
        Step::RequireLeft(nodes, ranges) => has_left(&session.observe().await?, nodes, ranges),
        Step::Halt(why) => Err(why.clone()),
        Step::DeleteOld(network, daemons) => session.delete_old(*network, daemons).await,
        Step::DeletePods(ranges) => session.delete_pods(ranges).await,
        Step::ClearNodes => session.clear_nodes().await,
        Step::DeleteWeft => session.delete_weft().await,
    }
}
