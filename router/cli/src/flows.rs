//! `weft flows` and `weft policy suggest`.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use ipnet::IpNet;
use weft_api::flows::{End, Flow, FlowList, FlowsQuery, RunningWorkload, SuggestQuery, Suggestion};
use weft_api::path;
use weft_client::{CHANGE_TIMEOUT, Client, ClientError};

use super::args::{FlowsArgs, SuggestArgs};
use super::{Failure, call, output, render};

/// The time between two questions of `--follow`.
const INTERVAL: Duration = Duration::from_secs(2);

/// Runs `weft flows`.
pub(super) async fn flows(client: &Client, args: &FlowsArgs) -> Result<(), Failure> {
    let list = read(client, args, args.since).await?;
    if args.follow {
        follow(client, args, list).await
    } else {
        output::show(args.json, &list, render::flows::list)
    }
}

/// Prints a list, and then the growth of each count in the whole record.
async fn follow(client: &Client, args: &FlowsArgs, first: FlowList) -> Result<(), Failure> {
    let print = |flow: &Flow| match args.json {
        true => output::print_or_end(&format!("{}\n", serde_json::json!(flow))),
        false => output::print_or_end(&render::flows::line(flow)),
    };
    let counts = |list: &FlowList| {
        BTreeMap::from_iter(list.flows.iter().map(|flow| (key(flow), flow.connections)))
    };
    let mut known = if args.since.is_some() {
        counts(&read(client, args, None).await?)
    } else {
        counts(&first)
    };
    let (mut news, mut told) = (first, BTreeSet::new());
    loop {
        for gap in &news.coverage.gaps {
            // The numbers in a sentence keep growing.
            if told.insert(Vec::from_iter(
                gap.split(' ').filter(|word| word.parse::<u64>().is_err()).map(str::to_owned),
            )) {
                output::eprint_lines(&render::flows::gap(gap));
            }
        }
        for flow in &news.flows {
            if !print(flow)? {
                return Ok(());
            }
        }
        tokio::time::sleep(INTERVAL).await;
        news = read(&client.clone().patient(), args, None).await?;
        let mut present = counts(&news);
        news.flows.retain_mut(|flow| {
            flow.connections =
                flow.connections.saturating_sub(known.get(&key(flow)).copied().unwrap_or_default());
            flow.connections > 0
        });
        // The old connections of a silent node are no news when it returns.
        for (key, count) in known.into_iter().filter(|_| !news.coverage.silent_nodes.is_empty()) {
            present.entry(key).and_modify(|now| *now = count.max(*now)).or_insert(count);
        }
        known = present;
    }
}

fn key(flow: &Flow) -> impl Ord + use<> {
    (flow.from.clone(), flow.to.clone(), flow.port, flow.outcome, flow.rule.clone())
}

/// Returns the flows that pass the filters.
async fn read(
    client: &Client,
    args: &FlowsArgs,
    since_s: Option<u32>,
) -> Result<FlowList, ClientError> {
    let mut list: FlowList =
        client.post(path::FLOWS, &FlowsQuery { since_s }, CHANGE_TIMEOUT).await?;
    let is_inside = |namespace: Option<&str>| {
        args.namespace.as_deref().is_none_or(|wanted| namespace == Some(wanted))
    };
    let running = BTreeMap::from_iter(
        list.workloads.iter().map(|one| ((Some(&one.namespace), &one.name), one)),
    );
    let fits = |filter: &Option<String>, end: &End| {
        filter.as_ref().is_none_or(|text| {
            is_meant(text, end, running.get(&(end.namespace.as_ref(), &end.name)).copied())
        })
    };
    let flows = list.flows.iter().filter(|Flow { from, to, port, outcome, .. }| {
        let port = port.to_string();
        fits(&args.from, from)
            && fits(&args.to, to)
            && (fits(&args.end, from) || fits(&args.end, to))
            && [from, to].iter().any(|end| is_inside(end.namespace.as_deref()))
            && args
                .port
                .as_ref()
                .is_none_or(|wanted| port == *wanted || port.split('/').any(|part| part == wanted))
            && (args.outcome.is_empty() || args.outcome.contains(&outcome.to_string()))
    });
    let flows = Vec::from_iter(flows.cloned());
    if flows.is_empty() && !list.flows.is_empty() && !args.follow {
        output::eprint_lines(&format!("none of the {} flows passes the filters", list.flows.len()));
    }
    list.workloads.retain(|workload| is_inside(Some(&workload.namespace)));
    Ok(FlowList { flows, ..list })
}

/// Returns whether a filter names an end, its namespace, or one of its present Pods.
fn is_meant(text: &str, end: &End, running: Option<&RunningWorkload>) -> bool {
    if let Ok(wanted) = text.parse::<IpNet>().or_else(|_| text.parse::<IpAddr>().map(IpNet::from)) {
        let mut all = running
            .iter()
            .flat_map(|pods| &pods.addresses)
            .map(|address| IpNet::from(*address))
            .chain(end.addresses);
        return all.any(|block| {
            wanted.contains(&block) || block.prefix_len() > 0 && block.contains(&wanted)
        });
    }
    let namespace = end.namespace.as_deref();
    let name = text
        .split_once('/')
        .filter(|(first, _)| Some(*first) == namespace)
        .map_or(text, |(_, name)| name);
    name.eq_ignore_ascii_case(&end.name)
        || namespace == Some(text)
        || running.is_some_and(|pods| pods.names.contains(name))
}

/// Runs `weft policy suggest`.
pub(super) fn suggest(client: &Client, args: &SuggestArgs) -> Result<(), Failure> {
    let query = SuggestQuery { namespace: args.namespace.to_string(), since_s: args.since };
    let Suggestion { yaml, notes, coverage } =
        call(client.post(path::SUGGEST, &query, CHANGE_TIMEOUT))?;
    let gaps = coverage.gaps.iter().map(|gap| render::flows::gap(gap));
    let remarks = Vec::from_iter(
        gaps.chain(notes.iter().map(|note| format!("note: {}", render::clean(note)))),
    );
    let comments = String::from_iter(remarks.iter().map(|remark| format!("# {remark}\n")));
    let period = render::flows::period(&coverage);
    output::print(&format!(
        "# These policies allow the connections that were answered in {period}.\n{comments}{yaml}"
    ))?;
    // The output usually goes to a file.
    output::eprint_lines(&remarks.join("\n"));
    Ok(())
}
