//! The requests that read, check and reload the settings. SIGHUP is such a request too.

use axum::extract::{Json, State};
use tracing::{info, warn};
use weft_api::error::{ErrorBody, ErrorCode};
use weft_api::settings::{CheckReply, CheckRequest, ReloadReply, Settings};
use weft_config::Config;
use weft_crypto::Secrets;
use weft_engine::Caller;

use super::{ApiError, ApiResult, CommandSender, JsonBody, invalid, unreadable};
use crate::daemon::components::Components;
use crate::daemon::preflight::is_same_file;
use crate::daemon::reload::{Launch, Reloader};
use crate::daemon::signals::Hangups;

pub(super) fn running(node: &Components) -> Settings {
    Settings {
        bridge: node.host.bridge_name().to_owned(),
        data_dir: node.store.dir().to_path_buf(),
        plain_routes: node.host.kernel_settings().is_some_and(|it| it.plain_routes),
        reload_error: node.reloader.as_ref().and_then(|reloader| reloader.failure.clone()),
    }
}

fn conflict(message: &str) -> ErrorBody {
    ErrorBody { code: ErrorCode::Conflict, message: message.to_owned() }
}

async fn reloader(commands: &CommandSender) -> Result<Reloader, ApiError> {
    let Json(reloader) = commands.read(|node| node.reloader.clone()).await?;
    let why = "the daemon's settings do not come from a regular file: restart weft instead";
    reloader.ok_or_else(|| ApiError(conflict(why)))
}

pub(super) async fn check(
    State(commands): State<CommandSender>,
    request: JsonBody<CheckRequest>,
) -> ApiResult<CheckReply> {
    let Json(CheckRequest { draft }) = request.map_err(unreadable)?;
    let checked = reloader(&commands).await?.check(draft).await;
    Ok(Json(CheckReply { errors: checked.err().map(|problems| problems.0).unwrap_or_default() }))
}

pub(super) async fn reload(State(commands): State<CommandSender>) -> ApiResult<ReloadReply> {
    let reloader = reloader(&commands).await?;
    let running = reloader.running.clone();
    let checked = reloader.check(None).await;
    let restart = move |node: &mut Components, caller: Caller<ReloadReply>| {
        let launch = checked.map_err(|problems| {
            let errors = problems.to_string();
            node.reloader.iter_mut().for_each(|reloader| reloader.note_refusal(&errors));
            invalid(format!("{errors}; the previous settings stay in force")).0
        });
        caller.send(launch.and_then(|launch| {
            if let Some(why) = obstacle(node, &running, &launch) {
                node.reloader.iter_mut().for_each(|reloader| reloader.note_obstacle(why));
                return Err(conflict(why));
            }
            info!("reloading the settings");
            let socket = launch.0.socket.clone();
            // The event loop ends now, so this node answers no later request.
            node.reload = Some(Box::new(launch));
            Ok(ReloadReply { socket })
        }));
    };
    commands.call(restart).await
}

/// Returns why a reload must not apply settings with which a start would succeed.
fn obstacle(
    node: &Components,
    running: &Config,
    (config, secrets): &Launch,
) -> Option<&'static str> {
    let trust = node.engine.gossip().trust();
    let is_foreign = |secrets: &Secrets| {
        !secrets.iter().any(|secret| trust.authorities.contains(&secret.authority().key()))
    };
    // Only a connection shows that the running secret is that of the mesh.
    let uses_secret = !trust.is_locked() && node.engine.mesh.links().next().is_some();
    if node.engine.is_resetting() {
        Some("this node is leaving the mesh: try again when that has ended")
    } else if running.kubernetes && !config.kubernetes {
        Some(
            "on Kubernetes, the daemon has given up the capability for Docker: restart weft instead",
        )
    } else if !is_same_file(&running.data_dir, &config.data_dir) {
        Some(
            "with another data-dir, this node would lose its identity and its Pods: stop weft, move the directory, and start weft",
        )
    } else if uses_secret && secrets.as_ref().is_some_and(is_foreign) {
        Some(
            "the secret is not that of the connected nodes: copy theirs here and reload again, or restart weft if they get the new one too",
        )
    } else {
        None
    }
}

/// Reloads the settings at each SIGHUP.
pub(in crate::daemon) fn reload_on_hangup(commands: CommandSender) -> std::io::Result<()> {
    let mut hangups = Hangups::new()?;
    tokio::spawn(async move {
        // After a success, further signals wait for the next node.
        while hangups.next().await.is_ok()
            && let Err(ApiError(error)) = reload(State(commands.clone())).await
        {
            warn!("cannot reload the settings: {}", error.message);
        }
    });
    Ok(())
}
