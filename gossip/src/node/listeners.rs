//! The records in which nodes announce that they listen on TCP.

use weft_crypto::PeerName;

use super::Node;
use crate::{
    Event, Time, codec,
    limits::{MAX_LISTENER_URLS, MAX_URL},
    record::{Key, Kind, Record},
};

/// Returns whether a text can be the URL of a listener. It is then safe to show.
fn is_url(text: &str) -> bool {
    let fits = |byte: u8| byte.is_ascii_alphanumeric() || b":/.-_~[]".contains(&byte);
    text.len() <= MAX_URL && text.starts_with("https://") && text.bytes().all(fits)
}

impl Node {
    /// Announces the URLs at which this node accepts streams, the most useful first.
    pub fn set_listener(&mut self, urls: &[String], now: Time) {
        let urls: Vec<&String> =
            urls.iter().filter(|it| is_url(it)).take(MAX_LISTENER_URLS).collect();
        let value = (!urls.is_empty()).then(|| codec::encode(&urls));
        self.stage_if_new(Key::of(Kind::LISTENER), value);
        self.settle(now);
    }

    /// Returns the other members that accept streams, with their URLs. They change with [`Event::UplinksChanged`].
    pub fn listeners(&self) -> impl Iterator<Item = (PeerName, &[String])> {
        let all = self.decoded.listeners.iter().map(|(node, urls)| (*node, &urls[..]));
        all.filter(|(node, _)| self.is_present_peer(*node))
    }

    /// Applies a record of [`Kind::LISTENER`].
    pub(super) fn apply_listener(&mut self, record: &Record, now: Time) -> Result<(), String> {
        self.decoded.listeners.remove(&record.origin());
        self.events.push_back(Event::UplinksChanged);
        self.cache.schedule(Kind::LISTENER, now);
        if let Some(urls) = record.value_as::<Vec<String>>()? {
            if urls.len() > MAX_LISTENER_URLS || !urls.iter().all(|it| is_url(it)) {
                return Err("invalid URLs".into());
            }
            self.decoded.listeners.insert(record.origin(), urls);
        }
        Ok(())
    }
}
