//! The rights of members, and their encoding in permits.

use std::collections::BTreeSet;

/// The rights of a member. The authority signs them, and the other nodes enforce them.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Rights {
    /// Whether the member may write NetworkPolicies and Namespaces for the whole mesh.
    pub policies: bool,
    /// Whether it may send packets from addresses outside the mesh.
    pub outside_sources: bool,
    /// The namespaces of its Pods; `None` allows all.
    pub namespaces: Option<BTreeSet<String>>,
    /// Its only nickname. If this is empty, it may use any.
    pub nickname: String,
}

impl Rights {
    /// The rights of a node that knows the secret.
    pub const ALL: Self =
        Self { policies: true, outside_sources: true, namespaces: None, nickname: String::new() };

    /// The rights of a member whose certificate has not arrived yet.
    pub const NONE: Self = Self {
        policies: false,
        outside_sources: false,
        namespaces: Some(BTreeSet::new()),
        nickname: String::new(),
    };

    /// The maximum length of the nickname, in bytes.
    pub const MAX_NICKNAME: usize = 63;

    /// The maximum length of all namespaces, with one byte more for each.
    pub const MAX_NAMESPACES: usize = 900;

    /// Returns whether the member may have Pods in a namespace.
    pub fn allows_namespace(&self, namespace: &str) -> bool {
        self.namespaces.as_ref().is_none_or(|allowed| allowed.contains(namespace))
    }

    /// Returns whether the member's namespaces or source addresses are limited. The first release cannot read such rights.
    pub fn has_limits(&self) -> bool {
        !self.outside_sources || self.namespaces.is_some()
    }

    /// Shortens the nickname, and leaves out the namespaces that cannot be encoded.
    pub(crate) fn shorten(&mut self) {
        self.nickname.truncate(self.nickname.floor_char_boundary(Self::MAX_NICKNAME));
        let mut length = 0;
        if let Some(namespaces) = &mut self.namespaces {
            namespaces.retain(|namespace| {
                length += namespace.len() + 1;
                length <= Self::MAX_NAMESPACES && !namespace.contains(END)
            });
        }
    }
}

impl Default for Rights {
    /// Returns all rights except that to write policies.
    fn default() -> Self {
        Self { policies: false, ..Self::ALL }
    }
}

/// The character after each encoded namespace.
const END: char = ',';

/// Appends the encoded namespaces of [shortened](Rights::shorten) rights.
pub(crate) fn encode_namespaces(namespaces: &BTreeSet<String>, bytes: &mut Vec<u8>) {
    let text: String = namespaces.iter().map(|namespace| format!("{namespace}{END}")).collect();
    let len = u16::try_from(text.len()).expect("invariant: at most MAX_NAMESPACES bytes");
    bytes.extend_from_slice(&len.to_le_bytes());
    bytes.extend_from_slice(text.as_bytes());
}

/// Decodes namespaces, and returns them with the bytes that follow. Each set has only one accepted encoding.
pub(crate) fn decode_namespaces(bytes: &[u8]) -> Option<(BTreeSet<String>, &[u8])> {
    let (len, bytes) = bytes.split_first_chunk::<2>()?;
    let len = usize::from(u16::from_le_bytes(*len));
    let (text, rest) = bytes.split_at_checked(len).filter(|_| len <= Rights::MAX_NAMESPACES)?;
    let parts = str::from_utf8(text).ok()?.split_inclusive(END);
    let names: Vec<&str> = parts.map(|part| part.strip_suffix(END)).collect::<Option<_>>()?;
    names.is_sorted_by(|a, b| a < b).then(|| (names.into_iter().map(Into::into).collect(), rest))
}
