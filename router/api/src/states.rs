//! The states that status and explanations name with one word.

macro_rules! words {
    ($(#[doc = $doc:literal])* $name:ident { $($(#[doc = $each:literal])* $variant:ident = $text:literal,)* }) => {
        $(#[doc = $doc])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, serde::Serialize, serde::Deserialize)]
        pub enum $name {
            $($(#[doc = $each])* #[serde(rename = $text)] $variant,)*
            /// A value that only a newer release knows.
            #[serde(other, rename = "unknown")]
            Unknown,
        }

        impl $name {
            /// Returns the word, as in JSON.
            pub const fn as_str(self) -> &'static str {
                match self { $(Self::$variant => $text,)* Self::Unknown => "unknown" }
            }
        }

        impl std::fmt::Display for $name {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.pad(self.as_str())
            }
        }
    };
}

pub(crate) use words;

words! {
    /// The protocol that carries the packets of Pods to a peer.
    Carrier {
        /// Weft's own encrypted packets.
        Udp = "udp",
        /// Datagrams inside the control connection.
        Quic = "quic",
        /// A stream to a listener.
        Tcp = "tcp",
        /// The kernel's VXLAN, on a trusted network.
        Vxlan = "vxlan",
        /// Plain routes, within a trusted subnet.
        Route = "route",
    }
}

words! {
    /// The kind of a path to a peer.
    PathKind {
        /// Without another node.
        Direct = "direct",
        /// Through one or more relays.
        Relay = "relay",
    }
}

words! {
    /// The decision of policies about a connection.
    PolicyVerdict {
        /// It may be opened.
        Allowed = "allowed",
        /// Its packets are dropped.
        Denied = "denied",
    }
}
