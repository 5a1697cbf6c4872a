//! The parts of nftables without which Weft still works.

use weft_api::diagnosis::Diagnosis;

use crate::netfilter::transaction::{NftError, nft};

/// The actions that this kernel allows in rules. Weft assumes all of them until the kernel refuses a change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Abilities {
    /// Reset TCP connections.
    pub(crate) resets: bool,
    /// Change the bytes of a packet. Since Linux 7.1, rules in a user namespace may not.
    pub(crate) rewrites: bool,
    /// Look up routes.
    pub(crate) looks_up: bool,
    /// Translate addresses.
    pub(crate) translates: bool,
}

impl Default for Abilities {
    fn default() -> Self {
        Self { resets: true, rewrites: true, looks_up: true, translates: true }
    }
}

impl Abilities {
    /// Asks the kernel, without a change. If it refuses even an empty chain, nothing can be concluded.
    pub(crate) fn probe() -> Option<Self> {
        let accepts = |chain: &str| {
            let script = format!("table inet weft_probe {{ chain probe {{ {chain} }}; }}\n");
            let lasting = ["No such file or directory", "not permitted", "not supported"];
            match nft(&["-c", "-f", "-"], &script) {
                Ok(_) => Some(true),
                Err(NftError::Refused(why)) if lasting.iter().any(|words| why.contains(words)) => {
                    Some(false)
                }
                Err(_) => None,
            }
        };
        accepts("").filter(|works| *works)?;
        Some(Self {
            resets: accepts("meta l4proto 6 reject with tcp reset;")?,
            rewrites: accepts("udp dport set 9;")?,
            looks_up: accepts("fib saddr type local;")?,
            translates: accepts("type nat hook postrouting priority 0; masquerade;")?,
        })
    }
}

/// Returns the warning about something that does not work without [`Abilities::rewrites`].
pub(super) fn without_rewrites(effect: &str) -> Diagnosis {
    let cause = "this kernel forbids nftables to change packets in a user namespace, as in an unprivileged container";
    Diagnosis::new(format!("{effect}: {cause}"))
        .advise("run weft in a privileged container or a virtual machine")
}
