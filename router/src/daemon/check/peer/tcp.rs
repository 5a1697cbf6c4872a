//! Whether a listener answers this host over TCP, directly and through the proxy.

use weft_api::check::Check;
use weft_config::{PeerAddr, Proxy, ProxySetting};

use super::Caller;
use crate::daemon::links::{self, Channel, Reached};

/// Returns a check for the direct connection and for the proxy, and the full name of the peer if it answers on either.
pub(super) async fn check(
    caller: &Caller<'_>,
    url: PeerAddr,
    proxy: &ProxySetting,
) -> (Vec<Check>, Option<String>) {
    let by_proxy = async {
        Some(match proxy {
            ProxySetting::Via(proxy) => ("proxy", reach(caller, &url, Some(proxy.clone())).await),
            ProxySetting::Unusable(why) => ("proxy", Err(why.clone())),
            ProxySetting::Auto | ProxySetting::Off => return None,
        })
    };
    let (direct, by_proxy) = tokio::join!(reach(caller, &url, None), by_proxy);
    let results: Vec<_> = [("tcp", direct)].into_iter().chain(by_proxy).collect();
    let name = results.iter().find_map(|(_, result)| Some(result.as_ref().ok()?.peer.to_string()));
    let describe = |(label, result)| match result {
        Ok(Reached { peer, rtt }) => Check::ok(
            label,
            format!("{} answers at {url} after {:.1} ms", peer.short(), rtt.as_secs_f64() * 1000.0),
        ),
        Err(message) => Check::fail(label, message),
    };
    (results.into_iter().map(describe).collect(), name)
}

async fn reach(
    caller: &Caller<'_>,
    url: &PeerAddr,
    proxy: Option<Proxy>,
) -> Result<Reached, String> {
    let dial = links::dial_for(url.clone(), &caller.trust.authorities);
    let opened = links::on_streams(async move {
        dial.open_by(proxy.as_ref()).await.map_err(|it| it.to_string())
    });
    let channel = Channel::Stream(Box::new(opened.await?));
    links::reach(&caller.identity, &caller.trust, channel).await.map_err(|error| error.to_string())
}
