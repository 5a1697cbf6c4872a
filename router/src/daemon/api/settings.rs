//! The requests that read, check and reload the settings. SIGHUP is such a request too.

use axum::extract::{Json, State};
use tracing::{info, warn};
use weft_api::error::{ErrorBody, ErrorCode};
use weft_api::settings::{CheckReply, CheckRequest, ReloadReply, Settings};
use weft_engine::Caller;

use super::{ApiError, ApiResult, CommandSender, JsonBody, invalid, unreadable};
use crate::daemon::components::Components;
use crate::daemon::reload::Reloader;
use crate::daemon::signals::Hangups;

pub(super) fn running(node: &Components) -> Settings {
    Settings {
        bridge: node.host.bridge_name().to_owned(),
        data_dir: node.store.dir().to_path_buf(),
        plain_routes: node.host.kernel_settings().is_some_and(|it| it.plain_routes),
        reload_error: node.reloader.as_ref().and_then(|reloader| reloader.failure.clone()),
    }
}

fn needs_restart(cause: &str) -> ApiError {
    ApiError(ErrorBody {
        code: ErrorCode::Conflict,
        message: format!("{cause}: restart weft instead"),
    })
}

async fn reloader(commands: &CommandSender) -> Result<Reloader, ApiError> {
    let Json(reloader) = commands.read(|node| node.reloader.clone()).await?;
    reloader.ok_or_else(|| needs_restart("the daemon's settings do not come from a regular file"))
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
    let was_on_kubernetes = reloader.running.kubernetes;
    let checked = reloader.check(None).await;
    if was_on_kubernetes && checked.as_ref().is_ok_and(|(config, _)| !config.kubernetes) {
        return Err(needs_restart(
            "on Kubernetes, the daemon has given up the capability for Docker",
        ));
    }
    let restart = move |node: &mut Components, caller: Caller<ReloadReply>| match checked {
        Ok(launch) => {
            info!("reloading the settings");
            caller.send(Ok(ReloadReply { socket: launch.0.socket.clone() }));
            // The event loop ends now, so this node answers no later request.
            node.reload = Some(Box::new(launch));
        }
        Err(problems) => {
            let errors = problems.to_string();
            node.reloader.iter_mut().for_each(|reloader| reloader.note_refusal(&errors));
            caller.send(Err(invalid(format!("{errors}; the previous settings stay in force")).0));
        }
    };
    commands.call(restart).await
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
