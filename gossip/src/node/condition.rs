//! The records in which nodes report their own health. They are shown to operators, and cause no event.

use bincode::{Decode, Encode};
use weft_crypto::PeerName;

use super::Node;
use crate::{
    Time, codec,
    limits::{MAX_CODE, MAX_CODES},
    record::{Content, Key, Kind},
};

/// A node's report about itself.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Condition {
    /// Whether it can serve Pods.
    pub ready: bool,
    /// The codes of its problems: lower-case ASCII letters, digits and hyphens.
    pub codes: Vec<String>,
}

/// The value of a record of [`Kind::CONDITION`].
#[derive(Debug, Encode, Decode)]
pub(super) struct ConditionRecord {
    /// The run that it describes. The next one may have a release that writes no such record.
    boot_id: u64,
    condition: Condition,
}

fn is_code(text: &str) -> bool {
    (1..=MAX_CODE).contains(&text.len())
        && text.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-'))
}

impl Content for ConditionRecord {
    fn read(value: &[u8], _: PeerName) -> Result<Self, String> {
        let record: Self = codec::decode(value).map_err(|error| error.to_string())?;
        let codes = &record.condition.codes;
        if codes.len() > MAX_CODES || !codes.iter().all(|code| is_code(code)) {
            return Err("its codes are malformed, or too many".to_owned());
        }
        Ok(record)
    }
}

impl Node {
    /// Announces this node's health, without the codes that others would refuse. The same value again has no effect.
    pub fn set_condition(&mut self, mut condition: Condition, now: Time) {
        condition.codes.retain(|code| is_code(code));
        condition.codes.truncate(MAX_CODES);
        let record = ConditionRecord { boot_id: self.config.boot_id, condition };
        self.stage_if_new(Key::of(Kind::CONDITION), Some(codec::encode(&record)));
        // The problem may be the disk for which other records wait.
        if !record.condition.codes.is_empty() {
            self.own.expedite(Kind::CONDITION);
        }
        self.settle(now);
    }

    /// Returns the boot ID in a node's records. After a start, it is the former one until the node can write its disk.
    pub fn recorded_boot_id(&self, node: PeerName) -> Option<u64> {
        Some(self.decoded.info(node)?.boot_id)
    }

    /// Returns the health that a node has reported since its last start.
    pub fn condition(&self, node: PeerName) -> Option<Condition> {
        let record = self.store.get(node, &Key::of(Kind::CONDITION))?;
        let report = record.content::<ConditionRecord>().ok()??;
        (report.boot_id == self.recorded_boot_id(node)?).then(|| report.condition.clone())
    }
}
