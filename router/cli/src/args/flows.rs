//! The arguments of `weft flows` and `weft policy suggest`.

use clap::Args;
use weft_input::NamespaceName;

#[derive(Debug, Args)]
pub(crate) struct FlowsArgs {
    /// Only flows from or to this end
    #[arg(value_name = "END")]
    pub(crate) end: Option<String>,
    /// Only flows with an end in this namespace or Compose project
    #[arg(short, long, value_name = "NAMESPACE")]
    pub(crate) namespace: Option<NamespaceName>,
    /// Only flows from this end
    #[arg(long, value_name = "END")]
    pub(crate) from: Option<String>,
    /// Only flows to this end
    #[arg(long, value_name = "END")]
    pub(crate) to: Option<String>,
    /// Only flows to this port, such as 53, 53/udp or icmp
    #[arg(long, value_name = "PORT", value_parser = port)]
    pub(crate) port: Option<String>,
    /// Only flows with these outcomes
    #[arg(long, value_name = "OUTCOME,..", value_delimiter = ',', value_parser = ["answered", "unanswered", "denied"])]
    pub(crate) outcome: Vec<String>,
    /// Only this last period, such as 10m [default: the last day]
    #[arg(long, value_name = "TIME", value_parser = period)]
    pub(crate) since: Option<u32>,
    /// Continue with new connections until interrupted
    #[arg(short, long)]
    pub(crate) follow: bool,
    /// Print JSON: an object, or with --follow one flow per line
    #[arg(long)]
    pub(crate) json: bool,
}

#[derive(Debug, Args)]
pub(crate) struct SuggestArgs {
    /// Namespace, or name of the Compose project
    pub(crate) namespace: NamespaceName,
    /// Use only this last period, such as 10m [default: the last day]
    #[arg(long, value_name = "TIME", value_parser = period)]
    pub(crate) since: Option<u32>,
}

fn period(text: &str) -> Result<u32, &'static str> {
    Ok(crate::parse::lifetime(text)?.as_secs().try_into().unwrap_or(u32::MAX))
}

/// Returns a port as flows show it, or only its number or protocol.
fn port(text: &str) -> Result<String, &'static str> {
    let text = text.to_ascii_lowercase();
    let (number, rest) = text.split_at(text.find('/').unwrap_or(text.len()));
    match (number.parse::<u16>(), rest) {
        (Ok(number), "" | "/tcp" | "/udp" | "/sctp") => Ok(format!("{number}{rest}")),
        _ if ["tcp", "udp", "sctp", "icmp"].contains(&&*text) => Ok(text),
        _ => Err("must be a number up to 65535, a protocol, or both, such as 53, icmp or 53/udp"),
    }
}
