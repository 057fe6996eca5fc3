//! The validated values, from which each part of the configuration is read.

use std::net::{IpAddr, Ipv6Addr, SocketAddr};

use super::Setting;
use super::key::{Key, Value};
use super::load::{Origin, Problem};

/// Values that have been validated against their keys.
pub(super) struct Checked {
    pub(super) settings: Vec<Setting>,
}

impl Checked {
    fn value(&self, key: &Key) -> Option<&Value> {
        self.settings.iter().find(|setting| setting.key.name == key.name).map(|setting| &setting.value)
    }

    pub(super) fn text(&self, key: &Key) -> String {
        self.value(key).map(ToString::to_string).unwrap_or_default()
    }

    /// Returns a key's text, unless it is empty.
    pub(super) fn optional(&self, key: &Key) -> Option<String> {
        Some(self.text(key)).filter(|text| !text.is_empty())
    }

    /// Returns whether a key was given a value other than its default.
    pub(super) fn is_changed(&self, key: &Key) -> bool {
        !self.text(key).is_empty() && self.value(key) != key.parse(key.default).ok().as_ref()
    }

    pub(super) fn is_on(&self, key: &Key) -> bool {
        self.text(key) == "true"
    }

    /// Returns the non-empty items of a list.
    pub(super) fn list(&self, key: &Key) -> Vec<String> {
        let text = self.text(key);
        text.split(',').map(str::trim).filter(|one| !one.is_empty()).map(str::to_owned).collect()
    }

    pub(super) fn number(&self, key: &Key) -> u64 {
        match self.value(key) {
            Some(Value::Number(number)) => *number,
            _ => 0,
        }
    }

    pub(super) fn size(&self, key: &Key) -> usize {
        usize::try_from(self.number(key)).unwrap_or(usize::MAX)
    }

    /// Returns the origin of a key's value.
    pub(super) fn origin(&self, key: &Key) -> Option<&Origin> {
        self.settings.iter().find(|setting| setting.key.name == key.name).map(|setting| &setting.origin)
    }

    pub(super) fn address(&self, bind: &Key, port: &Key) -> SocketAddr {
        let bind: IpAddr = self.text(bind).parse().unwrap_or(IpAddr::V6(Ipv6Addr::UNSPECIFIED));
        SocketAddr::new(bind, u16::try_from(self.number(port)).unwrap_or_default())
    }
}

/// Returns a checked part of the configuration. If it is invalid, appends the error to `problems` instead.
pub(super) fn or_report<T>(result: Result<Option<T>, (&Key, String)>, problems: &mut Vec<Problem>) -> Option<T> {
    result.unwrap_or_else(|(key, text)| {
        problems.push(Problem::of_key(key, text));
        None
    })
}

/// Returns a node name without dots or a leading digit, for use where those are not allowed.
pub(super) fn node_name(host: &str) -> String {
    let name = host.trim().replace('.', "_");
    if name.starts_with(|first: char| first.is_ascii_digit()) { format!("kubemq-{name}") } else { name }
}
