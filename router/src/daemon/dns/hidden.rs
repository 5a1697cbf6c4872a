//! Finds the host's name servers whose addresses the mesh has taken. Mobile carriers use all of 10.0.0.0/8.

use std::net::IpAddr;

use ipnet::IpNet;
use weft_api::diagnosis::Diagnosis;
use weft_dns::ResolvConf;

use super::watched::Watched;

/// The host's name servers, and those behind systemd-resolved.
#[derive(Debug)]
pub(super) struct HostServers {
    files: [Watched<ResolvConf>; 2],
    ranges: Vec<IpNet>,
}

impl HostServers {
    pub(super) fn new(ranges: Vec<IpNet>) -> Self {
        let files = ["/etc/resolv.conf", "/run/systemd/resolve/resolv.conf"];
        Self { files: files.map(|path| Watched::new(path.into(), ResolvConf::parse)), ranges }
    }

    /// Returns a warning if one is in the mesh's ranges. `exists` tells whether a Pod or a node has an address.
    pub(super) fn warning(&self, exists: impl Fn(IpAddr) -> bool) -> Option<Diagnosis> {
        let files = self.files.each_ref().map(Watched::get);
        files.iter().flat_map(|file| &file.servers).find_map(|(server, _)| {
            let range = self.ranges.iter().find(|range| range.contains(server) && !exists(*server))?;
            let cause = format!(
                "the host's name server {server} is in the mesh's range {range}, where no Pod or node has that address"
            );
            Some(Diagnosis::new(cause).advise("give the host another name server").advise("give the mesh another ipalloc-range"))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn server_in_the_range_is_named_unless_it_is_a_pod() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, "nameserver 10.1.0.53\nnameserver 10.44.0.53\n").unwrap();
        let files = [(); 2].map(|()| Watched::new(file.path().into(), ResolvConf::parse));
        let servers = HostServers { files, ranges: vec!["10.32.0.0/12".parse().unwrap()] };
        assert!(servers.warning(|_| false).unwrap().to_string().contains("10.44.0.53"));
        assert_eq!(servers.warning(|_| true), None);
    }
}
