//! The table of names.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

use domain::base::Name;
use domain::base::name::{Label, ToLabelIter};
use ipnet::IpNet;

use crate::named::{Named, Network, Viewer, is_label};

/// The maximum number of names that are remembered after their last host has gone.
const MAX_VACANT: usize = 4096;

/// The domain of the mesh, such as `weft.internal`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Domain(String);

impl FromStr for Domain {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let text = text.trim_end_matches('.').to_ascii_lowercase();
        // Names of Pods are prepended to it. Half of the possible length is enough for both.
        if text.len() > 127 || !text.split('.').all(is_label) {
            return Err(
                "must be a domain of at most 127 letters, digits, hyphens and dots, such as weft.internal",
            );
        }
        Ok(Self(text))
    }
}

impl Domain {
    /// Returns the part of a full name that is below the domain. Other names are returned unchanged.
    pub fn relative<'a>(&self, name: &'a str) -> &'a str {
        name.strip_suffix(&self.0).and_then(|it| it.strip_suffix('.')).unwrap_or(name)
    }

    /// Returns the domains in which a Pod of this namespace looks up short names. `web` is a name that was given
    /// within the namespace, or else in the whole mesh, or else a Pod in the namespace.
    pub fn search(&self, namespace: &str) -> Vec<String> {
        let namespace = Some(namespace.to_ascii_lowercase()).filter(|it| is_label(it));
        let given =
            namespace.as_ref().filter(|it| *it != "default").map(|it| format!("{it}.{self}"));
        let pods = namespace.map(|it| format!("{it}.pod.{self}"));
        given.into_iter().chain([self.to_string()]).chain(pods).collect()
    }
}

impl fmt::Display for Domain {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// All names of a mesh. Each host has an ID of type `Id`, under which it can be replaced.
#[derive(Debug)]
pub struct Names<Id> {
    pub(crate) domain: Domain,
    /// The address ranges for whose reverse names the mesh is responsible.
    pub(crate) ranges: Vec<IpNet>,
    hosts: BTreeMap<Id, Named>,
    /// The hosts of each name. The keys have their labels in reverse order, so that names below another one follow it.
    by_name: BTreeMap<String, Vec<Id>>,
    by_address: BTreeMap<IpAddr, Vec<Id>>,
    aliases: Aliases<Id>,
    /// The keys of names that were given within a namespace, and that nobody has now. A project whose `db` is down must
    /// not resolve the name to the `db` of another project.
    vacant: BTreeSet<String>,
}

/// A name in a query, compared with the domain.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Place {
    /// It lies below the domain; its key is that of [`Names::find`].
    Inside(String),
    /// It lies below the domain, but no host can have it.
    Impossible,
    /// It lies elsewhere.
    Outside,
}

impl<Id: Ord + Clone> Names<Id> {
    /// Creates an empty table.
    pub fn new(domain: Domain, ranges: Vec<IpNet>) -> Self {
        Self {
            domain,
            ranges,
            hosts: BTreeMap::new(),
            by_name: BTreeMap::new(),
            by_address: BTreeMap::new(),
            aliases: Aliases::new(),
            vacant: BTreeSet::new(),
        }
    }

    /// Returns the domain.
    pub fn domain(&self) -> &Domain {
        &self.domain
    }

    /// Returns the address ranges of the mesh.
    pub fn ranges(&self) -> &[IpNet] {
        &self.ranges
    }

    /// Replaces or removes the host with this ID.
    pub fn set(&mut self, id: &Id, host: Option<Named>) {
        let host = host.map(|mut host| {
            host.names.retain(|name| self.can_have(name));
            host.names.iter_mut().for_each(|name| name.make_ascii_lowercase());
            host
        });
        if self.hosts.get(id) == host.as_ref() {
            return;
        }
        if let Some(old) = self.hosts.remove(id) {
            self.aliases.remove(id, &old);
            for key in old.names.iter().map(|name| key_of(name)) {
                remove(&mut self.by_name, &key, id);
                if key.matches('.').count() == 1 && self.vacant.len() < MAX_VACANT {
                    self.vacant.insert(key);
                }
            }
            for address in &old.addresses {
                remove(&mut self.by_address, address, id);
            }
        }
        let Some(host) = host else { return };
        for name in &host.names {
            let key = key_of(name);
            self.vacant.remove(&key);
            insert(&mut self.by_name, key, id);
        }
        for address in &host.addresses {
            insert(&mut self.by_address, *address, id);
        }
        self.aliases.add(id, &host);
        self.hosts.insert(id.clone(), host);
    }

    /// Returns each name with each of its addresses, sorted.
    pub fn list(&self) -> Vec<(String, IpAddr)> {
        let mut all = BTreeSet::new();
        for Named { names, addresses, .. } in self.hosts.values() {
            for name in names {
                all.extend(addresses.iter().map(|address| (self.full(name), *address)));
            }
        }
        all.into_iter().collect()
    }

    /// Returns whether a host can have this name below the domain.
    fn can_have(&self, name: &str) -> bool {
        // A name has at most 253 characters without its last dot. A query for a port has two more labels.
        name.split('.').all(is_label) && name.len() + self.domain.0.len() < 253
    }

    /// Compares a name with the domain.
    pub(crate) fn place(&self, name: &impl ToLabelIter) -> Place {
        let mut labels = labels_from_root(name);
        let is_same =
            |label: &Label, own: &str| label.as_slice().eq_ignore_ascii_case(own.as_bytes());
        if !self.domain.0.rsplit('.').all(|own| labels.next().is_some_and(|it| is_same(it, own))) {
            return Place::Outside;
        }
        let below: Option<Vec<String>> = labels.map(text_of).collect();
        below.map_or(Place::Impossible, |labels| Place::Inside(labels.join(".")))
    }

    /// Returns the key that a name without a dot has in a namespace, in the order of [`Domain::search`].
    pub(crate) fn key_in(&self, viewer: Viewer<'_>, namespace: &str, name: &str) -> Option<String> {
        let keys =
            [format!("{namespace}.{name}"), name.to_owned(), format!("pod.{namespace}.{name}")];
        keys.into_iter().find(|key| {
            let is_known = self.by_name.contains_key(key) && self.find(viewer, key).is_some();
            is_known || !viewer.is_confined() && self.vacant.contains(key)
        })
    }

    /// Returns the hosts with the name of this key. `None` means that neither this name exists nor one below it.
    pub(crate) fn find(&self, viewer: Viewer<'_>, key: &str) -> Option<Vec<&Named>> {
        let hosts = self.by_name.get(key).into_iter().flatten().filter_map(|id| self.host(id));
        let hosts: Vec<_> =
            hosts.filter(|it| key.starts_with("node.") || viewer.sees(it)).collect();
        if !hosts.is_empty() {
            return Some(hosts);
        }
        let below = format!("{key}.");
        let next = self.by_name.range(below.clone()..).next();
        let exists = key.is_empty() || next.is_some_and(|(next, _)| next.starts_with(&below));
        exists.then(Vec::new)
    }

    pub(crate) fn viewer(&self, client: IpAddr, is_host: bool) -> Viewer<'_> {
        Viewer { pod: self.hosts_at(client).find(|it| it.member.is_some()), is_host }
    }

    /// Returns the Pods that a name in lower case stands for in the client's networks, and whether that network is open. The name
    /// is an alias, or an alias with the name of its network. As with Docker, the first network that has it counts.
    pub(crate) fn find_alias(&self, viewer: Viewer<'_>, name: &str) -> Option<(Vec<&Named>, bool)> {
        let networks = viewer.pod?.networks();
        let splits = name.rmatch_indices('.').map(|(at, _)| name.split_at(at));
        std::iter::once((name, "")).chain(splits).find_map(|(alias, rest)| {
            let ids = self.aliases.0.get(alias)?;
            let is_meant = |it: &&Network| {
                rest.strip_prefix('.').is_none_or(|name| name.eq_ignore_ascii_case(&it.name))
            };
            networks.clone().filter(is_meant).find_map(|network| {
                let hosts = ids.iter().filter_map(|id| self.host(id));
                let hosts: Vec<_> = hosts.filter(|it| it.has_address_in(network)).collect();
                (!hosts.is_empty()).then_some((hosts, network.is_open))
            })
        })
    }

    fn host(&self, id: &Id) -> Option<&Named> {
        self.hosts.get(id)
    }

    /// Returns the hosts with this address.
    pub(crate) fn hosts_at(&self, address: IpAddr) -> impl Iterator<Item = &Named> {
        self.by_address.get(&address).into_iter().flatten().filter_map(|id| self.host(id))
    }

    /// Returns all addresses of the host that has this one.
    pub(crate) fn addresses_with(&self, address: IpAddr) -> Vec<IpAddr> {
        let host = self.by_address.get(&address).and_then(|ids| ids.first());
        let host = host.and_then(|id| self.hosts.get(id));
        host.map_or_else(|| vec![address], |host| host.addresses.clone())
    }

    /// Returns the complete first name of a host.
    pub(crate) fn name_of(&self, host: &Named) -> Option<Name<Vec<u8>>> {
        self.full(host.names.first()?).parse().ok()
    }

    fn full(&self, name: &str) -> String {
        format!("{name}.{}", self.domain)
    }
}

/// The hosts of each alias, in any network.
#[derive(Debug)]
struct Aliases<Id>(BTreeMap<String, Vec<Id>>);

impl<Id: Ord + Clone> Aliases<Id> {
    fn new() -> Self {
        Self(BTreeMap::new())
    }

    fn add(&mut self, id: &Id, host: &Named) {
        let aliases = host.member.iter().flat_map(|it| &it.aliases);
        aliases.for_each(|alias| insert(&mut self.0, alias.clone(), id));
    }

    fn remove(&mut self, id: &Id, host: &Named) {
        let aliases = host.member.iter().flat_map(|it| &it.aliases);
        aliases.for_each(|alias| remove(&mut self.0, alias, id));
    }
}

/// Adds a host to an index. Most keys have one host, so a sorted list takes much less memory than a set.
fn insert<K: Ord, Id: Ord + Clone>(index: &mut BTreeMap<K, Vec<Id>>, key: K, id: &Id) {
    let ids = index.entry(key).or_insert_with(|| vec![id.clone()]);
    if let Err(at) = ids.binary_search(id) {
        ids.insert(at, id.clone());
    }
}

fn remove<K: Ord, Id: Ord>(index: &mut BTreeMap<K, Vec<Id>>, key: &K, id: &Id) {
    if let Some(ids) = index.get_mut(key) {
        if let Ok(at) = ids.binary_search(id) {
            ids.remove(at);
        }
        if ids.is_empty() {
            index.remove(key);
        }
    }
}

/// Returns a name in lower case, with its labels in reverse order.
fn key_of(name: &str) -> String {
    let labels: Vec<_> = name.split('.').rev().collect();
    labels.join(".").to_ascii_lowercase()
}

/// Returns the labels of a name, beginning with the top-level domain.
pub(crate) fn labels_from_root(name: &impl ToLabelIter) -> impl Iterator<Item = &Label> {
    name.iter_labels().rev().filter(|label| !label.is_root())
}

/// Returns a label in lower case if a host can have it.
pub(crate) fn text_of(label: &Label) -> Option<String> {
    let text = std::str::from_utf8(label.as_slice()).ok()?;
    is_label(text).then(|| text.to_ascii_lowercase())
}
