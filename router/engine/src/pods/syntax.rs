//! The syntax of a Pod's names, labels and ports. A Pod that breaks it would escape the policies that were meant for it.

use std::collections::{BTreeMap, BTreeSet};
use std::str::FromStr;

use ipnet::IpNet;
use weft_api::attach::{AttachRequest, Attachment, NamedPort};
use weft_api::container::Membership;
use weft_api::diagnosis::Diagnosis;
use weft_api::dns::NAME_LABEL;
use weft_api::error::ErrorBody;
use weft_api::networks::{MAX_POD_PREFIXES, check_prefix};
use weft_dns::Domain;
use weft_input::{LabelKey, LabelValue, NamespaceName, PodName, PortName};
use weft_policy::Protocol;

use super::attachments::describe_pod;
use crate::errors::invalid;

/// Refuses a request whose Pod no policy could select as its owner expects.
pub(crate) fn check_request(request: &AttachRequest, ranges: &[IpNet]) -> Result<(), ErrorBody> {
    let name = request.pod.as_deref().map_or(Ok(()), |name| parse::<PodName>("the name", name));
    name.and_then(|()| check(request.namespace.as_deref(), &request.labels, &request.ports))
        .and_then(|()| check_prefixes(&request.allowed_addresses, ranges))
        .and_then(|()| check_networks(&request.networks))
        .map_err(invalid)
}

fn check_networks(networks: &[Membership]) -> Result<(), String> {
    let mut names = BTreeSet::new();
    match networks.iter().find(|it| it.name.is_empty() || !names.insert(&it.name)) {
        Some(it) if it.name.is_empty() => Err("the name of a network is empty".to_owned()),
        Some(it) => Err(format!("the network {:?} is given twice", it.name)),
        None => Ok(()),
    }
}

/// Returns the label that gives a name to a Pod. The name may be a full one, which ends with the mesh's domain.
pub(super) fn name_label(text: &str, domain: Option<&Domain>) -> Result<String, ErrorBody> {
    let name = text.to_ascii_lowercase();
    let name = weft_dns::given_name(domain.map_or(&name, |it| it.relative(&name)));
    let name = name.map_err(|why| invalid(format!("the name {text:?} {why}")))?;
    Ok(format!("{NAME_LABEL}{name}"))
}

/// Shortens the full names among the labels of a request.
pub(crate) fn shorten_names(
    request: &mut AttachRequest,
    domain: Option<&Domain>,
) -> Result<(), ErrorBody> {
    let is_full = |name: &str| domain.is_some_and(|it| it.relative(name) != name);
    let has_full_name = |key: &String| key.strip_prefix(NAME_LABEL).is_some_and(is_full);
    let full: Vec<_> = request.labels.extract_if(.., |key, _| has_full_name(key)).collect();
    for (key, value) in full {
        request.labels.insert(name_label(key.trim_start_matches(NAME_LABEL), domain)?, value);
    }
    Ok(())
}

/// Checks the prefixes that a Pod wants to use besides its addresses.
pub(crate) fn check_prefixes(prefixes: &[IpNet], ranges: &[IpNet]) -> Result<(), String> {
    if prefixes.len() > MAX_POD_PREFIXES {
        return Err(format!(
            "a Pod can have {MAX_POD_PREFIXES} further prefixes: name fewer and larger ones"
        ));
    }
    prefixes.iter().try_for_each(|prefix| check_prefix(*prefix, ranges))
}

/// Returns a warning about a Pod that an earlier release has accepted with an invalid namespace, label or port.
pub(super) fn warning(pod: &Attachment) -> Option<Diagnosis> {
    let why = check(pod.namespace.as_deref(), &pod.labels, &pod.ports).err()?;
    let cause = format!("policies may miss {}: {why}", describe_pod(pod));
    Some(Diagnosis::new(cause).advise("attach it again"))
}

pub(super) fn check_label(key: &str, value: &str) -> Result<(), String> {
    // Names for DNS may also begin or end with an underscore.
    if key.strip_prefix(NAME_LABEL).is_none_or(|name| weft_dns::given_name(name).is_err()) {
        parse::<LabelKey>("the key", key)?;
    }
    parse::<LabelValue>(&format!("the label {key}:"), value)
}

fn check(
    namespace: Option<&str>,
    labels: &BTreeMap<String, String>,
    ports: &[NamedPort],
) -> Result<(), String> {
    namespace.map_or(Ok(()), |name| parse::<NamespaceName>("the namespace", name))?;
    labels.iter().try_for_each(|(key, value)| check_label(key, value))?;
    ports.iter().try_for_each(|NamedPort { name, port, protocol }| {
        parse::<PortName>("the port", name)?;
        match *port != 0 && Protocol::ALL.map(Protocol::as_str).contains(&protocol.as_str()) {
            true => Ok(()),
            false => Err(format!("the port {name} must have a number from 1 to 65535, and the protocol TCP, UDP or SCTP")),
        }
    })
}

fn parse<T: FromStr<Err = String>>(what: &str, text: &str) -> Result<(), String> {
    text.parse::<T>()
        .map(drop)
        .map_err(|why| format!("{what} \"{:.300}\" {why}", text.escape_debug().to_string()))
}
