//! The HTTP proxy through which a node dials listeners on TCP.

use std::fmt;
use std::str::FromStr;

use zeroize::Zeroizing;

use crate::PeerAddr;

/// The setting `proxy`.
#[derive(Debug, Clone)]
pub enum ProxySetting {
    /// The environment decides. After [`crate::Config::resolve`], it is known to name no proxy.
    Auto,
    /// No proxy is used.
    Off,
    /// The proxy to use.
    Via(Proxy),
    /// The environment names a proxy that Weft cannot use, for this reason. Other software may support it, so this is
    /// no error.
    Unusable(String),
}

impl ProxySetting {
    /// Replaces `Auto` by the proxy in `HTTPS_PROXY`, with the exceptions in `NO_PROXY`.
    pub(super) fn apply_environment(&mut self, variable: impl Fn(&str) -> Option<String>) {
        let find = |name: &str| variable(name).or_else(|| variable(&name.to_lowercase()));
        let Some(text) = find("HTTPS_PROXY").filter(|_| matches!(self, Self::Auto)) else { return };
        let exceptions = find("NO_PROXY").unwrap_or_default();
        *self = match text.trim().parse() {
            Ok(Self::Via(proxy)) => {
                Self::Via(Proxy { exceptions, is_from_environment: true, ..proxy })
            }
            Ok(keyword) => keyword,
            Err(why) => Self::Unusable(format!("HTTPS_PROXY is ignored, because it {why}")),
        };
    }

    /// Adds hosts that are dialled directly.
    pub(super) fn add_exceptions(&mut self, more: &[String]) {
        if let Self::Via(proxy) = self {
            let all = proxy.exceptions().chain(more.iter().map(String::as_str));
            proxy.exceptions = all.collect::<Vec<_>>().join(",");
        }
    }

    /// Returns the proxy, if there is one.
    pub fn get(&self) -> Option<&Proxy> {
        let Self::Via(proxy) = self else { return None };
        Some(proxy)
    }
}

impl FromStr for ProxySetting {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match (text.to_ascii_lowercase().as_str(), weft_input::switch(text)) {
            ("direct" | "never", _) | (_, Ok(false)) => Ok(Self::Off),
            ("auto" | "default" | "system" | "env", _) => Ok(Self::Auto),
            (_, Ok(true)) => Err("must be auto, off, or the URL of the proxy".to_owned()),
            _ => text.parse().map(Self::Via),
        }
    }
}

/// An HTTP proxy: `[http://][USER:PASSWORD@]HOST[:PORT]`. No error and no debug output contains the password.
#[derive(Clone)]
pub struct Proxy {
    /// The host, always with a port.
    pub address: PeerAddr,
    /// The hosts that are dialled directly, as in `NO_PROXY`.
    pub exceptions: String,
    /// Whether it comes from `HTTPS_PROXY`.
    pub is_from_environment: bool,
    /// The user and the password, as they were written.
    user: Option<Zeroizing<String>>,
}

impl Proxy {
    /// Returns the hosts that are dialled directly, one by one.
    pub fn exceptions(&self) -> impl Iterator<Item = &str> {
        self.exceptions.split(',').map(str::trim).filter(|it| !it.is_empty())
    }

    /// Returns `USER:PASSWORD`, without the escapes of URLs.
    pub fn credentials(&self) -> Option<Zeroizing<Vec<u8>>> {
        let user = self.user.as_ref()?;
        let end = (!user.contains(':')).then_some(b':');
        Some(Zeroizing::new(percent_encoding::percent_decode_str(user).chain(end).collect()))
    }

    /// Returns the whole URL, with the password.
    pub fn reveal(&self) -> Zeroizing<String> {
        Zeroizing::new(match &self.user {
            Some(user) => format!("http://{}@{}", user.as_str(), self.address),
            None => format!("http://{}", self.address),
        })
    }
}

impl fmt::Debug for Proxy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Proxy").field("address", &self.address).finish_non_exhaustive()
    }
}

impl FromStr for Proxy {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        const RULE: &str = "must be the URL of an HTTP proxy, http://[USER:PASSWORD@]HOST[:PORT]";
        let rest = match text.split_once("://") {
            Some((scheme, rest)) if scheme.eq_ignore_ascii_case("http") => rest,
            Some(_) => return Err(RULE.to_owned()),
            None => text,
        };
        let (user, host) =
            rest.rsplit_once('@').map_or((None, rest), |(user, host)| (Some(user), host));
        let address: PeerAddr = host.trim_end_matches('/').parse().map_err(|_| RULE)?;
        Ok(Self {
            address: PeerAddr { port: Some(address.port_or(80)), path: None, ..address },
            exceptions: String::new(),
            is_from_environment: false,
            user: user.map(|it| Zeroizing::new(it.to_owned())),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_are_read_as_other_programs_read_them() {
        for (text, address, credentials) in [
            ("http://proxy:3128/", "proxy:3128", None),
            ("Proxy", "proxy:80", None),
            ("HTTP://me:p%40ss@[fd00::1]:8080", "[fd00::1]:8080", Some("me:p@ss")),
            ("me:p@s/s#@proxy:1", "proxy:1", Some("me:p@s/s#")),
            ("http://me@proxy:1", "proxy:1", Some("me:")),
        ] {
            let proxy: Proxy = text.parse().unwrap();
            assert_eq!(proxy.address.to_string(), address);
            assert_eq!(
                proxy.credentials().as_deref().map(|it| &it[..]),
                credentials.map(str::as_bytes)
            );
            assert!(!format!("{proxy:?}").contains("me:"));
        }
    }

    #[test]
    fn environment_counts_only_without_a_setting() {
        let resolve = |setting: &str, url: &str| {
            let mut setting: ProxySetting = setting.parse().unwrap();
            setting.apply_environment(|name| (name == "https_proxy").then(|| url.to_owned()));
            setting
        };
        assert_eq!(resolve("auto", "http://a:1").get().unwrap().address.host, "a");
        assert_eq!(resolve("b:1", "http://a:1").get().unwrap().address.host, "b");
        assert_eq!(resolve("system", "http://a:1").get().unwrap().address.host, "a");
        assert!(matches!(resolve("auto", "none"), ProxySetting::Off));
        for word in ["off", "None", "disabled", "DIRECT"] {
            assert!(matches!(resolve(word, "http://a:1"), ProxySetting::Off), "{word}");
        }
        let socks = resolve("auto", "socks5://me:hunter2@a:1");
        assert!(
            matches!(socks, ProxySetting::Unusable(why) if why.contains("HTTP proxy") && !why.contains("hunter2"))
        );
    }
}
