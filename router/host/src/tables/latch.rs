//! The rules that open the latches, by a bit in the mark of each packet.
//!
//! Each takes the bit from a map. In a flush, Linux 7.3 empties all maps at once, also those of the policies, but rules go on
//! running until it has removed their hooks one by one.

use weft_layout::marks::PASSED;
use weft_layout::rules::LATCH;
use weft_policy::nft::{Key, Stage, Table, Value};

use super::masquerade::UNTRANSLATED;
use crate::latches::BARE_WAY;

/// Adds the maps and the chain that [`opening`] needs.
fn add_maps(table: &mut Table) {
    let maps = [
        ("plain_marks", "mark", Value::Mark(PASSED)),
        ("other_marks", "verdict", Value::Jump("open".to_owned())),
    ];
    for (name, kind, value) in maps {
        table.add_set(name, &format!("type mark : {kind}"), []);
        for mark in [0, PASSED] {
            table.insert(name, Key::Mark(mark), Some(value.clone()));
        }
    }
    table.append("open", [format!("meta mark set meta mark | {PASSED:#x} accept")]);
}

/// Returns the rules that set the bit and accept the packet: if its mark has no other bits, and otherwise.
fn opening(condition: &str) -> [String; 2] {
    [
        format!("{condition} meta mark set meta mark map @plain_marks accept"),
        format!("{condition} meta mark & {PASSED:#x} vmap @other_marks"),
    ]
}

/// Returns the content of [`LATCH`].
pub(crate) fn latch() -> Table {
    let mut table = Table::new(&LATCH);
    add_maps(&mut table);
    // Comparing the bridge's name needs a further module. Its ports are `wv*` and `weft-*`, unlike `wlan0` or `wan`.
    let rules = opening(r#"oifname "w*" oifname != "wl*" oifname != "wa*""#);
    table.append("to_ports", rules);
    // Routing rules of other software may compare the whole mark. So its marks open the latch of the bridge as they are.
    let ([plain, other], [mask, bare_way]) = (opening("iifname \"wv*\""), BARE_WAY);
    table.append("to_host", [plain, format!("meta mark & {mask:#x} == {bare_way:#x} {other}")]);
    table
}

/// Ends the way of packets to Pods through [`UNTRANSLATED`]. With `has_latches`, they get the bit again. Bridged packets pass
/// the postrouting rules of other software after [`LATCH`], and these may replace the mark.
pub(crate) fn pass_to_pods(table: &mut Table, bridge: &str, has_latches: bool) {
    let to_bridge = format!("oifname \"{bridge}\"");
    if has_latches {
        add_maps(table);
        table.add(UNTRANSLATED, Stage::Usual, opening(&to_bridge));
    } else if table.chains.contains_key(UNTRANSLATED) {
        table.add(UNTRANSLATED, Stage::Usual, [format!("{to_bridge} return")]);
    }
}
