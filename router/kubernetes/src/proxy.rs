//! Asks the kube-proxy of this node for its settings. Most distributions keep them in no object of the API.

use std::time::Duration;

use ipnet::IpNet;
use serde_json::Value;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

/// The default of kube-proxy's `--metrics-bind-address`.
const ADDRESS: &str = "127.0.0.1:10249";
const TIMEOUT: Duration = Duration::from_secs(5);

/// In k3s, the answer also has the settings of the other components.
const MAX_ANSWER: u64 = 1 << 20;

/// Returns the ranges by which kube-proxy recognises Pods, unless it does not answer.
pub async fn proxy_ranges() -> Option<Vec<IpNet>> {
    let mut answer = String::new();
    let ask = async {
        let mut stream = TcpStream::connect(ADDRESS).await?;
        stream.write_all(b"GET /configz HTTP/1.0\r\n\r\n").await?;
        stream.take(MAX_ANSWER).read_to_string(&mut answer).await
    };
    tokio::time::timeout(TIMEOUT, ask).await.ok()?.ok()?;
    ranges(answer.split_once("\r\n\r\n")?.1)
}

/// Releases differ in the case of the keys, and in the place of the ranges.
fn ranges(body: &str) -> Option<Vec<IpNet>> {
    let all: Value = serde_json::from_str(&body.to_ascii_lowercase()).ok()?;
    let config = all.get("kubeproxy.config.k8s.io")?;
    let goes_by_range =
        matches!(config["detectlocalmode"].as_str(), None | Some("" | "clustercidr"));
    let listed = config["detectlocal"]["clustercidrs"].as_array().into_iter().flatten();
    let texts = listed
        .chain([&config["clustercidr"]])
        .filter_map(Value::as_str)
        .flat_map(|text| text.split(','));
    Some(
        texts
            .filter_map(|text| Some(text.trim().parse::<IpNet>().ok()?.trunc()))
            .filter(|_| goes_by_range)
            .collect(),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_are_found_in_each_form() {
        let count = |config| {
            ranges(&format!(r#"{{"kubeproxy.config.k8s.io": {{{config}}}}}"#)).map(|all| all.len())
        };
        assert_eq!(count(r#""ClusterCIDR": "10.42.0.0/16,fd42::/56""#), Some(2));
        assert_eq!(
            count(
                r#""DetectLocalMode": "ClusterCIDR", "DetectLocal": {"ClusterCIDRs": ["10.42.0.0/16"]}"#
            ),
            Some(1)
        );
        assert_eq!(
            count(r#""detectLocalMode": "NodeCIDR", "clusterCIDR": "10.42.0.0/16""#),
            Some(0)
        );
        assert_eq!(ranges("404 page not found"), None);
    }
}
