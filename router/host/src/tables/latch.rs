//! The rules that open the latches, by a bit in the mark of each packet.

use weft_layout::marks::PASSED;
use weft_layout::rules::{LATCH, NAT};
use weft_policy::nft::Table;

use super::masquerade::UNTRANSLATED;

/// Returns the content of [`LATCH`].
pub(crate) fn latch() -> Table<String> {
    let mut table = Table::new(&LATCH);
    let open = format!("meta mark set meta mark | {PASSED:#x}");
    // Comparing the bridge's name needs a further module. Its ports are `wv*` and `weft-*`, unlike `wlan0` or `wan`.
    table.append("to_ports", [format!(r#"oifname "w*" oifname != "wl*" oifname != "wa*" {open}"#)]);
    // Routing rules of other software may compare the whole mark. So any mark opens the latch of the bridge itself.
    table.append("to_host", [format!("iifname \"wv*\" meta mark 0 meta mark set {PASSED:#x}")]);
    table
}

/// Returns the part of [`NAT`] that sets the bit again. Bridged packets pass the postrouting rules of other software after
/// [`LATCH`], and these may replace the mark.
pub(crate) fn latch_reminder(bridge: &str) -> Table<String> {
    let mut table = Table::new(&NAT);
    table.append(
        UNTRANSLATED,
        [format!("oifname \"{bridge}\" meta mark set meta mark | {PASSED:#x} return")],
    );
    table
}
