//! Checks the settings of a quota.

use kubemq_broker::limits::MAX_QUOTA_PATTERNS;
use kubemq_broker::{ChannelLimits, Name};
use kubemq_proto::validate::MAX_NAME_BYTES;
use kubemq_schema::quantities;
use kubemq_schema::spelling::did_you_mean;
use serde_json::Value;

use crate::rules::{RuleError, Spec, check_channel_pattern};

/// The max number of clients and groups that one quota names.
pub const MAX_QUOTA_CLIENTS: usize = 1000;
/// Marks a group in `clients`.
pub(super) const GROUP_PREFIX: &str = "group:";
/// Stands for every client in `clients`.
pub(super) const EVERY_CLIENT: &str = "*";

const SETTINGS: [&str; 7] =
    ["channels", "maxBytes", "maxChannels", "clients", "maxConnections", "maxSendRate", "maxSendByteRate"];

/// The settings of a valid quota.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct QuotaSpec {
    /// What the state machine enforces.
    pub channels: ChannelLimits,
    /// The client ids and groups to which the other limits apply.
    pub clients: Vec<String>,
    /// The max number of connections of each client to each node.
    pub max_connections: Option<u64>,
    /// The max number of messages per second from each client to each node.
    pub max_send_rate: Option<u64>,
    /// The same for bytes.
    pub max_send_byte_rate: Option<u64>,
}

impl QuotaSpec {
    /// Checks settings as they were written. A number may be given as a string.
    ///
    /// # Errors
    ///
    /// For the first setting that is wrong or missing.
    pub fn parse(written: &Spec) -> Result<Self, RuleError> {
        let mut spec = Self::default();
        for (name, value) in written {
            spec.set(name, value).map_err(|problem| RuleError { key: name.clone(), problem })?;
        }

        let missing = |key: &str, problem: &str| RuleError { key: key.to_owned(), problem: problem.to_owned() };
        let limits_channels = spec.channels.max_bytes.or(spec.channels.max_channels).is_some();
        let limits_clients = spec.max_connections.or(spec.max_send_rate).or(spec.max_send_byte_rate).is_some();

        if written.is_empty() {
            return Err(missing("channels", "a quota needs channels, such as shop.>, or clients"));
        }
        if limits_channels && spec.channels.patterns.is_empty() {
            return Err(missing("channels", "maxBytes and maxChannels need channels to count, such as shop.>"));
        }
        if limits_clients && spec.clients.is_empty() {
            return Err(missing("clients", "limits on connections and rates need clients: ids, group:NAME or *"));
        }
        Ok(spec)
    }

    /// Returns whether `clients` selects a client with these groups.
    #[must_use]
    pub fn names_client(&self, client: &str, groups: &[String]) -> bool {
        self.clients.iter().any(|named| match named.strip_prefix(GROUP_PREFIX) {
            Some(group) => groups.iter().any(|own| own == group),
            None => named == client || named == EVERY_CLIENT,
        })
    }

    fn set(&mut self, name: &str, value: &Value) -> Result<(), String> {
        let text = || value.as_str().map_or_else(|| value.to_string(), str::to_owned);

        match name {
            "channels" => self.channels.patterns = list(value, MAX_QUOTA_PATTERNS, pattern)?,
            "maxBytes" => self.channels.max_bytes = Some(positive(quantities::size(&text())?)?),
            "maxChannels" => self.channels.max_channels = Some(positive(quantities::integer(&text(), "channels")?)?),
            "clients" => self.clients = list(value, MAX_QUOTA_CLIENTS, client)?,
            "maxConnections" => self.max_connections = Some(positive(quantities::integer(&text(), "connections")?)?),
            "maxSendRate" => self.max_send_rate = Some(positive(quantities::integer(&text(), "messages")?)?),
            "maxSendByteRate" => self.max_send_byte_rate = Some(positive(quantities::size(&text())?)?),
            _ => {
                let hint = did_you_mean(name, SETTINGS.iter().copied());
                return Err(format!("not a setting of quotas{hint} (allowed: {})", SETTINGS.join(", ")));
            }
        }
        Ok(())
    }
}

/// Other settings of the broker read 0 as no limit, so here it could be meant either way.
fn positive(limit: u64) -> Result<u64, String> {
    if limit == 0 { Err("must be at least 1; for no limit, remove the setting".to_owned()) } else { Ok(limit) }
}

fn list<T>(value: &Value, max: usize, parse: fn(&str) -> Result<T, String>) -> Result<Vec<T>, String> {
    let problem = || format!("must be a list of 1 to {max} strings");
    let items = value.as_array().filter(|items| (1..=max).contains(&items.len())).ok_or_else(problem)?;

    items.iter().map(|item| parse(item.as_str().ok_or_else(problem)?)).collect()
}

fn pattern(text: &str) -> Result<Name, String> {
    check_channel_pattern(text).map_err(|error| error.to_string())?;

    Name::new(text).map_err(|error| error.to_string())
}

fn client(text: &str) -> Result<String, String> {
    let name = text.strip_prefix(GROUP_PREFIX).unwrap_or(text);

    if name.is_empty() || name.len() > MAX_NAME_BYTES || name.trim() != name {
        return Err(format!("{text:?} must have a name of 1 to {MAX_NAME_BYTES} bytes, without white space around it"));
    }
    if text != EVERY_CLIENT && name.bytes().any(|byte| matches!(byte, b'*' | b'>')) {
        return Err(format!("{text:?} cannot be a pattern: use a client id, group:NAME, or * for every client"));
    }
    Ok(text.to_owned())
}
