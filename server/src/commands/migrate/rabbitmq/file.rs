//! Reads the definitions that RabbitMQ exports.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Read as _;
use std::path::Path;

use kubemq_cli::output::Failure;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer};
use serde_json::{Map, Value};

/// An export. That of one virtual host leaves every `vhost` out.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Definitions {
    pub vhosts: Vec<Host>,
    pub exchanges: Vec<Exchange>,
    pub queues: Vec<Queue>,
    pub bindings: Vec<Binding>,
    pub policies: Vec<Policy>,
    pub users: Vec<User>,
    pub permissions: Vec<Permission>,
    pub topic_permissions: Vec<Permission>,
    pub parameters: Vec<Parameter>,
    pub global_parameters: Vec<Parameter>,
    /// Newer versions name the virtual host in its own export.
    original_vhost_name: Option<String>,
    #[serde(flatten)]
    pub others: BTreeMap<String, Value>,
}

#[derive(Debug, Deserialize)]
pub(super) struct Host {
    pub name: String,
    #[serde(default, deserialize_with = "object")]
    pub metadata: Map<String, Value>,
}

#[derive(Debug, Deserialize)]
pub(super) struct Exchange {
    #[serde(default)]
    pub vhost: String,
    pub name: String,
    #[serde(rename = "type")]
    pub kind: String,
    pub durable: bool,
    #[serde(default)]
    pub auto_delete: bool,
    #[serde(default)]
    pub internal: bool,
    #[serde(default, deserialize_with = "object")]
    pub arguments: Map<String, Value>,
}

#[derive(Debug, Deserialize)]
pub(super) struct Queue {
    #[serde(default)]
    pub vhost: String,
    pub name: String,
    #[serde(rename = "type")]
    kind: Option<String>,
    pub durable: bool,
    #[serde(default)]
    pub auto_delete: bool,
    #[serde(default, deserialize_with = "object")]
    pub arguments: Map<String, Value>,
}

impl Queue {
    /// Returns `classic`, `quorum` or `stream`.
    pub(super) fn kind(&self) -> &str {
        let declared = self.arguments.get("x-queue-type").and_then(Value::as_str);

        declared.or(self.kind.as_deref()).unwrap_or("classic")
    }
}

#[derive(Debug, Deserialize)]
pub(super) struct Binding {
    #[serde(default)]
    pub vhost: String,
    pub source: String,
    pub destination: String,
    pub destination_type: DestinationType,
    #[serde(default)]
    pub routing_key: String,
    #[serde(default, deserialize_with = "object")]
    pub arguments: Map<String, Value>,
}

#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum DestinationType {
    Queue,
    Exchange,
}

#[derive(Debug, Deserialize)]
pub(super) struct Policy {
    #[serde(default)]
    pub vhost: String,
    pub name: String,
    pub pattern: String,
    #[serde(rename = "apply-to")]
    pub apply_to: Option<String>,
    #[serde(default)]
    pub priority: i64,
    #[serde(deserialize_with = "object")]
    pub definition: Map<String, Value>,
}

#[derive(Debug, Deserialize)]
pub(super) struct User {
    pub name: String,
}

#[derive(Debug, Deserialize)]
pub(super) struct Permission {
    pub user: String,
    #[serde(default)]
    pub vhost: String,
}

/// A shovel, a federation upstream, an operator policy or the like. Its value may hold a password, and is not read.
#[derive(Debug, Deserialize)]
pub(super) struct Parameter {
    #[serde(default)]
    pub vhost: String,
    #[serde(default)]
    pub component: String,
    pub name: String,
}

/// RabbitMQ writes some empty objects as `[]`.
fn object<'de, D: Deserializer<'de>>(from: D) -> Result<Map<String, Value>, D::Error> {
    match Value::deserialize(from)? {
        Value::Object(object) => Ok(object),
        Value::Null => Ok(Map::new()),
        Value::Array(items) if items.is_empty() => Ok(Map::new()),
        _ => Err(D::Error::custom("expected an object")),
    }
}

impl Definitions {
    /// Reads a file, or standard input for `-`. `host` is the virtual host of an export that names none.
    pub(super) fn read(path: &Path, host: Option<&str>) -> Result<Self, Failure> {
        let read = if path == Path::new("-") {
            let mut bytes = Vec::new();
            std::io::stdin().read_to_end(&mut bytes).map(|_| bytes)
        } else {
            std::fs::read(path)
        };

        let parsed = read.map_err(|error| error.to_string()).and_then(|bytes| Self::parse(&bytes, host));
        parsed.map_err(|cause| Failure::Usage(format!("{}: {cause}", path.display())))
    }

    fn parse(bytes: &[u8], host: Option<&str>) -> Result<Self, String> {
        let text = kubemq_schema::text::decode(bytes)?;
        let foreign = |cause: String| {
            format!(
                "this is not an export of RabbitMQ's definitions: {cause}; use `rabbitmqctl export_definitions FILE`"
            )
        };

        let sections: Map<String, Value> = serde_json::from_str(&text).map_err(|error| foreign(error.to_string()))?;
        if !["exchanges", "queues", "bindings"].iter().any(|section| sections.contains_key(*section)) {
            return Err(foreign("it has no `exchanges`, `queues` or `bindings`".to_owned()));
        }

        // From the text again, so that an error has its line.
        let mut definitions: Self = serde_json::from_str(&text).map_err(|error| foreign(error.to_string()))?;
        definitions.assign_host(host)?;
        Ok(definitions)
    }

    fn assign_host(&mut self, stated: Option<&str>) -> Result<(), String> {
        let host = stated.map(str::to_owned).or(self.original_vhost_name.take());
        let mut all: Vec<&mut String> = self.exchanges.iter_mut().map(|it| &mut it.vhost).collect();
        all.extend(self.queues.iter_mut().map(|it| &mut it.vhost));
        all.extend(self.bindings.iter_mut().map(|it| &mut it.vhost));
        all.extend(self.policies.iter_mut().map(|it| &mut it.vhost));
        all.extend(self.parameters.iter_mut().map(|it| &mut it.vhost));

        if stated.is_some() && !all.is_empty() && all.iter().all(|name| !name.is_empty()) {
            return Err("it names its virtual hosts, so leave --virtual-host out".to_owned());
        }
        for name in all.into_iter().filter(|name| name.is_empty()) {
            *name = host.clone().ok_or("it is the export of one virtual host; name that with --virtual-host")?;
        }
        Ok(())
    }

    /// Returns the names of all virtual hosts.
    pub(super) fn hosts(&self) -> BTreeSet<&str> {
        let mut names: BTreeSet<&str> = self.vhosts.iter().map(|it| it.name.as_str()).collect();
        names.extend(self.exchanges.iter().map(|it| it.vhost.as_str()));
        names.extend(self.queues.iter().map(|it| it.vhost.as_str()));
        names.extend(self.bindings.iter().map(|it| it.vhost.as_str()));
        names.extend(self.policies.iter().map(|it| it.vhost.as_str()));
        names
    }
}
